"""The warnings of `mesh doctor` about tasks that lack a host or a slot."""

from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

from mesh.cli.doctor.capacity import short_of_slots
from mesh.cli.doctor.finding import Finding
from mesh.cli.doctor.peers import Seen
from mesh.local.errors import counted
from mesh.local.notices import stranded
from mesh.local.requests.partition_status import Row, named
from protocols.tasks.skill_specs import version_order

CHECK = stranded.CHECK
ASK_S = 5.0
"""Longer than a peer waits for a partition that does not answer."""


def look(
    sockets: Sequence[Path], partitions: list[Row] | None, peers: Sequence[Seen] = ()
) -> Iterator[Finding]:
    """Ask the first of these peers about the whole mesh, unless a partition has no leader."""
    from mesh.local.ipc.one_shot_request import NoAnswer, QuestionRefused

    # The check `partitions` reports such an outage, and every request would wait for its timeout.
    if not sockets or not partitions or not all(row["leader"] for row in partitions):
        return
    try:
        yield from _findings(sockets[0], peers)
    except (NoAnswer, QuestionRefused) as error:
        yield _unchecked(str(error))


def _findings(socket: Path, peers: Sequence[Seen]) -> Iterator[Finding]:
    from mesh.local.ipc.one_shot_request import ask

    def ask_peer(verb: str, arguments: Any) -> Any:
        return ask(socket, verb, arguments, ASK_S)

    queues = stranded.Queues(ask_peer)
    yield from short_of_slots(peers, queues.rows)
    found = queues.without_host(_is_newest)
    if not queues.missing:
        found += queues.suspended_without_host()
    yield from found
    yield from queues.blocked_for_good()
    if queues.missing:
        yield _unchecked(f"{named(queues.missing)} did not answer")
    elif not found:
        but = f", but the versions of {counted(queues.unchecked, 'skill')} were not checked"
        text = "every skill with queued tasks or suspended runs has a host or may wait for workers"
        yield Finding(CHECK, "mesh", "ok", text + (but if queues.unchecked else ""))


def _is_newest(version: str, hosted: list[str]) -> bool:
    return version_order(version) > max(map(version_order, hosted))


def _unchecked(reason: str) -> Finding:
    return Finding(
        CHECK, "mesh", "warning", f"not fully checked: {reason}",
        "tasks may be waiting for a skill that has no host",
        "run `mesh doctor` again, or compare `mesh backlog` with the skills in `mesh peers`",
    )  # fmt: skip
