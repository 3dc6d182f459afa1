"""Checkers of membership, links and replication."""
