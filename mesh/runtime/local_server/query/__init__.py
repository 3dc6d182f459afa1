"""Serves SQL, vector search and the stream of events."""
