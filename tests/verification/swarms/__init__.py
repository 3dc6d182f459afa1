"""Searches the applications of `tests.support.swarms` for one that breaks a rule."""
