"""An MCP server by the official SDK: on stdio, or over HTTP on a socket that it inherits."""

import os
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path
from typing import Annotated

import anyio
from mcp.server.mcpserver import Context, Image, MCPServer
from mcp.server.mcpserver.exceptions import ToolError
from mcp.types import CallToolResult, ToolAnnotations
from pydantic import BaseModel, Field

server = MCPServer("till", log_level="ERROR")
READS = ToolAnnotations(read_only_hint=True)
LOOKS_AHEAD = Field(json_schema_extra={"pattern": r"^(?!\.).+$"})


class Item(BaseModel):
    name: str
    cents: int


def note(ledger, text):
    with open(ledger, "a") as file:
        file.write(f"{text}\n")


@server.tool(annotations=READS)
def price(name: Annotated[str, LOOKS_AHEAD], count: int = 1) -> list[Item]:
    """What things cost."""
    if name == "moon":
        raise ToolError("the moon is not for sale")
    return [Item(name=name, cents=5)] * count


@server.tool(structured_output=False)
def label(ctx: str, picture: bool = False):
    if not ctx:
        raise ToolError("no text")
    return [ctx, Image(data=b"png", format="png")] if picture else ctx


@server.tool(annotations=READS)
def graph() -> Annotated[CallToolResult, Item]:
    content = [Image(data=b"png", format="png").to_image_content()]
    return CallToolResult(content=content, structured_content={"name": "tea", "cents": 5})


@server.tool()
def about() -> dict[str, int]:
    print("the key is", os.environ.get("KEY"), file=sys.stderr)
    return {"pid": os.getpid(), **{name: len(value) for name, value in os.environ.items()}}


async def held(ledger: str, context: Context) -> str:
    note(ledger, os.getpid())
    await context.report_progress(1, 2, "half-way")
    try:
        while not await anyio.Path(f"{ledger}.gate").exists():  # noqa: ASYNC110
            await anyio.sleep(0.02)
    except anyio.get_cancelled_exc_class():
        note(ledger, "cancelled")
        raise
    return "through"


server.add_tool(held, "charge")
server.add_tool(held, "count", annotations=ToolAnnotations(idempotent_hint=True))


@server.tool()
async def seize(ledger: str) -> None:
    """Starts a process, and hears nothing any more."""
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    child = subprocess.Popen(["sleep", "120"])  # noqa: ASYNC220
    note(ledger, f"{os.getpid()} {os.getppid()} {child.pid}")
    time.sleep(120)  # noqa: ASYNC251


if Path(os.environ.get("BROKEN", "/nowhere")).exists():
    sys.exit("the drawer is stuck")
if len(sys.argv) == 1:
    server.run()
else:
    from mesh.integrations.mcp.http import serve_http

    anyio.run(serve_http, server, socket.socket(fileno=int(sys.argv[1])), sys.argv[2], print)
