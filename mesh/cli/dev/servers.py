"""Runs `mesh ui` and `mesh gateway` as child processes."""

import asyncio
import json
import socket
import subprocess
import sys
from collections.abc import Callable
from contextlib import ExitStack
from importlib.util import find_spec
from pathlib import Path

from mesh.cli.servers import gateway, ui
from mesh.runtime.workers.lifeline import lifeline

KINDS = {
    "ui": ("the web UI", ("nicegui",), ui.PORT),
    "gateway": ("the gateway", gateway.PACKAGES, gateway.PORT),
}
"""By the name of its command and its extra: a server's title, packages and usual port."""


def why_unusable(port: int) -> str:
    """Return why nothing can listen at a port of the loopback address, or ""."""
    try:
        socket.create_server((gateway.HOST, port)).close()
    except OSError as error:
        return str(error.strerror).partition(" (")[0]
    return ""


async def start_server(
    kind: str, port: int | None, folder: Path, stack: ExitStack, say: Callable[[str], None]
) -> str | None:
    """Start a server that ends with `stack`. Return its URL, or None after saying why not."""
    title, packages, usual = KINDS[kind]
    if not all(map(find_spec, packages)):
        say(f"{title} needs the extra `{kind}`: pip install 'stigmesh[{kind}]'")
        return None
    if port is None:
        port = 0 if why_unusable(usual) else usual
        if not port:
            say(f"port {usual} is in use, so {title} gets another one")
    words = [kind, "--port", str(port), "--dir", str(folder), "--json"]
    server = _spawn(words, stack)
    assert server.stdout is not None, "it is a pipe"
    if line := await asyncio.to_thread(server.stdout.readline):
        return str(json.loads(line)["url"])
    say(f"{title} could not be started, for the reason above")
    return None


def _spawn(words: list[str], stack: ExitStack) -> subprocess.Popen[bytes]:
    server = subprocess.Popen(
        [sys.executable, "-P", "-m", "mesh.cli", *words],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        start_new_session=True,
    )
    stack.enter_context(server)
    stack.enter_context(lifeline(server.pid))
    stack.callback(server.kill)  # It keeps no state, and ignores SIGTERM while it starts.
    return server
