"""Checkers of ballots and the ordered log."""
