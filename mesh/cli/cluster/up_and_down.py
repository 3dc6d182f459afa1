"""The commands for peers on this machine: up, down, peers, kill, pause, resume."""

import contextlib
import os
import signal
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Annotated, Any

import typer

from mesh.cli.cluster.settings import founding_settings, peer_settings, settle
from mesh.cli.cluster.variables import saved_path, variables_for
from mesh.cli.observe.metrics import serve_beside
from mesh.cli.observe.suspects import show_suspects
from mesh.cli.terminal.hosting_limits import forbidden_lines, limit_words
from mesh.cli.terminal.local_peers import open_folder
from mesh.cli.terminal.options import (
    BlobsOption,
    BoardQuotaOption,
    DirOption,
    ElectorsOption,
    JsonOption,
    LabelsOption,
    MemoryOption,
    MetricsOption,
    NotifyOption,
    PartitionsOption,
    PythonOption,
    QuotaOption,
    RecordingOption,
    ReplicasOption,
    RetentionOption,
    SecretsOption,
)
from mesh.cli.terminal.output import (
    FAILED,
    NO_PEER,
    TIMED_OUT,
    USAGE,
    dir_words,
    fail,
    line_of,
    print_json,
    print_table,
    say,
    showing_progress,
)

PeerArgument = Annotated[str, typer.Argument(metavar="PEER", help="A peer's name.")]
CONVERGE_S = 60.0
"""How long a start may make no progress."""
PATHS_S = 5.0
"""For the measurement of the paths, which takes up to three seconds."""
SILENT_S = 1.0
ID_SHOWN = 8


