"""Tests of access tokens on simulated peers."""
