"""Runs the official A2A compatibility kit against a gateway; see docs/build/http-mcp-a2a.md."""
