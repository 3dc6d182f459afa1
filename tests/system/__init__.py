"""Tests with real peers, sockets, disks and browsers."""
