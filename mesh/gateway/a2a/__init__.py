"""Serves skills as an A2A 1.0 agent, without any state; see docs/how-to/serve-a2a.md."""
