"""The record of a run: all that the checker may know.

`history.jsonl` has what clients were told and what was done to the hosts. `ledger.jsonl` has what
handlers did. Both lie outside the hosts' disks, so no fault touches them. All times are seconds
since 1970, on the one clock that the hosts share.
"""

import os
from collections import defaultdict
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, Literal

import msgspec

HISTORY = "history.jsonl"
LEDGER = "ledger.jsonl"
ENDED = ("done", "failed", "dead", "cancelled", "expired")
SCHEDULE = "schedule"
"""The operation that the runs of the schedule belong to."""


class Operation(msgspec.Struct, tag=True, omit_defaults=True):
    """One task, or a few events or writes, as the workload means them.

    Attributes:
        name: its kind and a number; also its idempotency key, if it has one.
        awaited: its client holds the input and waits, so the mesh need not store it.
        delay: seconds before which it must not start.
        account: the run or principal that it charges, which may spend `budget` tokens.
        counter: the key of the actor that it adds to or reads.
    """

    name: str
    kind: str
    time: float
    keyed: bool = True
    awaited: bool = False
    delay: float = 0.0
    account: str = ""
    budget: int = 0
    counter: str = ""


class Request(msgspec.Struct, tag=True, omit_defaults=True):
    """What a client asked a peer, and what it was told.

    A request that changes something is written before it is sent, and again under the same number
    with its reply. So one that never returns is on record, with an unknown outcome.

    Attributes:
        value: the input, message, answer or event that was sent, or the name of a write.
        outcome: "refused" is the promise that nothing happened.
        error: the kind of the error, of the request or of a task that ended badly.
        copies: on how many disks the task was said to be, or 0.
        result: for a write, the name of the put that its client had just read at the same peer.
    """

    number: int
    operation: str
    action: Literal["submit", "read", "await", "send", "answer", "publish", "write"]
    host: str
    time: float
    replied: float = 0.0
    value: str = ""
    outcome: Literal["ok", "refused", "unknown"] = "unknown"
    error: str = ""
    message: str = ""
    task: str = ""
    copies: int = 0
    state: str = ""
    result: Any = None


class Event(msgspec.Struct, tag=True, omit_defaults=True):
    """Something that was done to hosts, or that the operator saw."""

    what: str
    time: float
    hosts: list[str] = []
    detail: str = ""
    operation: str = ""


class Schedule(msgspec.Struct, tag=True):
    """An acknowledged schedule, which must fire at `first`, and from then on until `until`."""

    first: int
    every: int
    until: float

    @property
    def times(self) -> range:
        return range(self.first, int(self.until), self.every)


class Board(msgspec.Struct, tag=True):
    """What the keys that have reactions read as, when all peers agreed after the last write."""

    states: dict[str, str | float]


class Execution(msgspec.Struct, omit_defaults=True):
    """One execution of a handler's body or of a step.

    Attributes:
        what: "effect" is a step that is marked as not repeatable.
            "once" is any work in a plan without failures, with the `number` of its step.
        nonce: drawn by this execution and returned by it.
        value: the input that tells rival submissions of one key apart.
        seen: the values of the steps before it, as its attempt was given them.
        due: the time for which a schedule fired it.
        number: the count that it has set or read, or the offset of its event.
        length: that of the list to which each addition to a counter appends.
        state: what its reaction was given for its key, or has read there.
    """

    operation: str
    what: Literal[
        "work", "step", "effect", "pay", "limited", "count", "published", "delivered", "handled",
        "enter", "leave", "bid", "advise", "start", "read", "end", "once",
    ]  # fmt: skip
    time: float
    nonce: str
    task: str
    attempt: int = 1
    host: str = ""
    value: str = ""
    seen: list[str] = []
    tokens: int = 0
    due: float = 0.0
    number: int = 0
    length: int = 0
    subscription: str = ""
    key: str = ""
    reaction: str = ""
    state: str | float | None = None


Record = Operation | Request | Event | Schedule | Board


class Recorder:
    """Appends to a run's history. Threads may share one."""

    def __init__(self, folder: Path) -> None:
        self._descriptor = os.open(folder / HISTORY, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o644)

    def write(self, record: Record) -> None:
        os.write(self._descriptor, msgspec.json.encode(record) + b"\n")


class History:
    """A run's records, with requests and executions by the name of their operation."""

    def __init__(self, records: Iterable[Record | Execution]) -> None:
        self.operations: dict[str, Operation] = {}
        self.requests: dict[str, list[Request]] = defaultdict(list)
        self.executions: dict[str, list[Execution]] = defaultdict(list)
        self.events: list[Event] = []
        self.schedule: Schedule | None = None
        self.board: dict[str, str | float] | None = None
        latest: dict[int, Request] = {}
        for record in records:
            match record:
                case Operation():
                    self.operations[record.name] = record
                case Request():
                    latest[record.number] = record
                case Execution():
                    self.executions[record.operation].append(record)
                case Event():
                    self.events.append(record)
                case Schedule():
                    self.schedule = record
                case Board():
                    self.board = record.states
        for request in sorted(latest.values(), key=lambda request: request.time):
            self.requests[request.operation].append(request)

    @classmethod
    def load(cls, folder: Path) -> "History":
        return cls([*_read(folder / HISTORY, Record), *read_ledger(folder)])

    def happened(self, *whats: str) -> list[Event]:
        return [event for event in self.events if event.what in whats]

    @property
    def is_complete(self) -> bool:
        """Whether the run got to its end, so that what is still open had its time."""
        return bool(self.happened("finished"))


def read_ledger(folder: Path) -> list[Execution]:
    return list(_read(folder / LEDGER, Execution)) if (folder / LEDGER).exists() else []


def _read(path: Path, kind: Any) -> Iterator[Any]:
    """The records of a file, without a last line that is still being written."""
    *lines, _ = path.read_bytes().split(b"\n")
    return map(msgspec.json.Decoder(kind).decode, lines)
