"""Model Context Protocol (MCP) support in both directions. This needs the ``mcp`` extra.

`mesh mcp` serves skills as MCP tools, using the modules `offer`, `runs`, `media`, `server` and
`http`, and the mesh's own tools from `toolsets`. `Agent.add_mcp` registers an MCP server's tools as
skills, using `tools`, `values`, `connection` and `endpoints`. Both use the official MCP SDK.
"""

from importlib.util import find_spec

# Releases before 2 have another interface, and no package of types.
if find_spec("mcp") is None or find_spec("mcp_types") is None:
    raise ModuleNotFoundError("MCP needs the extra `mcp`: pip install 'stigmesh[mcp]'", name="mcp")
