"""Shared code of the commands that serve HTTP: the port, the token and the startup message."""

import os
import re
import signal
import socket

from mesh.cli.terminal.output import USAGE, fail, print_json, say

TOKEN_LEAST = 16


def token_in(variable: str) -> str:
    """The token in an environment variable, or ""; with a weak one the verb ends."""
    from mesh.local.grants import TOKEN_PREFIX

    given = os.environ.get(variable, "")
    if given and not re.fullmatch(rf"[!-~]{{{TOKEN_LEAST},}}", given):
        fail(f"{variable} needs {TOKEN_LEAST} or more ASCII characters, and no blanks", USAGE)
    if given.startswith(TOKEN_PREFIX):
        fail(
            f"{variable} is the secret that gives full access, so it cannot be a token from `mesh "
            "token create`. Set it to a random text: those tokens are accepted anyway",
            USAGE,
        )
    return given


def listening(host: str, port: int) -> socket.socket:
    """A socket that listens there; where there can be none the verb ends."""
    from mesh.http.serving import listen

    try:
        return listen(host, port)
    except OSError as error:
        fail(
            f"cannot serve at {host}:{port}: {error.strerror}; try another --port or --host", USAGE
        )


def announce(url: str, drawn: str, as_json: bool) -> None:
    """Prints where it serves, with the token where that was drawn here."""
    url += f"?token={drawn}" if drawn else ""
    if as_json:
        print_json({"url": url, "token": drawn or None})
    else:
        print(url, flush=True)
        say("press Ctrl-C to stop the server; runs that have started will continue")


def leave_signals_to_server() -> None:
    """Uvicorn takes both while it serves, and raises them again when it has ended in order."""
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.SIG_IGN)
