"""`mesh crew` with real processes and real repositories."""
