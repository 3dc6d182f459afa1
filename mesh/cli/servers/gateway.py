"""The gateway command, which serves the mesh over HTTP."""

import re
import signal
from importlib.util import find_spec
from pathlib import Path
from typing import Annotated

import typer

from mesh.cli.servers.listening import leave_signals_to_server, listening
from mesh.cli.terminal.options import DirOption, JsonOption
from mesh.cli.terminal.output import USAGE, fail, print_json, say

HOST, PORT = "127.0.0.1", 7490
PACKAGES = ("httptools", "sse_starlette", "uvicorn", "uvloop", "websockets")
AUTHORITY = r"[A-Za-z0-9_.:\[\]-]+"


def gateway(
    host: Annotated[str, typer.Option("--host", help="The address to listen on.")] = HOST,
    port: Annotated[
        int, typer.Option("--port", min=0, max=65535, help="The port. 0 picks a free one.")
    ] = PORT,
    certificate: Annotated[
        Path | None,
        typer.Option("--tls-cert", metavar="FILE", help="Serve HTTPS with this PEM certificate."),
    ] = None,
    key: Annotated[
        Path | None,
        typer.Option("--tls-key", metavar="FILE", help="The certificate's private key."),
    ] = None,
    public_url: Annotated[
        str,
        typer.Option(
            "--public-url", metavar="URL", help="The URL that callers use, if there is a proxy."
        ),
    ] = "",
    origins: Annotated[
        list[str] | None,
        typer.Option(
            "--allow-origin",
            metavar="ORIGIN",
            help="Let web pages of this origin call the gateway (CORS). Can be repeated.",
        ),
    ] = None,
    a2a: Annotated[
        list[str] | None,
        typer.Option(
            "--a2a",
            metavar="SKILL,…",
            help="Also serve these skills as an A2A agent. The first is the default.",
        ),
    ] = None,
    a2a_name: Annotated[
        str, typer.Option("--a2a-name", metavar="NAME", help="The name on the A2A agent card.")
    ] = "",
    at: DirOption = None,
    as_json: JsonOption = False,
) -> None:
    """Serve the mesh over HTTP, to callers that have a token.

    Run it on the host of any peer. It keeps no state, so several gateways can stand behind one load
    balancer. `mesh token create` makes tokens.

    Notes:
        It needs the extra `gateway`, and the extra `a2a` to serve skills as an A2A agent.

        SIGHUP makes it read --tls-cert and --tls-key again, and closes no connection.

        --json prints `{"url"}` once it serves, then nothing.
    """
    if not all(map(find_spec, PACKAGES)):
        fail("the gateway needs the extra `gateway`: pip install 'stigmesh[gateway]'", USAGE)
    if key and not certificate:
        fail("--tls-key needs the certificate too: add --tls-cert", USAGE)
    if public_url and not re.fullmatch(rf"https?://{AUTHORITY}(/[A-Za-z0-9_.~%/-]*)?", public_url):
        fail(f"--public-url {public_url!r} is not a URL such as https://mesh.example.com", USAGE)

    from mesh.gateway.server import Server
    from mesh.gateway.state import Gateway, Settings
    from mesh.http.serving import host_of, is_loopback
    from mesh.local.hangups import outlast_hangups
    from mesh.local.ipc.discovery import find_folder

    settings = Settings(
        folder=find_folder(at),
        public_url=public_url.rstrip("/"),
        origins=tuple(map(_origin, origins or ())),
        a2a_skills=_a2a_skills(a2a or []) if a2a or a2a_name else (),
        a2a_name=a2a_name,
    )

    def announce() -> None:
        url = f"http{'s' if certificate else ''}://{host_of(listener)}:{listener.getsockname()[1]}"
        if as_json:
            print_json({"url": url})
        else:
            print(url, flush=True)
            say("callers need a token from `mesh token create`; press Ctrl-C to stop the gateway")

    try:
        server = Server(Gateway(settings), announce, certificate, key)
    except OSError as error:
        advice = "--tls-cert and --tls-key must be PEM files that belong together"
        fail(f"cannot serve TLS with {certificate}: {error.strerror}; {advice}", USAGE)
    listener = listening(host or HOST, port)
    if not (certificate or is_loopback(listener)):
        say(
            f"mesh: {host} is open to other hosts without TLS, so tokens can be overheard: add "
            "--tls-cert, or let only your proxy reach this port"
        )
    leave_signals_to_server()
    outlast_hangups()
    signal.signal(signal.SIGHUP, lambda *_: server.reload_soon())
    server.run([listener])


def _a2a_skills(given: list[str]) -> tuple[str, ...]:
    if not find_spec("a2a"):
        fail("--a2a needs the extra `a2a`: pip install 'stigmesh[gateway,a2a]'", USAGE)
    names = tuple(dict.fromkeys(name.strip() for name in ",".join(given).split(",")))
    if not all(re.fullmatch(r"[^\s@*]+", name) for name in names):
        fail(
            "--a2a needs names of skills without versions or patterns, as in --a2a chat,refund",
            USAGE,
        )
    return names


def _origin(given: str) -> str:
    """Returns an origin as browsers send it."""
    origin = given.lower().removesuffix("/")
    if not re.fullmatch(rf"\*|[a-z-]+://{AUTHORITY}", origin):
        fail(f"--allow-origin {given!r} is not an origin such as https://app.example.com", USAGE)
    return origin.removesuffix(":443" if origin.startswith("https:") else ":80")
