"""Tasks and workflows, from their submission to their outcome. See docs/design/tasks.md."""
