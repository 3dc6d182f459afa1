"""The registry of access tokens; see docs/protocols/tokens.md."""
