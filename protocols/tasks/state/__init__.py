"""What a custodian has in memory: its tasks with their steps, questions and timers."""
