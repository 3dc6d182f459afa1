"""Serves the requests about the whole mesh: its partitions, its backlog and its pause."""