def up(
    count: Annotated[
        int | None,
        typer.Option(
            "-n", "--peers", min=1, help="The number of peers. Defaults to 3 for a new mesh."
        ),
    ] = None,
    agents: Annotated[
        list[str] | None,
        typer.Option(
            "--agents",
            metavar="FILE[@PEER,…]",
            help="An agent file, a module (`shop.agent`) or a folder to run on all peers or the "
            "named ones. Can be repeated. By default, existing peers keep their agents, and "
            "a new mesh runs the built-in agent `probe`, with the skills echo, sleep, fail, "
            "hang and crash.",
        ),
    ] = None,
    recording: RecordingOption = None,
    memory: MemoryOption = None,
    blobs: BlobsOption = None,
    quota: QuotaOption = None,
    board_quota: BoardQuotaOption = None,
    retention: RetentionOption = None,
    python: PythonOption = None,
    labels: LabelsOption = None,
    secrets: SecretsOption = None,
    env_file: Annotated[
        Path | None,
        typer.Option(
            "--env-file",
            metavar="FILE",
            help="Give the peers and their agents the variables in this file, such as .env. Only "
            "its path is saved, and '' forgets it.",
        ),
    ] = None,
    notify: NotifyOption = None,
    metrics: MetricsOption = None,
    partitions: PartitionsOption = None,
    replicas: ReplicasOption = None,
    electors: ElectorsOption = None,
    detach: Annotated[
        bool,
        typer.Option(
            "--detach",
            help="Return once the peers are up. Without this, the command stays in the "
            "foreground, and Ctrl-C stops the peers.",
        ),
    ] = False,
    at: DirOption = None,
    as_json: JsonOption = False,
) -> None:
    """Start a mesh on this machine, or start those of its peers that are not running.

    Notes:
        Without --agents, new peers run the agents that all the others run. Of the skills of
        `probe`, `echo` returns its input, `sleep` waits for `seconds`, `fail` raises an error,
        `hang` blocks its worker and ignores cancellation, and `crash` ends its worker process.

        If `up` is killed in the foreground, the peers keep running. The options are saved, and take
        effect at a peer's next start. By default --recording is 128 MiB, --blobs is 4 GiB, and
        --memory has no limit. MB is a million bytes, and MiB is 1024 × 1024.

        Whatever --retention says, runs are kept for at least a minute, and keys for 24 hours. Each
        peer applies its own value to the partitions that it leads, so give all peers the same one.

        --electors applies to a new mesh, and to a development mesh that -n enlarges. That is one in
        which `mesh dev` has run, and its new peers become electors, up to that number. `mesh
        electors` changes them later. The peers that -n adds to a restored mesh become the electors
        that its votes wait for.

        While `mesh dev` runs in the folder, the peers that `up` starts without --agents join it.

        A notification of --notify needs exit status 0 or a 2xx answer within 30 s, and is otherwise
        retried after 1 s to five minutes. A command runs without a shell, and only its program and
        its script may have relative paths. For a URL, redirects are not followed, proxy variables
        apply, and `user:password@` becomes Basic authentication.

        --partitions and --replicas cannot be changed later. `up` returns when the peers see each
        other and their partitions are ready, which means that each has a leader and all its
        replicas. It waits only for partitions in which the folder's peers hold a majority of the
        replicas. `up` also recovers a copied folder that holds the whole mesh.

        `up` waits for as long as the peers make progress, which it shows on stderr. After a minute
        without any, it exits with status 4 and leaves them running. It refuses to start more than
        nine peers if the machine lacks the memory or the file descriptors for them. A peer needs
        about 48 MB, and each of its agent files at least 20 MB more.

        If a peer ends while it starts, `up` exits with status 2 and stops the peers that it
        started. The exception is a peer that ends on damaged data: the status is 2 too, but the
        other peers keep running, with or without --detach.

        --json prints `{"peers": [{"name", "id", "address", "pid"}], "converged", "seconds", "dir",
        "electors", "tolerates"}`. The last two are the numbers of electors, and of liars among them
        that votes tolerate.
    """
    from mesh.local.errors import counted
    from mesh.runtime.process import launcher
    from mesh.runtime.process.development_folder import pending_enlargement
    from mesh.storage.folder import MeshFolder
    from protocols.errors import ConfigurationError

    begin = time.monotonic()
    workers = peer_settings(memory, blobs, python, secrets, notify, retention, quota, board_quota)
    founding = founding_settings(partitions, replicas)
    path = at or Path(os.environ.get("MESH_DIR") or ".mesh")
    variables = variables_for(MeshFolder(path), env_file, may_join=not agents)
    # It imports while keys are made, and ends with this process at the latest.
    prefork = launcher.Prefork()
    had_electors = MeshFolder(path).exists()
    with showing_progress() as progress:
        progress("making the peers' keys")
        folder = launcher.prepare(
            path, count, agents or [], recording_mb=recording, founding=founding, electors=electors
        )
    if electors and had_electors and pending_enlargement(folder) is None:
        say("--electors has no effect on an existing mesh: use `mesh electors add` or `remove`")
    if (partitions or replicas) and not folder.founding.exists():
        say("--partitions and --replicas have no effect: they were fixed when the mesh was founded")
    settle(folder, workers | {"env_file": saved_path(env_file)}, labels or [])
    runs = launcher.running(folder)
    missing = _missing(folder, runs)
    if not missing and not runs:
        prefork.close()
        fail(f"there is no peer to start: {_why_none(folder)}", FAILED)
    given = {
        "--agents": agents, "--recording": recording, "--memory": memory, "--blobs": blobs,
        "--python": python, "--labels": labels, "--secrets": secrets,
        "--notify": notify, "--retention": retention, "--quota": quota,
        "--board-quota": board_quota, "--env-file": env_file,
    }  # fmt: skip
    _tell_kept(runs, [option for option, value in given.items() if value is not None])
    try:
        with showing_progress() as progress:
            progress(f"starting {counted(len(missing), 'peer')}")
            prefork.start(folder, missing, variables) if missing else prefork.close()
        try:
            _converge(folder, missing, begin, as_json)
        except ConfigurationError as error:
            raise ConfigurationError(f"{error}{_undo(folder, missing)}") from None
        serve_beside(folder.path, metrics)
        if not as_json:
            stays = "" if detach else "Ctrl-C stops them (--detach leaves them running)\n"
            print(f"{stays}look: mesh ui{dir_words(folder.path)}", flush=True)
        if not detach:
            _stay(folder)
    except KeyboardInterrupt:
        if detach:
            raise
        _drain(folder)


