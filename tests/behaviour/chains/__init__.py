"""Posted chains."""
