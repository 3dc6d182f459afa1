"""Runs a peer's core with real sockets, disks, clocks and worker processes."""
