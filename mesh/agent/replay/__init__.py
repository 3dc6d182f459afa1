"""Checks a recorded run against a workflow's code, without any effect on the mesh."""
