"""What a handler can do with ``ctx``."""
