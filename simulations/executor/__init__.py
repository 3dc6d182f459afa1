"""Runs real handlers at simulated peers, for sweeps and for users' tests."""
