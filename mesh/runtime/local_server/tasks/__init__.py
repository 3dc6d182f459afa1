"""Serves the requests about tasks and workflows."""
