"""The commands that serve a mesh to others: the gateway, MCP and the web UI."""
