"""The demo's agents, one in each file, written as a user would write them."""
