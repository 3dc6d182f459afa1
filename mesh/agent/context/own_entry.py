"""The version of its own entry that a reaction's run has seen last, which it may replace."""

from collections.abc import Callable
from contextvars import ContextVar
from functools import partial
from typing import Any, NamedTuple

import msgspec
from msgspec.structs import replace

from mesh.agent.context.hidden_fields import HiddenFields, ReadInput, is_given, with_undeclared
from mesh.definitions.limits import CAUSE_BYTES
from mesh.definitions.topic_format import SeenEntry, TopicEvent
from mesh.local.messages import LocalJob
from mesh.local.requests.board_requests import BoardAsked, Entry, Unstated, full_prefix, source_of
from mesh.local.requests.chains import POST
from mesh.local.verbs import BOARD_WRITES

REMOVALS = (["delete"], ["unset"])
"""The last actions of a request after which the entry may be absent."""
SCALARS = (str, int, float, bool, bytes, type(None))
READS = ("board.get", "board.scan", "board.changes")


class Reader(NamedTuple):
    """A reaction's task or one below it, and how its handler reads it."""

    task: str
    read_input: ReadInput


READER: ContextVar[Reader | None] = ContextVar("mesh_reader", default=None)
"""That of the task that runs here."""


def source_for(event: TopicEvent) -> bytes:
    """Return the name under which a reaction's tasks for one key number their writes."""
    return source_of("reaction", event.subscription, str(event.offset), event.key)


def _reading(job: LocalJob) -> ReadInput | None:
    reader = READER.get()
    return reader.read_input if reader is not None and reader.task == job.task else None