def _tell_kept(runs: dict[str, int], given: list[str]) -> None:
    """What was given changes nothing of peers that run."""
    from mesh.local.wording.peer_names import peer_names

    if not runs or not given:
        return
    are = "is" if len(given) == 1 else "are"
    say(
        f"{', '.join(given)} {are} not applied to running peers ({peer_names(runs)}) until they "
        "restart: run `mesh down`, then `mesh up`. To restart one peer, run `mesh drain PEER "
        "--wait`, then `mesh up`"
    )
    if given == ["--agents"]:
        say(
            "a new agent file needs that restart. To load changes to the files that the peers "
            "already run, `mesh reload --all` is enough"
        )


def _undo(folder: Any, missing: list[str]) -> str:
    """Stops what was started in vain, and says so on a line of its own."""
    from mesh.runtime.process import launcher

    if not missing:
        return ""
    _stop(folder, missing)
    undone = "\nthe peers that this command started have been stopped"
    if folder.is_new and not launcher.running(folder):
        launcher.discard(folder.path)
        undone += f", and the new folder {folder.path} has been removed"
    return undone


def _missing(folder: Any, runs: dict[str, int]) -> list[str]:
    """The peers that do not run, and may."""
    names = [entry.name for entry in folder.peers() if entry.name not in runs]
    revoked = [name for name in names if folder.peer_folder(name).revoked.exists()]
    if revoked:
        say(f"revoked, and not started: {', '.join(revoked)}{_how_to_replace(folder, revoked)}")
    names = [name for name in names if name not in revoked]
    lost = [name for name in names if not folder.peer_folder(name).key.exists()]
    if lost:
        say(
            f"not started because the key file is missing: {', '.join(lost)}. Restore the peer's "
            "folder from a copy, or `mesh revoke` the peer and add another with a larger `mesh "
            "up -n`"
        )
    return [name for name in names if name not in lost]


def _how_to_replace(folder: Any, names: list[str]) -> str:
    """Return a further sentence on these revoked peers, unless the folder has no others."""
    if len(names) == len(folder.peers()):
        return ""
    return (
        f". Run `mesh remove {' '.join(names)}`, and then `mesh up -n {len(folder.peers())}` if "
        "you want a replacement with new keys"
    )


def _why_none(folder: Any) -> str:
    place = folder.peer_folder(folder.peers()[0].name)
    if not place.revoked.exists():
        return f"{place.key} is missing"
    return str(place.revoked.read_text(encoding="utf-8", errors="replace"))


def _converge(folder: Any, started: list[str], begin: float, as_json: bool) -> None:
    import msgspec

    from mesh.cli.cluster.enlarging import appoint_new_peers
    from mesh.cli.data.new_reactions import report_new_reactions
    from mesh.cli.data.topics import await_subscriptions
    from mesh.local.ipc.discovery import read_note
    from mesh.runtime.process import converging, launcher

    def wait() -> converging.Convergence:
        with showing_progress() as progress:
            return converging.wait_converged(folder, CONVERGE_S, progress, expected=started)

    convergence = wait()
    if convergence.converged and convergence.statuses and appoint_new_peers(folder, say):
        convergence = wait()
    if convergence.damaged:
        ended = [f"{name} ended: {why}" for name, why in sorted(convergence.damaged.items())]
        fail("\n".join([*ended, "the other peers keep running; `mesh down` stops them"]), USAGE)
    seconds = time.monotonic() - begin
    revoked = [name for name in started if folder.peer_folder(name).revoked.exists()]
    if revoked:
        say(f"revoked, and stopped: {', '.join(revoked)}{_how_to_replace(folder, revoked)}")
    # A revoked peer answers for a moment before it stops.
    statuses = {name: each for name, each in convergence.statuses.items() if name not in revoked}
    convergence = msgspec.structs.replace(convergence, statuses=statuses)
    for entry in folder.peers() if convergence.converged else ():
        if entry.name in statuses and not await_subscriptions(entry):
            break
    if convergence.converged and statuses and not folder.is_new:
        report_new_reactions(Path(folder.peer(min(statuses)).socket))
    for status in statuses.values():
        for line in forbidden_lines(status):
            say(line)
    summary = converging.summary(folder, convergence, seconds)
    if as_json:
        print_json(summary)
    if revoked and not statuses:
        say(f"no peer is up: {read_note(folder.peer_folder(revoked[0]).revoked)}")
    elif not as_json:
        _say_up(summary, folder)
        for name in convergence.left:
            say(
                f"{name} was drained and has left: to restart it, run `mesh down {name}`, then "
                "`mesh up`"
            )
        silent = set(launcher.running(folder)) - {
            *convergence.statuses,
            *convergence.left,
            *revoked,
        }
        for name in sorted(silent):
            say(f"{name} is running but does not answer: if it is paused, run `mesh resume {name}`")
    if not convergence.converged:
        fail(
            f"not converged, and no progress for {CONVERGE_S:g} s: still waiting for "
            f"{convergence.waiting_for}; the peers keep running, and their logs are in "
            f"{folder.path}/peers",
            TIMED_OUT,
        )


