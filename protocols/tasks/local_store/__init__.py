"""The tasks that are only in this peer's journal, and their way into their partitions."""
