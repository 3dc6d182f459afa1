"""Runs the official A2A compatibility kit against a gateway; see docs/build/serve-a2a.md."""
