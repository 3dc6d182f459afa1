"""The sets of tools that `mesh mcp --tools` adds. Each tool is a thin layer over the client.

The peer enforces a token's rights. A tool only asks the grant whether it is worth listing. What
others have written is returned as data, and never becomes part of a tool's description.
"""
