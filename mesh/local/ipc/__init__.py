"""Finding a peer's socket, connecting to it, and encoding what travels over it."""