def _say_up(summary: dict[str, Any], folder: Any) -> None:
    from mesh.local.wording.peer_names import FEW

    count = len(summary["peers"])
    for peer in summary["peers"] if count <= FEW else ():
        print(f"  {peer['name']:10} {peer['id'][:ID_SHOWN]}  {peer['address']}  pid {peer['pid']}")
    are = "1 peer is up" if count == 1 else f"{count} peers are up"
    if summary["converged"] and count > 1:
        are = f"{count} peers see each other"
    print(f"{are} after {summary['seconds']:.2f} s in {summary['dir']}")
    if count > FEW:
        print("`mesh peers` lists them")
    if folder.read().seeds:
        print("`mesh peers` shows the other peers of the mesh as they are met")
    elif summary["tolerates"]:
        print(
            f"decisions by vote tolerate {summary['tolerates']} of the voting peers being dishonest"
        )
        if (electors := summary["electors"]) < count:
            print(f"{electors} of the {count} peers vote: `mesh electors ls` names them")
    elif count > 3:
        print("decisions by vote need four electors (voting peers) to tolerate a dishonest one")
        print("`mesh electors add PEER…` makes more peers electors")
    print(f"try:  mesh {_first_words(folder)}{dir_words(Path(summary['dir']))}")


def _first_words(folder: Any) -> str:
    """A verb that works here: only the built-in agent has `echo`."""
    from mesh.runtime.process import launcher

    probed = any(launcher.PROBE in entry.agents for entry in folder.peers())
    return "call echo greeting=hello" if probed else "peers"


def _stay(folder: Any) -> None:
    from mesh.runtime.process import launcher

    while launcher.running(folder):
        time.sleep(0.5)
    say("all peers have ended")


def _drain(folder: Any) -> None:
    # Another Ctrl-C must not leave them running; `stop` makes use of it.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    from mesh.runtime.process import launcher

    say("draining… (press Ctrl-C again to stop without waiting for running tasks)")
    _say_killed(_stop(folder, list(launcher.running(folder))))


def _stop(folder: Any, names: list[str]) -> list[str]:
    from mesh.runtime.process import launcher

    with showing_progress() as progress:
        return launcher.stop(folder, names, progress=progress)


def _say_killed(names: list[str]) -> None:
    from mesh.local.wording.peer_names import peer_names

    if names:
        say(f"{peer_names(names)} did not stop in time and {'were' if names[1:] else 'was'} killed")


