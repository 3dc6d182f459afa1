"""A peer's replicas: on disk, taking part in Raft, and leading."""
