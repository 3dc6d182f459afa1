"""Checks that nothing in a peer keeps growing under steady work."""
