"""The life of a task at its leader: accepted, attempted, retried, stopped and ended."""
