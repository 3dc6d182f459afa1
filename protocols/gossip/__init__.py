"""Membership and failure detection by gossip. See docs/internals/gossip.md."""
