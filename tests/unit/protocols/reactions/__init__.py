"""Tests of `protocols/reactions`."""
