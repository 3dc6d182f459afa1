"""The blackboard's search index, and the service that keeps it current and answers from it."""
