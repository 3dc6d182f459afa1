"""The rows that hold a blackboard, and how they reach the disk."""
