"""Routes the requests of this peer's clients to the leaders of their tasks."""
