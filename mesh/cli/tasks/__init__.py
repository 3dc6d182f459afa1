"""The commands that submit, inspect and change tasks and workflows."""
