"""Membership and failure detection by gossip. See docs/protocols/gossip.md."""
