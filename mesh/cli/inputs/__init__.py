"""Reads the inputs of tasks from arguments and files."""
