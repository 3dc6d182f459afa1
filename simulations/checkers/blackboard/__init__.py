"""Checkers of the blackboard."""
