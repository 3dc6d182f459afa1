"""The registry of access tokens; see docs/internals/tokens.md."""
