"""Checkers of actors and topics."""
