"""Detects when a posted chain has no work left, and reports, cancels and expires chains.

A *wave* is one round of asking all partitions about a chain.

`waits.py` and `verdicts.py` run at the waiter's peer, and the other modules at the leaders.
"""
