"""The ui command, which serves the web interface."""

import json
import os
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import ExitStack, aclosing, contextmanager, suppress
from importlib.util import find_spec
from pathlib import Path
from typing import Annotated, Any

import typer

from mesh.cli.doctor.doctor import examine
from mesh.cli.observe.metrics import LOOPBACK
from mesh.cli.servers.listening import announce, leave_signals_to_server, listening, token_in
from mesh.cli.tasks.why import DECISIONS
from mesh.cli.terminal.local_peers import open_folder
from mesh.cli.terminal.options import DirOption, JsonOption
from mesh.cli.terminal.output import USAGE, fail, say

PORT = 7470
VARIABLE = "MESH_UI_TOKEN"


def ui(
    port: Annotated[
        int,
        typer.Option(
            "--port", min=0, max=65535, help="The port to listen on. 0 picks a free port."
        ),
    ] = PORT,
    host: Annotated[str, typer.Option("--host", help="The address to listen on.")] = LOOPBACK,
    no_open: Annotated[bool, typer.Option("--no-open", help="Do not open a browser.")] = False,
    at: DirOption = None,
    as_json: JsonOption = False,
) -> None:
    """Serve a web interface for runs, questions, peers, decisions and the blackboard.

    Viewers need a token. It is taken from $MESH_UI_TOKEN, or else generated for this start, and
    printed as part of the address.

    Tokens from `mesh token create` are accepted too. Their holders see and do only what the token
    allows.

    In a repository whose crew has run, it opens on the crew's page and keeps the crew's mesh
    running, unless --dir or $MESH_DIR names a mesh, or that of the nearest .mesh folder runs.

    Notes:
        It needs the extra `ui`.

        The map can miss an agent's writes. Only a task that a reaction or a subscription has led to
        lists its writes, and at most 32 of them. The map finds other writers through the runs that
        they trigger and the first three entries of each space, and shows their counts as "at
        least". It draws a vote only if that was held in a chain. It has cards for 40 prefixes
        without a reaction, and the rest share one card.

        A timeline shows 1,000 tasks, the last 256 steps of each, and 500 lines of their logs. It
        draws a wait for a slot as running time until the attempt has ended, and always if the
        attempt ran on another host. A model request that was stopped appears only if it ran on the
        UI's host, and without its prompt, answer or tokens.

        Inputs are shown up to 64 KiB. Once a task has ended, the limit is 4 KiB, except for
        workflows and dead letters.

        --json prints `{"url", "token"}` once it serves, then nothing.

        A generated token is included in `url`. One from $MESH_UI_TOKEN is never printed.
    """
    need_ui()
    import asyncio
    import secrets

    import msgspec

    from mesh.http.serving import is_loopback, serve

    crews_mesh, crew = _crew_here(at)
    folder = open_folder(at or crews_mesh, guess=True)
    given = token_in(VARIABLE)
    listener = listening(host or LOOPBACK, port)
    drawn = "" if given else secrets.token_urlsafe()
    if not is_loopback(listener):
        say(f"mesh: {host} is open to other hosts without TLS: the token can be overheard")

    from mesh.local.notices.merging import merged
    from mesh.web.app import application  # slow, so what cannot work is told before
    from mesh.web.callers import Callers
    from mesh.web.guard import Guard

    def serving(url: str) -> None:
        announce(f"{url}/", drawn, as_json)
        if not (no_open or as_json):
            held.enter_context(_opened(f"{url}/?token={drawn}" if drawn else f"{url}/"))

    def findings() -> Any:
        return msgspec.to_builtins(merged(examine(folder.path)))

    app = application(folder, folder.path / DECISIONS, findings, crew)

    async def serve_page() -> None:
        async with aclosing(Callers(folder.path)) as callers:
            await serve(Guard(app, given or drawn, callers), listener, serving, websockets=True)

    with ExitStack() as held:
        if crew:
            from mesh import embedded
            from mesh.cli.crew.machine import explained

            held.enter_context(explained())
            held.enter_context(embedded(dir=folder.path))
        leave_signals_to_server()
        asyncio.run(serve_page())


def _crew_here(at: Path | None) -> tuple[Path | None, str]:
    """Return the mesh and the name of this repository's latest crew, unless another is meant."""
    from mesh.local.ipc.discovery import NoMesh, find_folder, is_running, read_mesh

    if at is not None or os.environ.get("MESH_DIR"):
        return None, ""

    from mesh.crew.errors import CrewError
    from mesh.crew.home import Home
    from mesh.crew.repository import Repository

    try:
        folder, crews = Home(Repository(Path.cwd())).crews()
        read_mesh(folder)
    except (CrewError, NoMesh):
        return None, ""
    with suppress(NoMesh):
        if is_running(near := find_folder(guess=False)) and near.resolve() != folder.resolve():
            return None, ""
    return folder, next(iter(crews.values())).crew


def need_ui() -> None:
    """Ends the verb where the page cannot be served."""
    if find_spec("nicegui") is None:
        fail("the web UI needs the extra `ui`: pip install 'stigmesh[ui]'", USAGE)


@contextmanager
def page_beside(folder: Path) -> Iterator[str]:
    """Has another process serve the page of a mesh meanwhile, and opens it; gives its URL."""
    words = ["ui", "--port", "0", "--dir", str(folder), "--json"]
    command = [sys.executable, "-P", "-m", "mesh.cli", *words]
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE) as server:
        try:
            assert server.stdout is not None, "it is a pipe"
            line = server.stdout.readline()
            if not line:
                fail("the web UI could not be served, for the reason above")
            url: str = json.loads(line)["url"]
            with _opened(url):
                yield url
        finally:
            server.terminate()


@contextmanager
def _opened(url: str) -> Iterator[None]:
    """Open a page for a person at a desktop. Without one, a browser would take the terminal.

    Every user can read a command line, so the browser gets the token from a private file.
    """
    import html
    import tempfile
    import webbrowser
    from urllib.parse import urlencode

    has_desktop = sys.platform == "darwin" or {"DISPLAY", "WAYLAND_DISPLAY"} & set(os.environ)
    if not (has_desktop and sys.stderr.isatty()):
        yield
        return
    if given := token_in(VARIABLE):
        url += f"?{urlencode({'token': given})}"
    with tempfile.NamedTemporaryFile("w", encoding="utf-8", prefix="mesh-", suffix=".html") as file:
        file.write(f'<!doctype html><meta http-equiv="refresh" content="0;url={html.escape(url)}">')
        file.flush()
        address = Path(file.name).as_uri()
        threading.Thread(target=webbrowser.open, args=(address,), daemon=True).start()
        yield
