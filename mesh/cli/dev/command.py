"""The dev command: its options, and the checks that come before anything starts."""

import fcntl
import os
import sys
from importlib.util import find_spec
from pathlib import Path
from typing import Annotated, Any

import typer

from mesh.cli.terminal.options import DirOption, JsonOption
from mesh.cli.terminal.output import USAGE, fail, say


def _port_option(flag: str, help: str) -> Any:
    return typer.Option(flag, metavar="PORT", min=0, max=65535, help=f"{help} 0 picks a free one.")


def dev(
    files: Annotated[
        list[str],
        typer.Argument(metavar="FILE...", help="Agent files, modules (`shop.agent`) or folders."),
    ],
    count: Annotated[
        int | None,
        typer.Option(
            "-n", "--peers", min=1, help="The number of peers. Defaults to 1 for a new mesh."
        ),
    ] = None,
    port: Annotated[
        int | None, _port_option("--port", "The gateway's port, by default 7490 if that is free.")
    ] = None,
    ui_port: Annotated[
        int | None, _port_option("--ui-port", "The web UI's port, by default 7470 if that is free.")
    ] = None,
    debug_port: Annotated[
        int | None, _port_option("--debug-port", "Let an editor's debugger attach at this port.")
    ] = None,
    env_file: Annotated[
        Path | None,
        typer.Option(
            "--env-file",
            metavar="FILE",
            help="The agents' variables. Defaults to .env here, or else beside the first FILE.",
        ),
    ] = None,
    at: DirOption = None,
    as_json: JsonOption = False,
) -> None:
    """Run agents while you edit them, with the web UI, the gateway and a debugger.

    Every peer hosts the agents, and reloads them when a file that they import or read, or .env,
    changes. If the new code does not load, the old code keeps running. Prints, logs and tracebacks
    appear here, and `breakpoint()` opens pdb here. Ctrl-C stops everything, and unfinished runs
    continue at the next start.

    With --json it prints `{"ui", "gateway", "token"}` once it serves, with null for a server that
    is not installed, and everything else goes to stderr. The exit status is 0 after Ctrl-C, SIGTERM
    or `mesh down`, and 2 if the folder or a given port is in use.

    Notes:
        It watches the files that Python code opens, but does not see a test such as
        `Path.exists()`. It watches the folders that the agents list while they load, except for
        `os.listdir` and `Path.iterdir` on a folder from which Python imports.

        If the agents read a file while they load, and their subprocess or a C library rewrites it
        more than two seconds after the load, that counts as a save.

        A change reloads nothing if the agents themselves write the file, if you have deleted it, or
        if only a subprocess or a C library reads it. Save an agent file then, or run `mesh reload
        --all`.

        After `mesh up`, all peers host the files that you name here, and the next `mesh up` runs
        its saved agents again. `mesh up` beside a running `mesh dev` starts the missing peers,
        which get its variables. A smaller -n is refused, so use `mesh remove`.

        A larger -n makes the new peers electors until there are seven, and keeps the strong board.
        That needs a mesh without other hosts, in which all earlier peers are electors. A new peer
        that is not running becomes an elector at a later start, unless you have changed the
        electors by then. To keep the electors fixed, stop `mesh dev` and delete the folder's
        `dev.lock`.

        On macOS, `kill -9` leaves the web UI and the gateway running.

        With --debug-port, only the first peer hosts the agents.
    """
    import asyncio

    from mesh.cli.dev.peers import already_runs
    from mesh.cli.dev.session import Ports, Session
    from mesh.cli.dev.terminal import Terminal
    from mesh.local.ownership import open_lock
    from mesh.local.workers.agent_files import split_target
    from mesh.local.workers.dev_channel import DevSetup
    from mesh.runtime.process import launcher
    from mesh.runtime.process.development_folder import note_session, running_session
    from mesh.storage.folder import MeshFolder

    targets = _targets_of(files)
    if env_file is not None and not env_file.is_file():
        fail(f"--env-file: there is no file {env_file}", USAGE)
    if debug_port is not None and len(targets) > 1:
        fail("an editor attaches to one process: import all agents into one file for that", USAGE)
    if debug_port is not None and not find_spec("debugpy"):
        say("--debug-port needs the extra `devtools`: pip install 'stigmesh[devtools]'")
        debug_port = None
    beside = split_target(targets[0])[0].with_name(".env")
    env_files = [env_file.absolute()] if env_file else [Path.cwd() / ".env", beside]
    path = at or Path(os.environ.get("MESH_DIR") or ".mesh")
    # This founds a new mesh, and refuses a smaller one. Peers are only added under the lock.
    known = len(MeshFolder(path).peers()) if MeshFolder(path).exists() else 0
    founders = min(count or known, known) or count or 1
    folder = launcher.prepare(path, founders, [], default_agents=())
    if folder.read().seeds:
        fail(f"{path} belongs to a mesh with other hosts: develop in another --dir", USAGE)
    # The lock makes it a development mesh for good, so a refused command must not create it.
    if launcher.running(folder) and not folder.dev_lock.exists():
        raise already_runs(folder)
    if running_session(folder) is None:
        _check_ports({"--port": port, "--ui-port": ui_port, "--debug-port": debug_port})
    place, only = folder.runtime_dir(), "" if debug_port is None else folder.peers()[0].name
    setup = DevSetup(only, targets, f"{place}/dev.channel", f"{place}/dev.output")
    with open_lock(folder.dev_lock) as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            pid, _ = running_session(folder) or ("", "")
            other = f"`mesh dev` already runs in {path} (pid {pid or 'unknown'})"
            fail(f"{other}: stop it with Ctrl-C, or use another --dir", USAGE)
        note_session(lock, os.getpid(), setup.text())
        terminal = Terminal(sys.stderr if as_json else sys.stdout)
        ports = Ports(ui_port, port, debug_port)
        asyncio.run(Session(folder, setup, env_files, terminal).run(count, ports, as_json))


def _targets_of(files: list[str]) -> list[str]:
    from mesh.local.workers.agent_files import BadAgentFile, resolved_target, targets_of

    try:
        return list({resolved_target(each): None for file in files for each in targets_of(file)})
    except BadAgentFile as error:
        fail(str(error), USAGE)


def _check_ports(ports: dict[str, int | None]) -> None:
    from mesh.cli.dev.servers import why_unusable

    for flag, port in ports.items():
        if port and list(ports.values()).count(port) > 1:
            fail(f"port {port} is given twice: try another {flag}", USAGE)
        if port and (why := why_unusable(port)):
            fail(f"cannot listen at port {port}: {why}; try another {flag}", USAGE)
