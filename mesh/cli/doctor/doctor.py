"""The doctor command: health checks of this machine, the mesh folder and the mesh."""

import shutil
import sys
import textwrap
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any

from mesh.cli.terminal.options import DirOption, JsonOption
from mesh.cli.terminal.output import FAILED, line_of, print_json, showing_progress

if TYPE_CHECKING:
    from mesh.cli.doctor.finding import Finding

MARKS = {"ok": "ok", "warning": "warning", "problem": "PROBLEM"}
COLOURS = {"warning": "\x1b[33m", "problem": "\x1b[31m"}
MARK_WIDTH = 7
INDENT = " " * (MARK_WIDTH + 2)


def doctor(at: DirOption = None, as_json: JsonOption = False) -> None:
    """Check for current and upcoming problems, explain them, and suggest fixes.

    This also compares the replicas of each partition by checksum. It works when the mesh is not
    running, and even without a mesh folder. Exits with status 1 if it finds a problem.

    Notes:
        The checks `partitions`, `copies` and `checksums` look at leaders, at lag, and at whether
        replicas are undamaged and equal. The check `split` finds members that have a separate set
        of partitions, as after restoring an old backup, and `recovery` names the partitions that
        were recovered in the last hour.

        The check `imports` warns of tasks that cannot move from a local peer's store into their
        partition: it watches them for 6 s, and reports them if some remain throughout, and either
        their number does not change or a partition has no leader.

        The check `single-host` warns if the electors or the issuers depend on one host, and
        `appointment` if a newcomer is not yet what its invitation promised. The check `clone` names
        a peer that runs at two addresses. The check `space` shows the disk space that partitions
        use. The checks `version` and `code` compare the releases and the agents' code of all hosts.

        The check `settings` names those that are in force although a host's file does not have
        them, and changes that wait for a restart.
        The check `framework` names an installed agent framework whose release was not tested.

        The check `blobs` warns if a peer's blob store is three quarters full, and `checkouts` names
        the clones that takers with void tickets have left on this host.

        The check `sandbox` says whether coding agents can be confined on this host, and why not.

        The check `retention` warns if the retentions of the peers that can lead differ.

        The check `disk-latency` names a peer on any host whose disk is slow, and `blocked-worker`
        one with a worker whose event loop is blocked, or that does not respond at all.

        The check `zones` says what the loss of each zone would stop, if there are several. It warns
        if partitions or decisions depend on a zone other than the home zone or the larger of two.

        The check `votes` names the peers and worker tokens that could have decided recent votes
        alone, and warns if such a token is restricted.

        The check `slots` names skills whose tasks queue for slots at idle local peers, and
        `overload` names local peers that are starved. The check `workflows` shows the warnings of
        workflows. The check `skills` warns of queued tasks, and of the newest 200 suspended runs,
        whose skill or version has no live host, unless the skill waits for workers and is scaled to
        zero. To find versions it reads up to 200 of a skill's newest and oldest queued tasks, so it
        can miss some in a longer queue. It is left out while a partition has no leader.

        The checks `reactions` and `topics` name stalled reactions and subscriptions, clashing
        declarations, and reactions with entries whose latest state has failed. The check `quotes`
        names the agents whose quote handlers keep failing. The check `agents` names those that are
        paused by a usage limit or avoided, and the tasks that wait for another agent.

        In a large mesh, findings that differ only in their peer and in numbers are shown once, with
        all those peers. `PEER` then stands for each of them. --json does not merge findings.

        --json prints lines of `{"check", "subject", "level": "ok" or "warning" or "problem",
        "found", "why", "remedy"}`.
    """
    import msgspec

    from mesh.local.notices.merging import merged

    counts, held = dict.fromkeys(MARKS, 0), []
    try:
        with showing_progress() as progress:
            progress("asking the peers")
            for finding in examine(at, compare=True):
                counts[finding.level] += 1
                if as_json:
                    progress("")
                    print_json(msgspec.to_builtins(finding))
                else:
                    progress(f"{sum(counts.values())} checks so far, the last of `{finding.check}`")
                    held.append(finding)
    finally:  # What was found is of use even if a check fails or is interrupted.
        for finding in merged(held):
            for line in told(finding, shutil.get_terminal_size().columns):
                print(_coloured(finding.level, line_of(line)))
    if not as_json:
        print(summed(counts))
    if counts["problem"]:
        raise SystemExit(FAILED)


