"""The liveness and readiness probes, for supervisors that run a command."""

from pathlib import Path
from typing import Annotated

import typer

from mesh.cli.terminal.options import DirOption, JsonOption, duration_option
from mesh.cli.terminal.output import FAILED, USAGE, fail, print_json

NameOption = Annotated[
    str | None,
    typer.Option("--name", metavar="NAME", help="The peer to probe. Defaults to all local peers."),
]
TimeoutOption = Annotated[
    float, duration_option("--timeout", "How long a peer may take to answer.", 0.001, 3600)
]


def live(
    name: NameOption = None,
    timeout: TimeoutOption = 5.0,
    at: DirOption = None,
    as_json: JsonOption = False,
) -> None:
    """Exit with status 0 if the peer runs and answers, and with 1 if it needs a restart.

    Notes:
        --json prints lines of `{"name", "probe", "ok", "why"}`.
    """
    _probe("live", name, timeout, at, as_json)


def ready(
    name: NameOption = None,
    timeout: TimeoutOption = 5.0,
    at: DirOption = None,
    as_json: JsonOption = False,
) -> None:
    """Exit with status 0 if the peer serves, with agents loaded and replicas caught up.

    Notes:
        A restarted peer learns that its replicas are behind only once a leader has reached it, and
        can pass until then. A peer with an empty store waits up to 30 s to learn which replicas it
        should have. A replica that must be rebuilt fails the probe until it is replaced, or its
        peer has heard no leader for five minutes. A later crash of an agent's process does not fail
        the probe.

        --json prints lines of `{"name", "probe", "ok", "why"}`.
    """
    _probe("ready", name, timeout, at, as_json)


def _probe(probe: str, name: str | None, timeout_s: float, at: Path | None, as_json: bool) -> None:
    from mesh.local.ipc.discovery import disk_fault, find_folder, read_mesh

    folder = find_folder(at, guess=False)
    known = read_mesh(folder).peers
    peers = [entry for entry in known if name in (None, entry.name)]
    if not peers:
        names = ", ".join(entry.name for entry in known) or "none"
        fail(f"{folder} has no such peer to probe; its peers are: {names}", USAGE)
    problems = {entry.name: _problem(probe, entry.socket, timeout_s) for entry in peers}
    for peer in problems:
        if problems[peer] and (fault := disk_fault(folder / "peers" / peer)):
            problems[peer] += f": {fault}"
    for peer, why in problems.items():
        if as_json:
            print_json({"name": peer, "probe": probe, "ok": not why, "why": why or None})
        else:
            print(f"{peer} is not {probe}: {why}" if why else f"{peer} is {probe}")
    if any(problems.values()):
        raise typer.Exit(FAILED)


def _problem(probe: str, socket: str, timeout_s: float) -> str:
    from mesh.local.ipc.one_shot_request import NoAnswer, QuestionRefused, TurnedAway, ask

    try:
        why: str = ask(Path(socket), "ready", timeout_s=timeout_s)["why"]
    except (QuestionRefused, TurnedAway) as error:
        why = str(error)
    except NoAnswer as error:
        return "it is not running" if error.refused else f"it did not answer within {timeout_s:g} s"
    return why if probe == "ready" else ""
