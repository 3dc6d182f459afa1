"""Schedules, which submit a task at the times of a cron expression or an interval."""
