"""Accepts the writes of this peer and of other members."""
