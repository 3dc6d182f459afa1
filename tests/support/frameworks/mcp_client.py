"""Starts `mesh mcp`, and calls it with the official SDK's client."""

import contextlib
import functools
import json
import os
import signal
import sys

import anyio
import pytest

from tests.support.paths import ROOT
from tests.support.processes.rig import AGENTS, PATIENCE_S, finish, start_cli

OFFICE = str(AGENTS / "office.py")
MODES = ["auto", "legacy"]
"""The newest version of the protocol, and those with a handshake."""


@contextlib.contextmanager
def served(mesh, *words, **environ):
    process = start_cli(
        "mcp", "--http", "--port", "0", "--json", "--dir", str(mesh.path), *words, environ=environ
    )
    try:
        yield json.loads(process.stdout.readline() or pytest.fail(process.stderr.read()))
    finally:
        process.send_signal(signal.SIGTERM)
        ran = finish(process)
    assert (ran.status, ran.out) == (0, ""), ran.err
    assert "Traceback" not in ran.err


def on_asyncio(test):
    """Under trio the SDK's HTTP client leaves generators unclosed, which is a warning."""

    @functools.wraps(test)
    def run(**fixtures):
        anyio.run(functools.partial(test, **fixtures))

    return run


def connect(server, **how):
    from mcp import Client

    return Client(server, read_timeout_seconds=2 * PATIENCE_S, **how)


def over_stdio(mesh, *words, cwd=ROOT, environ=None, **how):
    """Connect to a server that uses the folder of a mesh, or no folder if that is None."""
    from mcp import StdioServerParameters, stdio_client

    args = ["-m", "mesh.cli", "mcp", *(["--dir", str(mesh.path)] if mesh else []), *words]
    env = os.environ | {"PYTHONPATH": str(ROOT)} | (environ or {})
    command = StdioServerParameters(command=sys.executable, args=args, cwd=cwd, env=env)
    return connect(stdio_client(command, sys.__stderr__), **how)


async def value(client, tool, /, **inputs):
    result = await client.call_tool(tool, inputs)
    assert not result.is_error, result.content
    return result.structured_content


async def error(client, tool, /, **inputs):
    result = await client.call_tool(tool, inputs)
    assert result.is_error, result.content
    return result.content[0].text


async def unknown(client, tool):
    from mcp import MCPError

    with pytest.raises(MCPError) as raised:
        await client.call_tool(tool, {})
    assert raised.value.code == -32602
    return str(raised.value)


async def tools_of(client):
    return {tool.name: tool for tool in (await client.list_tools()).tools}
