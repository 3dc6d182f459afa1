"""The blackboard: one shared memory that every peer holds; docs/internals/blackboard.md."""
