"""Tasks and workflows, from their submission to their outcome. See docs/protocols/tasks.md."""