def down(
    peers: Annotated[
        list[str] | None,
        typer.Argument(metavar="[PEER]...", help="The peers to stop. Defaults to all."),
    ] = None,
    at: DirOption = None,
    as_json: JsonOption = False,
) -> None:
    """Drain and stop the peers of the mesh folder, including paused ones.

    Notes:
        Each peer first hands the partitions that it leads over to other peers, and keeps its
        replicas on disk.

        --json prints `{"stopped": [names], "killed": [names]}`.
    """
    from mesh.local.ipc.discovery import note_restart
    from mesh.local.wording.peer_names import peer_names
    from mesh.runtime.process import launcher

    folder = open_folder(at)
    wanted = {folder.peer(name).name for name in peers or ()}
    names = [name for name in launcher.running(folder) if not wanted or name in wanted]
    killed = _stop(folder, names)
    for name in wanted or [entry.name for entry in folder.peers()]:
        note_restart(folder.peer_folder(name).path, is_expected=False)
    if as_json:
        print_json({"stopped": names, "killed": killed})
    elif not names:
        print("no peer runs")
    else:
        print(f"stopped {peer_names(names)}")
        _say_killed(killed)


STANDINGS = {
    "restored": "runs on an older copy of its folder; as an elector it abstains until a quorum of "
    "the others has reported which votes were already in progress (`mesh up` starts "
    "them)",
    "waits": "signs nothing as an elector until a quorum of the others has reported what they "
    "have seen from it (`mesh up` starts them)",
}
"""What is said of electors that sign nothing now."""


def peers(
    at: DirOption = None,
    as_json: JsonOption = False,
    suspects: Annotated[
        bool,
        typer.Option(
            "--suspects",
            help="List the peers that signed contradictory messages instead. Anyone can verify "
            "the evidence against them.",
        ),
    ] = False,
) -> None:
    """Show each peer: address, process, state, partitions, skills, and failing health checks.

    ALIVE is the number of members that the peer sees alive. LEADS and REPLICAS count the partitions
    that it leads and that it has a replica of. LAG is how many committed entries its slowest
    replica lacks. COPIES is the number of copies of the least replicated partition, and so is the
    same in every row. CODE is a digest of the source that the peer's agents were loaded from.
    PATH is how the first local peer reaches that one: directly, over a two-way link, or via a
    relay. RTT is the round trip of that path, which is measured now.

    Notes:
        --json prints lines of `{"name", "id", "address", "pid", "state", "alive", "skills", "sick",
        "ailing": [{"agent", "reason"}], "breakers", "labels", "standing": {"state",
        "silent_ballots", "silent_to_height"}, "credential_ends": seconds since 1970 or null,
        "may_hold_replicas", "hosting_limit", "forbidden_skills", "release", "agents_digest",
        "mesh_version", "copies", "kept_by", "holders": [names], "copies_why", "leads", "replicas",
        "lag", "relays": [names], "path", "via", "round_trip_ms"}`.

        `relays`: the members through which the peer is reached. It is empty unless the peer is
        outbound-only, as behind NAT.

        `path`, `via`, `round_trip_ms`: `direct`, `two-way` or `relayed`; the relay's name; and the
        round trip. All are null for the peer that has measured, and for one that has not answered.

        `state`: alive, suspect, dead, draining, left, paused, silent, down or revoked.

        `alive`: how many members this peer sees alive, including itself.

        `standing.state`: whether the peer takes part in voting. It is normally `signs`. An elector
        reports `waits` or `restored` instead if its disk may be an older copy.

        `release`, `agents_digest`, `mesh_version`: what the peer runs, or null if that is unknown.
        The digest is also null without agent files.

        `leads`, `replicas`: the number of partitions that the peer leads, and of those that it has
        a replica of.

        `lag`: how many committed log entries the peer's slowest replica lacks.

        `copies`, `copies_why`: `copies` is the number of copies of the partition that has the
        fewest, because a task may be stored in any partition. It is therefore the same in every
        row, also for a peer that is down. A peer that was stopped does not count as a copy, but one
        that crashed counts for a few seconds, until its leaders miss it. `copies_why` says why
        there are too few, or is null. `copies` is 0 while a partition has no leader.

        `hosting_limit`, `forbidden_skills`: the entries of its hosting limit, or null; and, for a
        local peer, why each skill outside that limit is not offered.

        `may_hold_replicas`: false if its credential was issued with --no-replicas.

        `holders`: all peers that have replicas.

        `kept_by`: normally null. For a peer that is away, it names the peer that leads the most
        partitions.

        With --suspects, each line is `{"name", "id", "offence", "since": seconds since 1970 or
        null, "known_to"}`.
    """
    from mesh.local.ipc.discovery import natural_key
    from mesh.local.ipc.one_shot_request import NoAnswer, QuestionRefused, ask
    from mesh.local.requests.partition_status import AWAY, ask_partitions, kept, share_of
    from mesh.local.requests.statuses import Statuses
    from mesh.runtime.process_table import is_paused

    folder = open_folder(at, guess=True)
    if suspects:
        show_suspects(folder, as_json)
        return
    rows: list[dict[str, Any]] = []
    answering: list[Path] = []
    others: dict[str, dict[str, Any]] = {}
    statuses, entries = Statuses(SILENT_S), folder.peers()
    with showing_progress() as progress:
        for entry in entries:
            progress(f"{len(rows)} of {len(entries)} peers have been asked")
            pid = folder.peer_folder(entry.name).running_pid()
            rows.append(row := _row(folder, entry, pid))
            if pid and is_paused(pid):
                row["state"] = "paused"
            elif pid is not None:
                with contextlib.suppress(NoAnswer, QuestionRefused):
                    status = statuses.ask(Path(entry.socket))
                    is_member = status["state"] != "left"
                    answering.insert(0 if is_member else len(answering), Path(entry.socket))
                    row.update((key, status[key]) for key in row if key in status)
                    others.update((member["id"], member) for member in status["members"])
    local = {row["id"] for row in rows}
    rows += [
        {**dict.fromkeys(rows[0]), **{k: m[k] for k in m if k in rows[0]}}
        for m in sorted(others.values(), key=lambda it: (natural_key(it["name"]), it["id"]))
        if m["id"] not in local
    ]
    partitions = ask_partitions(answering, SILENT_S)
    paths: dict[str, dict[str, Any]] = {}
    with contextlib.suppress(NoAnswer, QuestionRefused):
        paths = ask(answering[0], "paths", timeout_s=PATHS_S) if answering else {}
    for row in rows:
        row.update(paths.get(row["id"]) or dict.fromkeys(("path", "via", "round_trip_ms")))
        row.update(kept(partitions, row["state"] in AWAY) | share_of(row["id"], partitions))
    if as_json:
        for row in rows:
            print_json(row)
    else:
        _print_peers(rows)
    if not answering:
        fail(f"no peer answers: {_why_silent({row['state'] for row in rows})}", NO_PEER)


