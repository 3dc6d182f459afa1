"""Stores large values by content hash, fetches them in verified chunks, and evicts unused ones."""
