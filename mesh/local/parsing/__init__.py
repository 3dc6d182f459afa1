"""Reads durations, sizes and files as people write them."""
