"""How a newcomer gets its credential: single-use invitations (docs/design/trust.md#invitations)."""
