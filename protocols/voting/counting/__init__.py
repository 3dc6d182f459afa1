"""Turns a voter's task result into its signed choice, and selects the answers to count."""
