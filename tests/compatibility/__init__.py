"""Frozen formats, earlier releases, and upgrades from them."""
