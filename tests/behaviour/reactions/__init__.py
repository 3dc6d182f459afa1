"""Reactions to the blackboard."""
