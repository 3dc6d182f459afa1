"""Logs what a peer does as JSON lines, with one event for each batch of tasks.

The schema is documented in `docs/reference/events.md`. Events carry ids, sizes and counts, never
payloads. The core's events are buffered with their times, and written together a few milliseconds
later, when the client already has its answer. A kill loses at most that buffer.

Only a few protocol violations per peer are logged in each time window. A dishonest peer can
misbehave thousands of times a second, and would otherwise fill the journal's disk.
"""

import os
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import msgspec
import trio

from mesh.core.outward import Accuse
from mesh.local.values.json_values import json_bytes
from protocols.backups import BackupReceived
from protocols.blackboard.events import BoardWritten
from protocols.blobs.events import (
    BlobCollected,
    BlobDamaged,
    BlobFetched,
    BlobKept,
    BlobNotFetched,
)
from protocols.blobs.messages import CopiesCounted, CopyMessageReceived
from protocols.chains.messages import ChainReported
from protocols.credentials import decode_chain
from protocols.event_search import EventSearchReceived
from protocols.gossip.events import CredentialOffered
from protocols.identity import PEER_ID_BYTES, text_id
from protocols.machine import SECOND_NS, Instant
from protocols.partitions.events import (
    Committed,
    LeaderReported,
    ReplicasCompared,
    ReplicasSurveyed,
    RouteChanged,
)
from protocols.partitions.routes import peer_of
from protocols.partitions.storage.checksum import DAMAGED
from protocols.reloads import ReloadReceived, SettingsReceived
from protocols.signals import CredentialRenewed, SlotsWon, VectorAwaited
from protocols.tasks.events import (
    AttemptsFailed,
    AttemptsRan,
    AttemptsStarted,
    CancelAnswered,
    ChildrenAccepted,
    ChildrenSettled,
    EndsRead,
    GivenAnswered,
    LeaderAnswered,
    PartsRead,
    QuestionsListed,
    RegisterSwapped,
    RosterReceived,
    RunAnswered,
    Settled,
    StepAnswered,
    StepsRecalled,
    TaskLookedUp,
    TaskProgressed,
    TasksAccepted,
    TasksAttached,
    TasksListed,
    TasksSettled,
    TasksTimed,
    WorkAnnounced,
)
from protocols.voting.events import BallotDecided, PutInOrderDone

TOLD_PER_WINDOW = 8
WINDOW_NS = 10 * SECOND_NS
ACCUSED_LIMIT = 4096
"""Peers that are counted; the one first accused makes room."""
OFFENCE_LIMIT = 512
"""Characters of an offence: it may quote what the peer sent."""
ROTATE_BYTES = 32 * 1024 * 1024
"""Size at which ``events.jsonl`` becomes ``events.1.jsonl``, replacing the one before."""
DELAY_S = 0.02
"""How long what was noted may wait to be written."""
NOTED_LIMIT = 1024
"""Noted events that are written at once."""
TASKS_NAMED_LIMIT = 256
"""Tasks in one event; a longer batch is told in several, see `pieces`."""

ANSWERS = frozenset(
    {
        CancelAnswered, ChildrenAccepted, ChildrenSettled, GivenAnswered, PutInOrderDone,
        VectorAwaited, BoardWritten,
        QuestionsListed, StepAnswered, StepsRecalled, TaskLookedUp, TasksAttached, TasksListed,
        PartsRead, RegisterSwapped, RunAnswered, Committed, LeaderReported, ReplicasSurveyed,
        EndsRead, LeaderAnswered, ReloadReceived, RosterReceived, BackupReceived,
        CopiesCounted, EventSearchReceived, SettingsReceived,
        CopyMessageReceived, ChainReported, CredentialOffered, WorkAnnounced,
    }
)  # fmt: skip
"""What only answers one client or handler: whoever looks shall not fill the log with it."""

Event = dict[str, Any]
_SCALARS = frozenset((str, int, bool))


