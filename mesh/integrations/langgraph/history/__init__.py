"""What a graph's run records in its workflow's history."""