def examine(at: Path | None, compare: bool = False) -> Iterator["Finding"]:
    """Run all checks, and yield their findings in the order of the report.

    With `compare`, every replica reads all its rows to compute a checksum.

    Raises:
        NoMesh: a folder was named, and holds no mesh.
    """
    from mesh.cli.doctor import agents as agent_checks
    from mesh.cli.doctor import blackboard as board_checks
    from mesh.cli.doctor import capacity as capacity_checks
    from mesh.cli.doctor import checkouts as checkout_checks
    from mesh.cli.doctor import disks as disk_checks
    from mesh.cli.doctor import folder as folder_checks
    from mesh.cli.doctor import hosts as host_checks
    from mesh.cli.doctor import imports as import_checks
    from mesh.cli.doctor import machine as machine_checks
    from mesh.cli.doctor import partitions as partition_checks
    from mesh.cli.doctor import pause as pause_checks
    from mesh.cli.doctor import peers as peer_checks
    from mesh.cli.doctor import reactions as reaction_checks
    from mesh.cli.doctor import settings as setting_checks
    from mesh.cli.doctor import skills as skill_checks
    from mesh.cli.doctor import space as space_checks
    from mesh.cli.doctor import targets as target_checks
    from mesh.cli.doctor import troubles as trouble_checks
    from mesh.cli.doctor import votes as vote_checks
    from mesh.cli.doctor import workflows as workflow_checks
    from mesh.cli.doctor import zones as zone_checks
    from mesh.cli.doctor.finding import Finding
    from mesh.local.errors import NoPeer
    from mesh.local.ipc.discovery import find_folder
    from mesh.storage.folder import MeshFolder

    try:
        path = find_folder(at)
    except NoPeer as error:
        if at is not None:
            raise
        yield from machine_checks.look(Path.cwd(), 1, True)
        yield Finding(
            "mesh", "folder", "warning", str(error).partition("\n")[0],
            "only this machine could be checked", "specify a mesh folder with --dir",
        )  # fmt: skip
        return
    folder = MeshFolder.open(path)
    peers = peer_checks.ask_all(folder)
    yield from machine_checks.look(path, _size_of(peers), not peer_checks.elsewhere(peers))
    yield from machine_checks.other_disks(path, [folder.peer_folder(it.name).path for it in peers])
    yield from folder_checks.look(folder)
    yield from peer_checks.look(folder, peers)
    yield from space_checks.look(peers)
    yield from trouble_checks.look(peers)
    yield from board_checks.look(peers)
    yield from disk_checks.look(peers)
    yield from capacity_checks.starved(peers)
    # A peer that has left hears of no other, so it is asked last.
    answering = sorted(
        (it for it in peers if it.status), key=lambda it: it.status["state"] == "left"
    )
    yield from host_checks.look(folder, answering)
    yield from setting_checks.look(folder, [peer.name for peer in answering])
    entries = {entry.name: entry for entry in folder.peers()}
    sockets = [Path(entries[peer.name].socket) for peer in answering]
    rows = partition_checks.ask(sockets, compare)
    if rows is not None:
        are_led = bool(rows) and all(row["leader"] for row in rows)
        absent = [] if are_led else peer_checks.out_of_touch(folder, answering)
        yield from partition_checks.findings(rows, compare, peer_checks.down(peers), absent)
        yield from zone_checks.findings(answering[0].status, rows)
        yield from pause_checks.look(sockets)
    names = [peer.name for peer in answering]
    yield from import_checks.look(dict(zip(names, sockets, strict=True)), rows)
    if partition_checks.damaged(rows or []):
        for check in ("dead-letters", workflow_checks.CHECK, skill_checks.CHECK):
            yield Finding(
                check, "mesh", "warning", "not checked, because a replica is damaged",
                "this check lists tasks, which a leader with damaged rows cannot do",
                "repair the replica, then run `mesh doctor` again",
            )  # fmt: skip
    elif answering:
        yield from peer_checks.dead_letters(folder, answering)
        yield from workflow_checks.look(sockets)
        yield from skill_checks.look(sockets, rows, answering)
        yield from reaction_checks.look(sockets, rows)
        yield from checkout_checks.look(sockets)
        yield from agent_checks.look(sockets)
    if answering:
        yield from vote_checks.look(folder, sockets, answering[0].status)
    yield from target_checks.look(path)


def _size_of(peers: list[Any]) -> int:
    """Return how many members the mesh has, as far as anybody here knows."""
    return max([len(peers), *(len(peer.status.get("members", ())) + 1 for peer in peers)])


def told(finding: "Finding", columns: int) -> list[str]:
    """Format a finding as lines that fit the terminal."""
    width = max(40, columns)
    first = f"{MARKS[finding.level]:{MARK_WIDTH}}  {finding.check}: {finding.subject}: "
    lines = textwrap.wrap(
        first + finding.found, width, subsequent_indent=INDENT, break_on_hyphens=False
    )
    for word, text in (("why", finding.why), ("try", finding.remedy)):
        if text:
            lines += textwrap.wrap(
                f"{word}  {text}",
                width,
                initial_indent=INDENT,
                subsequent_indent=f"{INDENT}     ",
                break_on_hyphens=False,
            )
    return lines


def summed(counts: dict[str, int]) -> str:
    """Return the report's last line, which sums up the findings."""
    problems, warnings = counts["problem"], counts["warning"]
    if not problems and not warnings:
        return f"all {counts['ok']} checks passed"
    return (
        f"{problems} problem{'s'[: problems != 1]}, {warnings} warning{'s'[: warnings != 1]}, "
        f"{counts['ok']} ok"
    )


def _coloured(level: str, line: str) -> str:
    colour = COLOURS.get(level, "") if sys.stdout.isatty() else ""
    if not colour or not line.startswith(MARKS[level]):
        return line
    return f"{colour}{line[:MARK_WIDTH]}\x1b[0m{line[MARK_WIDTH:]}"
