"""A leader's state in memory: its tasks with their steps, questions and timers."""