def _why_silent(states: set[str]) -> str:
    """What to try where no peer answers, by the states that they are in."""
    if states == {"revoked"}:
        return "they were revoked"
    if "paused" in states:
        return "if a peer is paused, run `mesh resume PEER`"
    return "`mesh logs` may tell why" if "silent" in states else "`mesh up` starts them again"


def _row(folder: Any, entry: Any, pid: int | None) -> dict[str, Any]:
    """What is told of a peer that does not answer."""
    return {
        "name": entry.name,
        "id": entry.id,
        "address": entry.door,
        "pid": pid,
        "state": _without_process(folder, entry.name) if pid is None else "silent",
        "alive": None,
        "skills": [],
        "sick": [],
        "labels": [],
        "ailing": [],
        "breakers": [],
        "standing": None,
        "credential_ends": None,
        "may_hold_replicas": folder.peer_folder(entry.name).may_hold_replicas(),
        "hosting_limit": folder.peer_folder(entry.name).hosting_limit() or None,
        "forbidden_skills": {},
        "release": None,
        "agents_digest": None,
        "mesh_version": None,
        "relays": [],
    }


def _print_peers(rows: list[dict[str, Any]]) -> None:
    from mesh.local.wording.peer_names import FEW, peer_names

    shown = [_for_people(row) | {"code": row["agents_digest"]} for row in rows]
    columns = ["name", "id", "address", "pid", "state", "alive", "leads", "replicas", "lag"]
    print_table(shown, [*columns, "copies", "path", "rtt", "release", "code", "skills"])
    if why := rows[0]["copies_why"]:
        print(f"a partition has too few copies: {why}; see `mesh partitions`")
    notes: dict[tuple[str, str], list[str]] = {}
    for row in rows:
        for note in _notes(row):
            notes.setdefault((note, "" if len(rows) > FEW else row["id"]), []).append(row["name"])
    for (note, _), names in notes.items():
        print(f"{peer_names(names)}: {note}")
    if len(rows) > FEW:
        states = Counter(row["state"] for row in rows)
        print(f"{len(rows)} peers: {', '.join(f'{n} {it}' for it, n in states.most_common())}")