class OwnEntry:
    """Follows a task's requests. Their answers are recorded, so a replay arrives at the same."""

    def __init__(
        self,
        seen: SeenEntry,
        hidden: HiddenFields | None = None,
        is_argument: Callable[[type], bool] | None = None,
        may_lag: bool = False,
    ) -> None:
        """A child also gets a test of its arguments' classes, and whether its peer is stale."""
        self._hidden = hidden
        self._is_argument = is_argument
        self._may_lag = may_lag
        self.key = seen.key
        self._seen = seen
        self._increments: dict[int, dict[str, Any]] = {}
        """The edits by their identity, because a step's answer is noted again once it is stored."""

    @property
    def subtracted(self) -> int:
        """How much the task has taken from its counter, less what it has added."""
        return max(0, -sum(int(edit["value"]) for edit in self._increments.values()))

    @classmethod
    def of(cls, job: LocalJob) -> "OwnEntry | None":
        """Return None unless the job is a reaction's, or that of a task below it."""
        if (event := job.event) is None:
            if (seen := SeenEntry.read(job.own_entry)) is None:
                return None
            read = _reading(job)
            is_argument = read and partial(is_given, inputs=job.input, read_input=read)
            return cls(seen, None, is_argument, job.is_board_stale)
        if (change := event.change) is None or change.basis is None:
            return None
        # A fork has the event of another task, and must not number its writes like that one.
        source = source_for(event) if event.id == job.task else b""
        clock, rests = change.basis.clock, change.basis.rests
        seen = SeenEntry(change.key, change.version, clock, rests, source, change.turn)
        read = _reading(job)
        return cls(seen, read and HiddenFields(job.input, read))

    def for_child(self) -> bytes:
        """Return what a child that is called now may replace."""
        encoded = msgspec.msgpack.encode(self._seen)
        return encoded if len(encoded) <= CAUSE_BYTES else self._seen.without_clock()

    def type_written(self, asked: BoardAsked) -> type | None:
        """Return the type as which a view or a child puts the entry, which may hide fields."""
        if (unstated := asked.unstated.get(self.key)) is None or "delete" in self.actions_in(asked):
            return None
        record, is_argument = unstated.record, self._is_argument
        if record in (None, *SCALARS) or not (is_argument and is_argument(record)):
            record = None
        return unstated.schema or record

    def arguments_for(self, asked: BoardAsked, present: Entry | None) -> dict[str, Any]:
        """Return what the peer has to know in addition to a request.

        `present` is the entry as the peer has it now, if there is a `type_written`. The put yields
        unless that is the version which the run has seen, or one that it has written.
        """
        if asked.verb in READS:
            return {"version_of": self.key}
        if asked.verb == "board.author" and self._is_own(asked.arguments["key"]):
            return {"seen": self._seen.version}
        if not (actions := self.actions_in(asked)):
            return {}
        seen = self._seen
        replaces = {name: getattr(seen, name) for name in ("key", "version", "clock", "rests")}
        more: dict[str, Any] = {"replaces": replaces}
        if self._may_lag:
            replaces["may_lag"] = True
        if asked.verb == POST:  # Even an equal value starts its chain.
            replaces["rests"] = False
        elif seen.source and ("put" in actions or "delete" in actions):  # No other has a turn.
            more["turn"] = (seen.source, seen.turn, False)
        if "put" in actions:
            unstated = asked.unstated.get(self.key, Unstated())
            replaces["keeps_embedding"] = unstated.embedding
            if "delete" not in actions:
                more["edits"] = [self._whole(it, asked, present) for it in asked.arguments["edits"]]
        return more

    def _whole(
        self, edit: dict[str, Any], asked: BoardAsked, present: Entry | None
    ) -> dict[str, Any]:
        """Return an edit with the fields that the handler could not see."""
        if edit["action"] != "put" or not self._is_own(edit["key"]):
            return edit
        unstated, value = asked.unstated.get(self.key, Unstated()), None
        if present is not None and (kind := unstated.schema or unstated.record):
            value = with_undeclared(edit["value"], present, kind, kind is unstated.schema)
        if value is None and self._hidden is not None:
            value = self._hidden.added_to(edit["value"], unstated.record, asked.on_warning)
        return edit if value is None else edit | {"value": value}

    def actions_in(self, asked: BoardAsked) -> list[str]:
        """Return what a request does to the entry. An update has read it, and is no write-back."""
        is_write = asked.verb in BOARD_WRITES and "update" not in asked.arguments
        edits = asked.arguments["edits"] if is_write else ()
        return [edit["action"] for edit in edits if self._is_own(edit["key"])]

    def note(self, asked: BoardAsked, answer: Any) -> None:
        """Note what an answer shows of the entry. The peer recognises the run's other writes."""
        if asked.verb == "board.get":
            self._note_read(asked.arguments["key"], answer)
        elif asked.verb == "board.scan" and self._is_own(asked.arguments["prefix"]):
            # A wider listing, such as one for a total, is no sign that the handler saw an edit.
            for entry in answer["entries"]:
                self._note_read(entry["key"], entry)
        elif asked.verb == "board.changes":
            for change in answer["changes"]:
                self._note_read(change["key"], change["entry"])
        elif (actions := self.actions_in(asked)) and answer.get("replicated", True) is not None:
            for edit in asked.arguments["edits"] if "increment" in actions else ():
                if edit["action"] == "increment" and self._is_own(edit["key"]):
                    self._increments[id(edit)] = edit
            if "delete" in actions:
                self._hidden = None
            if actions[-1:] in REMOVALS:
                self._note_read(self.key, None)  # Its tombstone may be collected meanwhile.

    def _note_read(self, key: object, entry: dict[str, Any] | None) -> None:
        if entry is None:
            if self._is_own(key):
                self._seen = replace(self._seen, version="")
        elif "version" in entry:
            version, clock = entry["version"]
            self._seen = replace(self._seen, version=version, clock=clock)
            if self._hidden is not None:
                self._hidden.note_read(entry["value"])

    def _is_own(self, key: object) -> bool:
        return isinstance(key, str) and full_prefix(key) == self.key
