"""Starts `mesh offer` and `mesh lock`."""

import contextlib

from tests.support.processes.fleet import first_line
from tests.support.processes.rig import start_cli


@contextlib.contextmanager
def launched(verb, mesh, name, *words, command, **how):
    """Start a verb with a shell script or a list of words, and kill it at the end."""
    command = ["sh", "-c", command] if isinstance(command, str) else command
    folder = [] if mesh is None else ["--dir", str(mesh.path)]
    with start_cli(verb, name, *folder, *words, "--", *command, **how) as process:
        try:
            yield process
        finally:
            process.kill()


@contextlib.contextmanager
def offered(mesh, skill, *words, command, token="", **how):
    """Offer a command at a local peer, or as a remote worker if there is a token."""
    how["environ"] = {"MESH_WORKER_TOKEN": token, **how.get("environ", {})}
    folder = None if token else mesh
    with launched("offer", folder, skill, "--json", *words, command=command, **how) as process:
        process.peer = first_line(process)["peer"]
        yield process
