"""Runs agents in worker processes, or in the peer itself for skills marked `inline`."""
