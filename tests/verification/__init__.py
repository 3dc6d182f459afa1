"""Searches for faults with generated inputs and schedules, and checks of the source."""
