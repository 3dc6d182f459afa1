"""What a running peer does for `mesh backup`; docs/protocols/backups.md describes it."""
