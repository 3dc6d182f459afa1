"""Placement: which worker gets which task, and what a task waits for before it is queued."""
