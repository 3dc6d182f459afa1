"""Changing the release, or the agents, of a mesh while it runs."""
