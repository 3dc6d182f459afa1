"""Raft for one replica of one group, free of I/O. Start reading at `replica.py`."""