def public(event: msgspec.Struct) -> Event:
    """Convert an event of the core to the dict that is logged, with payloads replaced by sizes.

    Ids become text.
    """
    tag = event.__struct_config__.tag
    assert isinstance(tag, str), f"{type(event).__name__} has no tag"
    shape = _SHAPES.get(type(event))
    fields = shape(event) if shape is not None else _plain(event)
    return {"event": tag, **fields}


def _plain(value: Any) -> Any:
    if type(value) in _SCALARS:
        return value
    if isinstance(value, msgspec.Struct):
        return {name: _plain(getattr(value, name)) for name in value.__struct_fields__}
    if isinstance(value, bytes):
        return _shown(value)
    if isinstance(value, msgspec.Raw):
        return {"bytes": memoryview(value).nbytes}
    if isinstance(value, tuple | list):
        return [_plain(item) for item in value]
    if isinstance(value, dict):
        return {str(key): _plain(item) for key, item in value.items()}
    return value


def _shown(value: bytes) -> str:
    return text_id(value) if len(value) == PEER_ID_BYTES else value.hex()


def _accepted(event: TasksAccepted) -> Event:
    tasks = list(event.tasks[:TASKS_NAMED_LIMIT])
    row: Event = {"skill": event.skill, "trace": event.trace}
    if event.parent:
        row["parent"] = event.parent
    if event.span:
        row["span"] = event.span
    if not event.sampled:
        row["sampled"] = False
    if event.tracestate:
        row["tracestate"] = event.tracestate
    if event.submitted_by:
        row["submitted_by"] = event.submitted_by
    if event.copies > 1:
        row["copies"] = event.copies
    return {**row, "count": len(event.tasks), "tasks": tasks}


def _won(event: SlotsWon) -> Event:
    """Leave out the bids, which ``auction.lot-cleared`` lists."""
    return {it: _plain(getattr(event, it)) for it in event.__struct_fields__ if it != "result"}


def _started(event: AttemptsStarted) -> Event:
    named = event.attempts[:TASKS_NAMED_LIMIT]
    return {
        "peer": text_id(event.peer),
        "lot": event.lot,
        "skill": event.skill,
        "count": len(event.attempts),
        "tasks": [key.task for key in named],
        "attempts": [key.attempt for key in named],
    }


def _ran(event: AttemptsRan) -> Event:
    named = event.attempts[:TASKS_NAMED_LIMIT]
    traces = [ran.trace for ran in named]
    row: Event = {
        "peer": text_id(event.peer),
        "skill": event.skill,
        "trace": traces[0] if traces.count(traces[0]) == len(traces) else "",
        "count": len(event.attempts),
        "tasks": [ran.task for ran in named],
        "attempts": [ran.attempt for ran in named],
        "statuses": [ran.status for ran in named],
        "waited_us": [ran.waited_us for ran in named],
        "held_us": [ran.held_us for ran in named],
        "elapsed_us": [ran.elapsed_us for ran in named],
    }
    if not row["trace"]:
        row["traces"] = traces
    if event.tracestate:
        row["tracestate"] = event.tracestate
    return row


def _failed(event: AttemptsFailed) -> Event:
    names = ("task", "attempt", "status", "message", "retried")
    rows = [dict(zip(names, row, strict=True)) for row in event.attempts[:TASKS_NAMED_LIMIT]]
    peer = text_id(event.peer) if event.peer else ""
    return {"peer": peer, "count": len(event.attempts), "attempts": rows}


def _settled(event: TasksSettled) -> Event:
    states: dict[str, int] = {}
    for settled in event.settled:
        states[settled.state] = states.get(settled.state, 0) + 1
    rows = [_settled_row(settled) for settled in event.settled[:TASKS_NAMED_LIMIT]]
    return {"count": len(event.settled), "states": states, "tasks": rows}


def _settled_row(settled: Settled) -> Event:
    row: Event = {"task": settled.task, "state": settled.state, "attempts": settled.attempts}
    if settled.error_kind:
        row["error"] = settled.error_kind
    row["bytes"] = memoryview(settled.value).nbytes
    row["elapsed_us"] = settled.elapsed_us
    return row


