"""Tests of `protocols/tasks/reactions`."""
