"""What a running peer does for `mesh backup`; docs/internals/backups.md describes it."""
