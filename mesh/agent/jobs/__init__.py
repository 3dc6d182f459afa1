"""What the running jobs of a worker share: child tasks, slots and threads."""
