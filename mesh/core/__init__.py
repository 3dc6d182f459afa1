"""The core of a peer: all protocol state machines combined into one, which does no I/O.

`mesh.runtime` drives it with real sockets and disks, and `simulations` with simulated ones.
"""
