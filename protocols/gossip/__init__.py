"""Membership and failure detection by gossip. See docs/design/membership.md#gossip."""
