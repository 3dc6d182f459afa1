"""Stores LangGraph's threads and their checkpoints."""