def _progressed(event: TaskProgressed) -> Event:
    return {
        "task": event.task,
        "attempt": event.attempt,
        "fraction": event.fraction / 1_000_000,
        "text": event.text,
    }


def _renewed(event: CredentialRenewed) -> Event:
    _, issuer, peer = decode_chain(event.credential)
    told = {"serial": peer.serial, "ends": peer.not_after_s, "by": text_id(issuer.subject)}
    return {"peer": text_id(event.peer), **told}


def _decided(event: BallotDecided) -> Event:
    shown: Event = _plain(event)
    return shown | {"certificate": {"bytes": len(event.certificate)}}


def _blob(event: Any) -> Event:
    """Converts a blob's event, with the name as people type it and no request number."""
    shown: Event = _plain(event)
    shown.pop("number", None)
    return shown | {"blob": event.blob.hex()}


def _route(event: RouteChanged) -> Event:
    route = event.route
    return {
        "partition": route.partition,
        "generation": route.generation.number,
        "term": route.term,
        "leader": text_id(peer_of(route.leader)),
        "voters": [text_id(peer_of(replica)) for replica in route.voters],
        "learners": [text_id(peer_of(replica)) for replica in route.learners],
    }


def _compared(event: ReplicasCompared) -> Event:
    given = {text_id(peer_of(replica)): digest for replica, digest in event.checksums}
    return {
        "partition": event.partition,
        "index": event.index,
        "checksums": {peer: digest.hex() for peer, digest in given.items() if digest != DAMAGED},
        "damaged": [peer for peer, digest in given.items() if digest == DAMAGED],
    }


_SHAPES: dict[type[msgspec.Struct], Callable[[Any], Event]] = {
    BallotDecided: _decided,
    **dict.fromkeys((BlobCollected, BlobDamaged, BlobFetched, BlobKept, BlobNotFetched), _blob),
    TasksAccepted: _accepted,
    AttemptsStarted: _started,
    SlotsWon: _won,
    AttemptsRan: _ran,
    AttemptsFailed: _failed,
    TasksSettled: _settled,
    TaskProgressed: _progressed,
    CredentialRenewed: _renewed,
    RouteChanged: _route,
    ReplicasCompared: _compared,
}


_BATCHES: dict[type[msgspec.Struct], str] = {
    TasksAccepted: "tasks",
    AttemptsStarted: "attempts",
    AttemptsRan: "attempts",
    AttemptsFailed: "attempts",
    TasksSettled: "settled",
    TasksTimed: "tasks",
}
"""The field of an event that names many tasks."""


def pieces(event: msgspec.Struct) -> Sequence[msgspec.Struct]:
    """Splits an event of many tasks into events of at most `TASKS_NAMED_LIMIT` each."""
    field = _BATCHES.get(type(event))
    many = getattr(event, field) if field else ()
    if field is None or len(many) <= TASKS_NAMED_LIMIT:
        return (event,)
    starts = range(0, len(many), TASKS_NAMED_LIMIT)
    return [
        msgspec.structs.replace(event, **{field: many[start : start + TASKS_NAMED_LIMIT]})
        for start in starts
    ]


