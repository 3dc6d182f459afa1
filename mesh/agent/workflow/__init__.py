"""Runs a workflow's handler deterministically, and records or replays its steps."""
