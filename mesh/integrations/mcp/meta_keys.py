"""The keys of ``_meta`` that a mesh's MCP server writes, and another mesh's tools read."""

INCOMPLETE_KEY = "mesh/incomplete"
"""The key under which a result says what it lacks."""