def _notes(row: dict[str, Any]) -> Iterator[str]:
    """Yield what there is to say about a peer below the table."""
    if row["labels"]:
        yield f"labels {' '.join(row['labels'])}"
    if row["relays"]:
        yield f"outbound-only, reached through {', '.join(row['relays'])}"
    if row["may_hold_replicas"] is False:
        yield "may not hold replicas"
    if row["hosting_limit"]:
        yield limit_words(row["hosting_limit"])
    for line in forbidden_lines(row):
        yield line.removeprefix(f"{row['name']}: ")
    if row["standing"] and row["standing"]["state"] in STANDINGS:
        yield STANDINGS[row["standing"]["state"]]
    if row["credential_ends"] is not None and row["credential_ends"] < time.time():
        yield "its credential has expired, so other peers ignore it; run `mesh doctor`"
    for ails in row["ailing"] or []:
        yield f"agent {ails['agent']} cannot work: {ails['reason']}"


def _without_process(folder: Any, name: str) -> str:
    return "revoked" if folder.peer_folder(name).revoked.exists() else "down"


def _for_people(row: dict[str, Any]) -> dict[str, Any]:
    sick = row["sick"] or []
    skills = [f"{name} (sick)" if name in sick else name for name in row["skills"] or []]
    return {
        **row,
        "id": str(row["id"])[:ID_SHOWN],
        "skills": " ".join(skills),
        "path": f"via {row['via']}" if row["via"] else row["path"],
        "rtt": None if row["round_trip_ms"] is None else f"{row['round_trip_ms']:.1f}ms",
    }


def kill(peer: PeerArgument, at: DirOption = None, as_json: JsonOption = False) -> None:
    """Kill a peer immediately (SIGKILL), to simulate a crash.

    Notes:
        --json prints `{"name", "pid", "signal"}`.
    """
    _send(peer, signal.SIGKILL, "killed", at, as_json)


def pause(peer: PeerArgument, at: DirOption = None, as_json: JsonOption = False) -> None:
    """Freeze a peer's process (SIGSTOP) until `mesh resume`, to simulate a hang.

    To hold back work while the peers keep running, use `mesh queue pause`.

    Notes:
        It first warns if a partition's majority, the electors' quorum or a skill depends on the
        peer.

        --json prints `{"name", "pid", "signal"}`.
    """
    from mesh.runtime import risks

    for risk in risks.of_pause(open_folder(at), peer):
        say(line_of(risk))

    _send(peer, signal.SIGSTOP, "paused", at, as_json)


def resume(peer: PeerArgument, at: DirOption = None, as_json: JsonOption = False) -> None:
    """Let a peer's process continue (SIGCONT) after `mesh pause` has frozen it.

    To release work that `mesh queue pause` has held back, use `mesh queue resume`.

    Notes:
        --json prints `{"name", "pid", "signal"}`.
    """
    _send(peer, signal.SIGCONT, "resumed", at, as_json)


def _send(peer: str, number: signal.Signals, done: str, at: Path | None, as_json: bool) -> None:
    from mesh.runtime.process import launcher
    from protocols.errors import ConfigurationError

    folder = open_folder(at)
    folder.peer(peer)
    try:
        pid = launcher.send_signal(folder, peer, number)
    except ConfigurationError as error:
        fail(str(error), FAILED)
    if as_json:
        print_json({"name": peer, "pid": pid, "signal": number.name})
    else:
        print(f"{done} {peer} (pid {pid})")
