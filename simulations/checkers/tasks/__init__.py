"""Checkers of tasks and workflows."""
