"""Sending the tasks that are ready to the slots or the bidders that are to run them."""
