"""The registry of access tokens; see docs/design/trust.md#access-tokens."""
