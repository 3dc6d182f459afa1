"""Tests of backups and of restoring them, without real peers."""
