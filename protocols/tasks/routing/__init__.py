"""How a request reaches the leader of a partition, or the peer that has a task."""
