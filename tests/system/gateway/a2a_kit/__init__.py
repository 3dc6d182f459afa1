"""Runs the official A2A compatibility kit against a gateway; see docs/how-to/serve-a2a.md."""