class EventLog:
    """Appends events to a peer's ``events.jsonl``, which is bounded."""

    def __init__(
        self, path: Path, peer: str, wall_ns: Callable[[], int], rotate_bytes: int = 0
    ) -> None:
        """`peer` is the peer's name. A `rotate_bytes` of 0 stands for `ROTATE_BYTES`."""
        self._rotate_bytes = rotate_bytes or ROTATE_BYTES
        self._path = path
        self._peer = peer
        self._wall_ns = wall_ns
        self._file = self._open()
        self._size = path.stat().st_size
        self._lost = 0
        self._torn = False
        self._noted: list[tuple[int, msgspec.Struct]] = []
        self._has_noted = trio.Event()
        self._grown = trio.Event()
        self.appended = 0
        """How often something was appended; see `grown`."""

    async def grown(self) -> None:
        """Wait until the next write to the log's file."""
        await self._grown.wait()

    def note(self, event: msgspec.Struct) -> None:
        """Buffer an event of the core with the current time, unless it only answers a request."""
        if type(event) in ANSWERS:
            return
        if not self._noted:
            self._has_noted.set()
        self._noted.append((self._wall_ns(), event))
        if len(self._noted) >= NOTED_LIMIT:
            self.write_noted()

    async def run(self) -> None:
        """Write buffered events after a short delay, until cancelled."""
        while True:
            await self._has_noted.wait()
            await trio.sleep(DELAY_S)
            self._has_noted = trio.Event()
            self.write_noted()

    def write_noted(self) -> None:
        """Write the buffered events to the file now."""
        noted, self._noted = self._noted, []
        if noted:
            lines = [
                self._line(public(piece), wall_ns)
                for wall_ns, event in noted
                for piece in pieces(event)
            ]
            self._append(lines)

    def write(self, event: Event) -> None:
        """Write one event to the file now, after any buffered ones."""
        self.write_noted()
        self._append([self._line(event, self._wall_ns())])

    def _append(self, lines: Sequence[bytes]) -> None:
        """Appends lines in one write.

        Where the disk refuses, they are lost and the peer goes on: what must not
        be lost is in the journal. The next event that is taken follows a
        ``log.lost`` with how many were not.
        """
        data = b"".join(lines)
        if self._lost:
            lost = self._line({"event": "log.lost", "count": self._lost}, self._wall_ns())
            data = (b"\n" if self._torn else b"") + lost + data
        try:
            if self._size + len(data) > self._rotate_bytes:
                self._rotate()
            written = os.write(self._file, data)
        except OSError:
            self._lost += len(lines)
            return
        self._size += written
        self.appended += 1
        if self._grown.statistics().tasks_waiting:
            self._grown.set()
            self._grown = trio.Event()
        if written == len(data):
            self._lost, self._torn = 0, False
        else:
            # How many of them were whole is not worth counting.
            self._lost, self._torn = self._lost + len(lines), True

    def close(self) -> None:
        """Write the buffered events, and close the file."""
        self.write_noted()
        os.close(self._file)

    def _line(self, event: Event, wall_ns: int) -> bytes:
        line = {"time": round(wall_ns / SECOND_NS, 6), "peer": self._peer, **event}
        return json_bytes(line) + b"\n"

    def _rotate(self) -> None:
        self._path.replace(self._path.with_suffix(".1.jsonl"))
        full, self._file, self._size = self._file, self._open(), 0
        os.close(full)

    def _open(self) -> int:
        return os.open(self._path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)


class Accusations:
    """Turns reports of protocol violations into log events, at a limited rate for each peer."""

    def __init__(self, monotonic_ns: Callable[[], Instant]) -> None:
        self._monotonic_ns = monotonic_ns
        self._accused: dict[bytes, tuple[Instant, int]] = {}

    def event(self, accusation: Accuse) -> dict[str, Any] | None:
        """Return the event for an accusation, or None if its peer's rate limit is reached.

        The event's field `unsaid`, if present, counts the accusations that were skipped before it.
        """
        now = self._monotonic_ns()
        begun, count = self._accused.get(accusation.peer, (now, 0))
        unsaid = 0
        if now - begun >= WINDOW_NS:
            unsaid = max(0, count - TOLD_PER_WINDOW)
            begun, count = now, 0
        if accusation.peer not in self._accused and len(self._accused) >= ACCUSED_LIMIT:
            del self._accused[next(iter(self._accused))]
        self._accused[accusation.peer] = (begun, count + 1)
        if count >= TOLD_PER_WINDOW:
            return None
        event: dict[str, Any] = {
            "event": "core.blamed",
            "accused": text_id(accusation.peer),
            "offence": accusation.offence[:OFFENCE_LIMIT],
        }
        return {**event, "unsaid": unsaid} if unsaid else event
