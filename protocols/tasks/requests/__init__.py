"""What clients at this peer want of tasks, wherever their leaders are."""
