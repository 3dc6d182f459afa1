"""Upgrades a folder whose peers kept tasks in shards to one that keeps them in partitions.

The migration runs offline, while all peers are stopped. `upgrade.py` has its steps, and
docs/reference/formats.md describes what it reads and writes. No other package knows the records
of shards.
"""
