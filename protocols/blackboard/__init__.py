"""The blackboard: one shared memory that every peer holds; docs/design/blackboard.md."""
