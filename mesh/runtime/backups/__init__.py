"""What a running peer does for `mesh backup`; docs/design/replication.md#backups describes it."""
