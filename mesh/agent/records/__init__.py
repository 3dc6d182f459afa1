"""What a workflow's history holds about each step."""
