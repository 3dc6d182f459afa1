"""What a client knows, without I/O: submissions, their answers, and what to send again.

Every task has an idempotency key: the caller's, or one that the client draws. After the
connection broke, or the home peer changed, all that has not ended is submitted again under the same
keys, so a task that was accepted before is the same task. Ends that arrive twice are ignored. What
nobody waits for any more is given up, and is never submitted again.

A drawn key ends with a hint of the home peer, which chooses the task's partition. The rules:

- While no peer can have accepted a task, its key is drawn anew each time that it is sent. From
  then on the key never changes.
- If such a task is refused as ``Unavailable``, it is sent again with the hint of a partition that
  the peer reaches, or else to the peer's local store. A task that a local store may have is never
  submitted to another peer: there the client only asks for its outcome.
- A task that may have been accepted never ends with a plain refusal, but as ``OutcomeUnknown``.

A deep queue must cost the client and its peer nothing. So the tasks of `submit_many`, and those of
`submit` beyond `FOLLOWED_LIMIT` unfinished ones, are *detached*: once such a task is accepted, only
its handle knows of it. When somebody waits for it, the client attaches to it by its id, together
with the tasks that were accepted around the same time and still have handles.
"""

import heapq
import itertools
import math
import time
import weakref
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from hashlib import blake2b
from typing import Any, NoReturn, Protocol

import msgspec

from mesh.client.outcome import PresumedExpired
from mesh.definitions.limits import DRAWN_MARK, NUMBER_MARK, SOURCE_BYTES
from mesh.local import mesh_warnings
from mesh.local.errors import RateLimited, Refused, Unauthorized, refusal_of, with_unknown_outcome
from mesh.local.ipc.codec import ProtocolError, encode_value, pack, withdrawal
from mesh.local.ipc.value_encoding import decode_answer, encode_inputs
from mesh.local.messages import (
    NIL,
    Accepted,
    Answer,
    Ask,
    Attach,
    Attached,
    Cancel,
    LocalMessage,
    Ping,
    Pong,
    Settled,
    SettledTask,
    Submit,
)
from mesh.local.messages import Refused as RefusedMessage
from mesh.local.options import Options, SkillLike, milliseconds, reader_of, remaining_ms, script_of
from mesh.local.verbs import WRITING

_decode_end = msgspec.msgpack.Decoder(SettledTask).decode
CHUNK = 256
"""Tasks in one submission."""
CHUNK_BYTES = 1024 * 1024
"""Bytes of inputs in one submission, above which another one begins."""
FOLLOWED_LIMIT = 1024
"""Unfinished tasks of one client, above which `submit` detaches further ones."""
ATTACHES_LIMIT = 8
"""`Attach` requests that wait for an answer. Further tasks queue up, and so share a request."""
BATCH_HINTS_LIMIT = 16
"""Hints for further batches that are kept; the oldest makes room."""
FORGOTTEN = (
    "task {} was accepted, but no peer knows it any more: its retention may have ended, or it was "
    "lost with the only disk that had it"
)
UNKNOWN = (
    "the connection broke before the answer came, so the request may or may not have taken "
    "effect; check the current state before you repeat it"
)
MAYBE_ACCEPTED = "the outcome is unknown, because the task may have been accepted"
DRAINING = "Draining"
"""Why a peer that is being replaced refuses tasks: another one takes them."""
DRAINING_RETRY_S = 0.5
"""The pause before a task that every peer has refused as `DRAINING` is submitted again."""
BUSY = "Busy"
"""Why a peer has no room for now; it says when to ask again."""
UNCONFIRMED = "Unconfirmed"
"""Why a peer does not say whether it accepted tasks: their partition may have them."""
UNAVAILABLE = "Unavailable"
"""Why a peer refuses tasks whose partition has no leader that it reaches; nothing happened."""
OUTCOME_UNKNOWN = "OutcomeUnknown"
"""What a caller is told when a request has failed that may have had its effect."""
KEY_CONFLICT = "KeyConflict"
"""The key belongs to another task, which shows that no earlier try was accepted either."""
REDRAW_S = 0.2
"""The pause before a task that needs a partition is offered to the next one."""
REDRAWS_LIMIT = 2
"""Partitions that a task is refused at as `UNAVAILABLE` before it goes to a local store."""
FULL_REFUSALS = 2
"""After so many in a row, a client that has nothing at its home looks for room elsewhere."""
FULL_S = 1.0
"""How long a home that had no room is spared further tasks, where there is another connection."""
FULL_PATIENCE = 20
"""And so many more where all others are full, too."""
HOMES_LIMIT = 16
"""Peers named as those that may have what is submitted again; the first makes room."""
GRACE_S = 1.0
"""How long after a task's deadline its peer may take to say so, or to answer a last try."""
CONNECTION = 0
"""The request number that means the connection itself."""
MALFORMED = "Malformed"
"""Why a peer hangs up on what it cannot read."""
HUNG_UP_MOST = 3
"""After so many in a row, what was sent is refused, and not sent again."""
CANCEL_REPEATS_LIMIT = 20
"""How often the cancel of an interrupted call is repeated after a refusal as `UNAVAILABLE`."""
CANCEL_RETRY_S = 0.5
"""The pause before such a repeat, unless the peer names one."""
LOST_CANCELS_LIMIT = 1024
"""Cancels that can no longer be delivered, and are kept for a warning; the oldest makes room."""


class Bell(Protocol):
    """Wakes whoever waits for something to change."""

    def set(self) -> object:
        """Signals a change to whoever waits."""


class Submission:
    """What the tasks of one call or map have in common.

    Attributes:
        done: tasks that ended, in the order in which they did, where `collect`.
        read: makes typed values of plain ones, or None.
        bell: where set, is rung once when one more has ended and is in `done`.
        busy: why a peer has not taken them yet; None where none said so.
        busy_since: since when they have been waiting for that reason.
        sent_at: when some of them were last sent, if they have a deadline or a patience.
        is_awaited: whoever submits them awaits their ends: they need no second disk.
        may_detach: their caller gets handles, and may never wait for them.
        is_bulk: they are those of `submit_many`, which stops at the first refusal.
        is_followed: their caller waits for the end, although they need a second disk.
        is_single: it is one call, which is refused instead of waiting for its token's rate.
        needs_partition: they are refused instead of going to a peer's local store.
    """

    __slots__ = (
        "bell",
        "busy",
        "busy_since",
        "collect",
        "deadline",
        "done",
        "is_awaited",
        "is_bulk",
        "is_followed",
        "is_single",
        "may_detach",
        "needs_partition",
        "options",
        "read",
        "script",
        "sent_at",
        "skill",
        "version",
        "version_is_implied",
    )  # fmt: skip

    def __init__(
        self, skill: SkillLike, options: Options, *, collect: bool, awaited: bool, now: float
    ) -> None:
        self.skill, self.version = options.meant(skill)
        self.version_is_implied = options.implies_version(skill)
        self.read, self.script = reader_of(skill), script_of(skill)
        self.options = options
        self.deadline = now + options.deadline if options.deadline else None
        self.collect = collect
        # Others may ask for what has a key of its caller's, and have no input to submit again.
        is_awaited = awaited and not options.key
        self.is_awaited = is_awaited if options.awaited is None else options.awaited
        if options.budget or options.delay or options.at:
            self.is_awaited = False  # submitted anew it would spend, or wait, once more
        self.may_detach = self.is_bulk = self.is_single = self.needs_partition = False
        self.is_followed = False
        self.done: deque[ClientTask] = deque()
        self.bell: Bell | None = None
        self.busy: Refused | None = None
        self.busy_since = self.sent_at = 0.0

    @property
    def latest(self) -> float | None:
        """Until when tasks that no peer has taken are submitted again; None for ever."""
        if self.busy is None or not self.options.patience:
            return self.deadline
        latest = self.busy_since + self.options.patience
        return latest if self.deadline is None else min(latest, self.deadline)


class ClientTask:
    """One task, from the client's side. `outcome` is None until it ended.

    `bell`, where set, is rung once when the task is accepted or ends.
    """

    __slots__ = (
        "__weakref__",
        "bell",
        "copies",
        "id",
        "index",
        "input",
        "is_crowded_out",
        "is_detached",
        "is_elsewhere",
        "is_followed",
        "is_sent",
        "is_shared",
        "is_unwanted",
        "key",
        "local_at",
        "neighbours",
        "number",
        "order",
        "outcome",
        "redraws",
        "size",
        "weight_us",
    )

    def __init__(
        self,
        order: Submission,
        index: int,
        number: int,
        key: str,
        input: msgspec.Raw,
        weight_us: int,
    ) -> None:
        self.order = order
        self.index = index
        self.number = number
        self.key = key
        self.input = input
        self.size = memoryview(input).nbytes
        self.weight_us = weight_us
        self.id = ""
        self.copies = 0
        self.outcome: SettledTask | Refused | None = None
        self.bell: Bell | None = None
        self.is_sent = False
        """Home may have accepted it."""
        self.is_elsewhere = False
        """An earlier submission may have been accepted, so its key must not change any more."""
        self.is_followed = False
        """The client asks for its outcome by id, and does not submit it."""
        self.is_detached = False
        """It was accepted without being followed, and the client has dropped its input."""
        self.neighbours: list[weakref.ref[ClientTask]] | None = None
        """The detached tasks to attach to together with it; None unless it has yet to attach."""
        self.redraws = 0
        """How often its drawn key was refused as `UNAVAILABLE`."""
        self.local_at: str | None = None
        """The peer whose local store it is meant for, if any."""
        self.is_shared = False
        """Its key is the caller's: others may wait for the same task."""
        self.is_crowded_out = False
        """Home is full and cannot be left: another connection may find room for it."""
        self.is_unwanted = False
        """It is to be stopped as soon as its id is known."""


class Question:
    """A request that wants one answer; asked again after a fail-over, where it may be."""

    __slots__ = ("answer", "bell", "is_repeatable", "is_sent", "message", "request", "was_resent")

    def __init__(self, message: Any, is_repeatable: bool = True) -> None:
        self.message = message
        self.is_repeatable = is_repeatable
        self.is_sent = self.was_resent = False
        self.request = 0
        self.answer: Answer | Refused | None = None
        self.bell: Bell | None = None

    def take(self, answer: Answer | Refused) -> None:
        """Takes the answer."""
        self.answer = answer
        ring(self)

    def refuse(self, error: Refused) -> None:
        """Takes a refusal. A temporary one says nothing about an earlier try of a write."""
        is_write = isinstance(self.message, Cancel) or (
            isinstance(self.message, Ask) and self.message.verb in WRITING
        )
        is_temporary = error.retry_after is not None or error.kind in (BUSY, UNAVAILABLE)
        if self.was_resent and is_write and is_temporary:
            text = f"{error.message}; an earlier try, whose connection broke, may have taken effect"
            error = with_unknown_outcome(error, text)
        elif isinstance(self.message, Cancel) and error.kind == UNAVAILABLE:
            text = f"{error.message}; the cancel may have taken effect, and is safe to repeat"
            error = with_unknown_outcome(error, text)
        self.take(error)


class _Stop(Question):
    """The cancel of an interrupted call. No caller is left to repeat it after a refusal."""

    __slots__ = ("repeats",)

    def __init__(self, message: Cancel) -> None:
        super().__init__(message)
        self.repeats = 0


class Awaited:
    """Something that is waited for, and has come where a call of this is true.

    `changing` rings when that may be so; threads, which read what comes, ask each time.
    """

    __slots__ = ("_has_come", "changing")

    def __init__(
        self, changing: Submission | ClientTask | Question, has_come: Callable[[], object]
    ) -> None:
        self.changing = changing
        self._has_come = has_come

    def __call__(self) -> object:
        """Returns whether the awaited answer has come."""
        return self._has_come()


class Relay:
    """A bell that rings another's: so one wait ends with either of two changes."""

    def __init__(self, other: ClientTask) -> None:
        self._other = other

    def set(self) -> None:
        """Passes the signal of a change on to the other bell."""
        ring(self._other)


def ring(changed: Submission | ClientTask | Question) -> None:
    """Wakes whoever waits for it."""
    bell, changed.bell = changed.bell, None
    if bell is not None:
        bell.set()


class ClientCore:
    """The state of one client."""

    def __init__(
        self,
        run: str,
        clock: Callable[[], float] = time.monotonic,
        token: str | None = None,
        wants_types: bool = True,
    ) -> None:
        """Takes a random name for this run, which its idempotency keys begin with, and a clock."""
        self._run = run
        self.clock = clock
        self.peer_expected_at = 0.0
        """See `Homes.expected_at`. The transport sets it."""
        self.token = token
        """The access token that each of its connections presents."""
        self.wants_types = wants_types
        """Whether its connections ask for typed values."""
        self._chunk_limit = CHUNK
        """The most tasks in one message. It shrinks until it fits the rate of the token."""
        self.denial = ""
        """Why the token is no longer valid. Every request is then refused."""
        self.refused_batch: tuple[str, object, set[int]] | None = None
        """The key prefix of the last refused `submit_many`, its iterator, and the lengths that a
        list of its remaining inputs can have."""
        self._requests = itertools.count(1)
        self._numbers = itertools.count()
        self._turns = itertools.count(1)
        self._forgeries = 0
        self._live: dict[int, ClientTask] = {}
        self._by_id: dict[str, list[ClientTask]] = {}
        self._submitted: dict[int, list[ClientTask]] = {}
        self._asked: dict[int, Question] = {}
        self._lost_cancels: deque[str] = deque(maxlen=LOST_CANCELS_LIMIT)
        """Describes the tasks whose cancels are no longer tried, and that may still be running."""
        self._followed: dict[int, ClientTask] = {}
        """Tasks whose outcomes were asked for on this connection, by request."""
        self._neighbours: list[weakref.ref[ClientTask]] = []
        """The tasks that were detached last."""
        self._to_attach: deque[ClientTask] = deque()
        self._attaching: dict[int, list[ClientTask]] = {}
        self.moved_at = -math.inf
        """When data last made progress that an answer may be waiting for."""
        self._batch_hints: deque[str] = deque(maxlen=BATCH_HINTS_LIMIT)
        self._delayed: list[tuple[float, int, list[ClientTask] | Question]] = []
        self._refusals = 0
        """How often in a row the peer had no room."""
        self._hung_up = 0
        """Connections in a row that ended for something that was sent, nobody knows what."""
        self._refused_at = 0.0
        self.unconfirmed_messages: dict[bytes, str] = {}
        """The keys drawn for messages that may have been delivered, by their content."""
        self._peer = ""
        self._hint = self._local_hint = ""
        """What the home peer wants drawn keys to end with; "" where it has not said."""
        self.is_alone = True
        """There is no other connection for what is crowded out."""
        self._outgoing: list[bytes] = []
        self._is_connected = True
        self._homes: list[str] = []
        """The peers that it was connected to, as far as they may have what has not ended."""
        self._was_forked = False
        self._turned_away: tuple[list[ClientTask], Refused] | None = None
        """What a draining home did not take, until all that it took before has ended."""
        self.rejection: Refused | None = None
        """Why another home is to be found: the peer refused the connection itself, drains or is
        full."""

    def another(self, run: str) -> "ClientCore":
        """Returns the core of one more connection of the same client."""
        return ClientCore(run, token=self.token, wants_types=self.wants_types)

    def __getstate__(self) -> NoReturn:
        """Refuses pickling, because clients and their handles stay in their process."""
        raise TypeError(
            "clients and their handles cannot be pickled: pass `handle.id` to the other process, "
            "open a client there, and call `client.handle(id)`"
        )

    @property
    def is_busy(self) -> bool:
        """Whether a task has not ended, or a question has no answer."""
        return bool(self._live or self._asked)

    @property
    def is_connected(self) -> bool:
        """Whether it has a home peer."""
        return self._is_connected

    @property
    def is_asking(self) -> bool:
        """Whether a question has no answer."""
        return bool(self._asked)

    def pending_cancels(self) -> list[str]:
        """Describes the tasks of interrupted calls whose cancels may still be answered.

        That includes those whose cancels cannot be sent until the peer has said their ids.
        """
        # The tables are copied first, because another thread may be changing them.
        asked, submitted = list(self._asked.values()), list(self._submitted.values())
        sent = [_described(each) for each in asked if isinstance(each, _Stop)]
        return sent + [
            _described(each) for chunk in submitted for each in chunk if each.is_unwanted
        ]

    def unconfirmed_cancels(self) -> list[str]:
        """Describes the tasks of the pending cancels, and of those that are no longer tried."""
        return [*self.pending_cancels(), *self._lost_cancels]

    def abandon_cancels(self) -> None:
        """Stops trying to deliver the pending cancels, and forgets the lost ones."""
        self._lost_cancels.clear()
        self._asked = {n: each for n, each in self._asked.items() if not isinstance(each, _Stop)}
        for entry in itertools.chain.from_iterable(self._submitted.values()):
            entry.is_unwanted = False

    # What is wanted.

    def order(
        self, skill: SkillLike, options: Options, *, collect: bool, awaited: bool = False
    ) -> Submission:
        """Returns what the tasks of a call or map have in common, and starts their deadline.

        `awaited`: whoever wants them awaits their ends, unless the options say otherwise.

        Raises:
            TypeError: neither a name nor a decorated function.
            ValueError: two versions are named.
        """
        return Submission(skill, options, collect=collect, awaited=awaited, now=self.clock())

    @property
    def run(self) -> str:
        """What all keys that this client draws begin with, before a slash."""
        return self._run

    def new_key(self) -> str:
        """Returns an unused idempotency key, in a partition that the home peer reaches."""
        return self._drawn(next(self._numbers), self._hint)

    def _drawn(self, number: int, hint: str, is_deep: bool = False) -> str:
        """Return a key. Only those of a deep queue get neighbouring ids, which look alike."""
        if not hint:
            return f"{self._run}/{number}"
        return f"{self._run}{NUMBER_MARK if is_deep else '/'}{number}{DRAWN_MARK}{hint}"

    def entry(self, order: Submission, index: int, input: msgspec.Raw, key: str = "") -> ClientTask:
        """Creates a task that is not yet submitted. Without a `key`, it gets one when sent."""
        number = next(self._numbers)
        weight_us = round(order.options.weight * 1_000_000)
        entry = ClientTask(order, index, number, key, input, weight_us)
        entry.is_shared = bool(key)
        return entry

    def follow(self, order: Submission, task: str) -> ClientTask:
        """Creates an entry for an existing task, for which `submit` asks the outcome."""
        entry = ClientTask(order, 0, next(self._numbers), "", NIL, 0)
        entry.id, entry.is_shared, entry.is_followed = task, True, True
        return entry

    def like(self, entry: ClientTask) -> ClientTask:
        """Creates an entry in this core for the same task as another core's entry."""
        if entry.is_followed or entry.is_detached or entry.local_at is not None:
            return self.follow(entry.order, entry.id)
        # The same key is the same task, for another connection, too.
        same = self.entry(entry.order, 0, entry.input, entry.key)
        same.id, same.is_elsewhere = entry.id, True
        return same

    def mapped(
        self, order: Submission, index: int, inputs: Mapping[str, Any], key: str
    ) -> ClientTask:
        """Creates the task for one of many inputs, refused if that input cannot be sent.

        Raises:
            TypeError: it holds something of a type that cannot travel.
        """
        try:
            return self.entry(order, index, encode_inputs(inputs), key)
        except Refused as refusal:
            entry = self.entry(order, index, NIL, key)
            entry.outcome = refusal
            return entry

    def submit(self, entries: Sequence[ClientTask]) -> None:
        """Submits tasks of one order."""
        live = self._live
        for entry in entries:
            if entry.outcome is None:
                live[entry.number] = entry
            elif entry.order.collect:
                entry.order.done.append(entry)
        self._refuse_denied()
        self._submit_chunks([entry for entry in entries if entry.outcome is None])

    def adopt(self, entry: ClientTask) -> None:
        """Submits a task that another connection's core may have made."""
        if self._live.get(entry.number) is not entry:
            entry.number = next(self._numbers)
            entry.is_crowded_out = False
            self.submit([entry])

    def release(self, entry: ClientTask) -> None:
        """Lets go of a task that is crowded out."""
        if entry.is_crowded_out:
            self._live.pop(entry.number, None)

    @property
    def is_full(self) -> bool:
        """Whether home has had no room a moment ago, and there is another connection."""
        is_new = self.clock() - self._refused_at < FULL_S
        return is_new and self._refusals >= FULL_REFUSALS and not self.is_alone

    def knows(self, entries: Iterable[ClientTask]) -> bool:
        """Returns whether it awaits all of these that are open, which a fork can change."""
        if not self._was_forked:
            return True
        return all(entry.outcome is not None or entry.number in self._live for entry in entries)

    def resume(self, entries: Iterable[ClientTask]) -> None:
        """Awaits these tasks again, and resubmits those that a fork has set aside."""
        lost = [e for e in entries if e.outcome is None and e.number not in self._live]
        for entry in lost:
            self._live[entry.number] = entry
            entry.is_elsewhere = bool(entry.key)  # the parent process may have submitted it
        self._refuse_denied()
        self._submit_alike(lost)

    def attach(self, entry: ClientTask) -> None:
        """Awaits a task. If it is detached, the peer is asked to report its end."""
        neighbours = entry.neighbours or []
        for each in filter(None, [alive() for alive in neighbours]):
            each.neighbours = None
            if each.outcome is None:
                self._live[each.number] = each
                self._to_attach.append(each)
        neighbours.clear()
        self._refuse_denied()
        self._send_attaches()

    def abandon(self, entries: Iterable[ClientTask], error: Refused) -> None:
        """Stops submitting tasks. Those that a peer accepts anyway are not cancelled."""
        for entry in entries:
            self._fail(entry, error)

    def ask(self, question: Question) -> None:
        """Sends a request that wants one answer; its number is filled in.

        One that is not repeatable is refused as `OutcomeUnknown` where its connection breaks.

        Raises:
            Refused: TooLarge.
        """
        self._send_question(question)
        self._refuse_denied()

    def drop(self, question: Question) -> None:
        """Withdraws a request whose answer nobody awaits, and tells its peer."""
        if self._asked.pop(question.request, None) is not None and self._is_connected:
            self._send(withdrawal(next(self._requests), question.request))

    def deny(self, reason: str) -> None:
        """Ends every wait with `Unauthorized`. Tasks that were accepted keep running."""
        self.denial = reason
        for entry in list(self._live.values()):
            may_exist = bool(entry.id) or entry.is_sent or entry.is_elsewhere
            self._end(entry, Unauthorized(reason, outcome_unknown=may_exist))
        asked, self._asked = self._asked, {}
        for question in asked.values():
            question.take(Unauthorized(reason, outcome_unknown=question.is_sent))

    def refuse_requests(self, error: Refused) -> None:
        """Ends what waits for a connection, except the waits for tasks that were accepted."""
        self.abandon([entry for entry in self._live.values() if not entry.id], error)
        asked, self._asked = self._asked, {}
        for question in asked.values():
            if isinstance(question, _Stop):
                self._lost_cancels.append(_described(question))
            elif question.is_repeatable or not question.is_sent:
                question.was_resent = question.is_sent
                question.refuse(error)
            else:
                question.take(Refused(OUTCOME_UNKNOWN, f"{UNKNOWN} ({error})"))

    def _refuse_denied(self) -> None:
        if self.denial:
            self.deny(self.denial)

    def note_progress(self) -> None:
        """Notes that a long message, or the peer's own data, is on its way and moving."""
        self.moved_at = self.clock()

    def ping(self) -> None:
        """Asks whether the peer is alive; any message is an answer."""
        self._send(Ping(request=next(self._requests)))

    def forget(self, entries: Iterable[ClientTask]) -> None:
        """Stops waiting for these tasks, which go on running."""
        for entry in entries:
            if entry.outcome is None:
                entry.outcome = Refused(
                    "Forgotten",
                    "this client has stopped waiting for the task: use `client.handle(id)` to "
                    "wait for it again",
                )
                self._live.pop(entry.number, None)
                self._unlist(entry)

    def _unlist(self, entry: ClientTask) -> None:
        """Stops passing a task's end to this entry, but not to others that have the same key."""
        if others := [each for each in self._by_id.pop(entry.id, ()) if each is not entry]:
            self._by_id[entry.id] = others

    def give_up(self, entry: ClientTask, reason: str = "its caller no longer waits") -> None:
        """Stops waiting for a task, and cancels it unless its key is the caller's."""
        if entry.outcome is not None:
            return
        self.forget([entry])
        for request in [number for number, each in self._followed.items() if each is entry]:
            del self._followed[request]
            self._send(withdrawal(next(self._requests), request))
        entry.is_unwanted = not entry.is_shared
        if entry.is_unwanted and entry.id:
            self._stop(entry.id, reason)
        elif not (entry.is_sent and self._is_connected):
            self._lose_cancel(entry)

    def _lose_cancel(self, entry: ClientTask) -> None:
        """Notes that no peer will say the id of a task, which is needed to cancel it."""
        if entry.is_unwanted and (entry.is_sent or entry.is_elsewhere):
            self._lost_cancels.append(_described(entry))
            entry.is_unwanted = False

    def until(self, entry: ClientTask) -> float | None:
        """Returns when the wait for a task ends, whatever peers say, or None if it does not."""
        order = entry.order
        if entry.is_detached:
            return None  # It may have ended in time, long before anybody asked.
        if order.busy is None or entry.id:
            return None if order.deadline is None else order.deadline + GRACE_S
        latest = order.latest
        if latest is None or not entry.is_sent:
            return latest
        # Only the answer to the try that is under way can show that nothing has happened.
        return max(latest, order.sent_at) + GRACE_S

    def is_overdue(self, entry: ClientTask) -> bool:
        """Returns whether a task's time is up, and no peer has said how it ended."""
        latest = self.until(entry) if entry.outcome is None else None
        return latest is not None and self.clock() >= latest

    def is_late(self, order: Submission) -> bool:
        """Returns whether the deadline of a submission's tasks has passed."""
        return order.deadline is not None and self.clock() >= order.deadline

    def expire_all(self, entries: Iterable[ClientTask]) -> None:
        """Ends tasks that are overdue."""
        for entry in entries:
            self.expire(entry)

    def expire(self, entry: ClientTask) -> None:
        """Ends a task that is overdue."""
        if entry.outcome is not None:
            return
        busy = entry.order.busy
        if busy is not None and not entry.id:
            # A retry with the keys of a `BatchRefused` must not find a cancelled task.
            entry.is_unwanted = not (entry.is_shared or entry.order.is_bulk)
            if busy.kind == UNCONFIRMED and not (entry.is_sent or entry.is_elsewhere):
                text = "it was not accepted, and others that were sent with it are unconfirmed"
                busy = Refused(UNAVAILABLE, text, busy.index, busy.retry_after)
            why = "no peer had room for it" if busy.kind == BUSY else "no peer took it"
            text = f"{busy.message}; {why} in time"
            self._fail(entry, refusal_of(busy.kind, text, busy.index, busy.retry_after))
        else:
            kind: type[SettledTask] = PresumedExpired
            if entry.id:
                what = "the peer has not reported its outcome"
            elif entry.is_sent or entry.is_elsewhere:
                what = f"no peer has confirmed it: {advice_for(entry)}"
            else:
                kind, what = SettledTask, "no peer has accepted it"
            text = f"its deadline passed, and {what}"
            end = kind(entry.id, "expired", error_kind="Expired", error_message=text)
            self._unlist(entry)
            self._end(entry, end)

    def next_turn(self) -> tuple[bytes, int, bool]:
        """Numbers a blackboard write, so that a try that it abandons replaces no later write."""
        source = blake2b(
            f"{self._run}/{self._forgeries}".encode(), digest_size=SOURCE_BYTES
        ).digest()
        return source, next(self._turns), True

    def disowns_turn(self, number: int) -> bool:
        """Says whether this client never gave out a number, and if so becomes a new source."""
        is_forged = number > 0 and number >= next(self._turns)
        self._forgeries += is_forged
        return is_forged

    def forked(self, run: str) -> None:
        """Resets this core in a forked process, which must not submit its parent's tasks."""
        self._run = run
        self._was_forked = True
        self._live.clear()
        self._asked.clear()
        self.abandon_cancels()
        self.disconnected()

    # What is sent.

    @property
    def has_outgoing(self) -> bool:
        """Whether something is to be sent."""
        return bool(self._outgoing)

    def take_outgoing(self) -> bytes:
        """Takes the bytes that are waiting to be sent."""
        outgoing, self._outgoing = self._outgoing, []
        return outgoing[0] if len(outgoing) == 1 else b"".join(outgoing)

    def disconnected(self) -> None:
        """Notes that the connection is gone, and keeps all unfinished work for the next one."""
        self._is_connected = False
        self._outgoing.clear()
        for entry in itertools.chain.from_iterable(self._submitted.values()):
            self._lose_cancel(entry)
        self._submitted.clear()
        self._followed.clear()
        self._to_attach.clear()
        self._attaching.clear()
        self._batch_hints.clear()
        self._delayed.clear()
        self._by_id.clear()
        self._turned_away = None
        self.rejection = None

    def connected(self, peer: str = "", hint: str = "") -> None:
        """Submits all unfinished tasks and requests again on a new connection.

        `peer` is the id of whoever is at its other end. The other arguments are from its welcome.
        """
        self.disconnected()
        self._is_connected = True
        self._refusals = 0
        self._peer, self._hint = peer, hint
        # An end that was interrupted while it was taken has left its task here.
        self._live = {number: e for number, e in self._live.items() if e.outcome is None}
        for entry in self._live.values():
            entry.is_elsewhere = entry.is_elsewhere or entry.is_sent
            entry.is_sent = False
        if not any(entry.is_elsewhere for entry in self._live.values()):
            self._homes.clear()
        self._submit_alike(list(self._live.values()))
        if peer and peer not in self._homes:
            self._homes = [*self._homes, peer][-HOMES_LIMIT:]
        asked, self._asked = self._asked, {}
        for question in asked.values():
            if question.is_repeatable or not question.is_sent:
                question.was_resent = question.is_sent
                self._send_question(question)
            else:
                question.take(Refused(OUTCOME_UNKNOWN, UNKNOWN))

    def due(self) -> float | None:
        """Returns the monotonic time at which `resubmit` is wanted, or None."""
        return self._delayed[0][0] if self._delayed else None

    def resubmit(self, now: float) -> None:
        """Submits again what the peer has refused for a while."""
        while self._delayed and self._delayed[0][0] <= now:
            _, request, refused = heapq.heappop(self._delayed)
            if isinstance(refused, Question):
                if self._asked.pop(request, None) is not None:
                    self._send_question(refused)
                continue
            entries = [each for each in refused if self._live.get(each.number) is each]
            for entry in entries:
                entry.is_crowded_out = False
            self._submit_alike(entries)

    # What is received.

    def receive(self, message: LocalMessage) -> None:
        """Takes a message of the peer."""
        match message:
            case Settled():
                self._settle(message.tasks)
            case Accepted():
                self._accept(message)
            case Attached():
                self._attached(message)
            case RefusedMessage():
                self._refused(message)
            case Answer():
                self._hung_up = 0
                for warning in message.warnings:
                    mesh_warnings.warn(warning)
                question = self._asked.pop(message.request, None)
                if question is not None:
                    question.take(message)
                elif message.request in self._followed:
                    try:
                        end = decode_answer(message.value, _decode_end)
                    except Refused as error:
                        end = error
                    self._end(self._followed.pop(message.request), end)
            case Pong() if message.is_moving or not message.request:  # The latter is a receipt.
                self.note_progress()
            case _:
                pass  # Welcome, Pong and what newer peers say: the connection lives
        if self._turned_away is not None:
            self._look_elsewhere(self._turned_away[1])

    def _look_elsewhere(self, error: Refused) -> bool:
        """Asks for another peer once this one has ended what it took, so nothing runs twice."""
        is_asked = any(not question.is_repeatable for question in self._asked.values())
        if self._by_id or self._submitted or is_asked:
            return False
        self.rejection = error
        return True

    def stay(self) -> None:
        """Keeps asking the present peer for a while, because all peers are full."""
        self.rejection = None
        self._refusals = -FULL_PATIENCE

    def all_are_draining(self) -> None:
        """Keeps the refused tasks if the peer may restart or they have patience; ends the rest."""
        entries, error = self._turned_away or ([], Refused(DRAINING, ""))
        self._turned_away = self.rejection = None
        waiting: dict[Submission, list[ClientTask]] = {}
        for entry in entries:
            if error.retry_after is not None or (entry.order.options.patience and not entry.id):
                waiting.setdefault(entry.order, []).append(entry)
            else:
                self._refuse_for_good([entry], error)
        for group in waiting.values():
            self._delay(group, error, error.retry_after or DRAINING_RETRY_S)

    def give_up_on_restart(self, order: Submission) -> None:
        """Refuse the tasks that were kept for a stopping peer, which has not come back."""
        if order.busy is None or order.busy.kind != DRAINING:
            return
        error, order.busy = order.busy, None
        for entry in list(self._live.values()):
            if entry.order is order and not (entry.id or entry.is_sent or entry.is_elsewhere):
                self._end(entry, error)

    def _settle(self, tasks: list[SettledTask]) -> None:
        for task in tasks:
            for entry in self._by_id.pop(task.task, ()):
                self._end(entry, task)

    def _accept(self, message: Accepted) -> None:
        entries = self._submitted.pop(message.request, ())
        by_id = self._by_id
        self._refusals = self._hung_up = 0
        self._hint = message.hint or self._hint
        if message.batch_hint:
            self._batch_hints.append(message.batch_hint)
        if entries:
            entries[0].order.busy = None
        for entry, task in zip(entries, message.tasks, strict=False):
            if entry.outcome is None:
                entry.id, entry.copies = task, message.copies
                if message.detached:
                    self._detach(entry)
                else:
                    # Two inputs with one key are one task.
                    by_id.setdefault(task, []).append(entry)
                ring(entry)
            elif entry.is_unwanted:
                self._stop(task, "its caller no longer waits")

    def _detach(self, entry: ClientTask) -> None:
        if len(self._neighbours) >= CHUNK:
            self._neighbours = []
        self._neighbours.append(weakref.ref(entry))
        entry.is_detached, entry.input, entry.neighbours = True, NIL, self._neighbours
        self._live.pop(entry.number, None)

    def _attached(self, message: Attached) -> None:
        self._attaching.pop(message.request, None)
        for task in message.unknown:
            for entry in self._by_id.pop(task, ()):
                self._end(entry, Refused("UnknownTask", FORGOTTEN.format(task)))
        self._send_attaches()

    def _attach_refused(self, entries: list[ClientTask], error: Refused) -> None:
        if error.retry_after is None:
            for entry in entries:
                self._by_id.pop(entry.id, None)
                self._end(entry, error)
        else:
            due = self.clock() + error.retry_after
            heapq.heappush(self._delayed, (due, next(self._requests), entries))
        self._send_attaches()

    def _refused(self, message: RefusedMessage) -> None:
        retry_ms = message.retry_after_ms
        retry_after = retry_ms / 1000 if retry_ms >= 0 else None
        error = refusal_of(message.kind, message.message, message.index, retry_after)
        entries = self._submitted.pop(message.request, None)
        if entries is not None:
            self._refused_entries(entries, message, error)
            return
        question = self._asked.pop(message.request, None)
        if isinstance(question, _Stop) and message.kind == BUSY and retry_after is not None:
            self._repeat_cancel(question, retry_after)
        elif isinstance(question, _Stop) and message.kind == UNAVAILABLE:
            if question.repeats < CANCEL_REPEATS_LIMIT:
                question.repeats += 1
                self._repeat_cancel(question, retry_after or CANCEL_RETRY_S)
            else:
                self._lost_cancels.append(_described(question))
        elif question is not None:
            question.refuse(error)
        elif message.request in self._attaching:
            self._attach_refused(self._attaching.pop(message.request), error)
        elif message.request in self._followed:
            entry = self._followed.pop(message.request)
            if entry.key:  # this client has submitted it
                self._fail(entry, error)
            else:
                self._end(entry, error)
        elif message.request == CONNECTION:
            self.rejection = error
            if isinstance(error, Unauthorized):
                self.deny(error.message)
            elif message.kind == MALFORMED:
                self._hung_up += 1
                if self._hung_up >= HUNG_UP_MOST:
                    self._give_up(error)

    def _repeat_cancel(self, stop: _Stop, seconds: float) -> None:
        stop.request = next(self._requests)
        self._asked[stop.request] = stop  # A new connection sends it sooner.
        heapq.heappush(self._delayed, (self.clock() + seconds, stop.request, stop))

    def _give_up(self, error: Refused) -> None:
        """Fails the requests that keep ending connections, and those sent beside them."""
        self._hung_up = 0
        for entries in list(self._submitted.values()):
            for entry in entries:
                self._fail(entry, error)
        asked, self._asked = self._asked, {}
        for question in asked.values():
            question.take(error)

    def _refused_entries(
        self, entries: list[ClientTask], message: RefusedMessage, error: Refused
    ) -> None:
        unaccepted = set(message.unaccepted)
        for index, entry in enumerate(entries):
            entry.is_sent = False
            if message.kind == UNCONFIRMED and index not in unaccepted:
                entry.is_elsewhere = True
            self._lose_cancel(entry)
        if message.kind == DRAINING:
            before = self._turned_away[0] if self._turned_away is not None else []
            self._turned_away = ([*before, *entries], error)
        elif message.kind == UNAVAILABLE and message.local_hint and _is_unbound(entries[0]):
            self._draw_anew(entries, message, error)
        elif isinstance(error, RateLimited) and error.retry_after is None and len(entries) > 1:
            self._chunk_limit = min(self._chunk_limit, len(entries) // 2)
            self._submit_chunks(entries)
        elif isinstance(error, RateLimited) and not _waits_for_rate(entries):
            self._refuse_for_good(entries, error)
        elif error.retry_after is not None:
            self._delay(entries, error, error.retry_after)
        elif 0 <= message.index < len(entries) and entries[0].order.is_bulk:
            self._refuse_for_good([entries[message.index]], error)
            self._refuse_for_good(entries[message.index + 1 :], error, is_its_own=False)
            self._submit_chunk(entries[: message.index])
        elif 0 <= message.index < len(entries) and len(entries) > 1:
            # All or none were accepted; without the offender the others may be.
            self._refuse_for_good([entries.pop(message.index)], error)
            self._submit_chunk(entries)
        else:
            self._refuse_for_good(entries, error)

    def _draw_anew(
        self, entries: list[ClientTask], refusal: RefusedMessage, error: Refused
    ) -> None:
        """Sends tasks that nobody has to another partition, or to the home peer's local store."""
        self._hint, self._local_hint = refusal.hint or self._hint, refusal.local_hint
        if entries[0].order.needs_partition:
            self._delay(entries, error, REDRAW_S)
            return
        entries = [entry for entry in entries if self._live.get(entry.number) is entry]
        for entry in entries:
            entry.redraws += 1
            is_same = entry.key.endswith(DRAWN_MARK + self._hint)
            if is_same or entry.redraws >= REDRAWS_LIMIT:
                entry.local_at = self._peer
        self._submit_alike(entries)

    def _delay(self, entries: list[ClientTask], error: Refused, seconds: float) -> None:
        """Keeps tasks that were refused for now, to submit them again after so many seconds."""
        now, order = self.clock(), entries[0].order
        heapq.heappush(self._delayed, (now + seconds, next(self._requests), entries))
        waits_for_partition = error.kind in (UNAVAILABLE, UNCONFIRMED)
        if order.busy is None:
            # The peer has waited for the partition before it answered, and that time counts.
            order.busy_since = order.sent_at if waits_for_partition else now
        order.busy = error
        if not waits_for_partition and error.kind != DRAINING:
            self._refusals += 1
            self._refused_at = now
        is_full = error.kind == BUSY and self._refusals >= FULL_REFUSALS
        is_crowded = is_full and not self._look_elsewhere(error) and not self.is_alone
        # Whoever waits may now have less time, or a task to take to another connection.
        ring(order)
        for entry in entries:
            entry.is_crowded_out = is_crowded and not entry.id and entry.local_at is None
            ring(entry)

    def _refuse_for_good(
        self, entries: list[ClientTask], error: Refused, *, is_its_own: bool = True
    ) -> None:
        """Ends tasks that the home peer will not take; those that were acknowledged go on."""
        for entry in entries:
            may_follow = isinstance(error, RateLimited) or not entry.order.is_awaited
            if entry.outcome is None and entry.id and may_follow:
                entry.is_followed = True
                self._ask_outcomes([entry])
            else:
                self._fail(entry, error, is_its_own=is_its_own)

    def _fail(self, entry: ClientTask, error: Refused, *, is_its_own: bool = True) -> None:
        """Ends a task with a refusal if nothing has happened, and else as `OUTCOME_UNKNOWN`.

        A key conflict rules out an earlier try only if it is the task's own, not a neighbour's.
        """
        is_ruled_out = is_its_own and error.kind == KEY_CONFLICT
        if (entry.is_sent or entry.is_elsewhere) and not is_ruled_out:
            # The error that ends a batch already has the advice for one of its tasks.
            cause = str(error).partition(f"\n{MAYBE_ACCEPTED}")[0]
            error = Refused(OUTCOME_UNKNOWN, f"{advice_for(entry)} ({cause})", error.index)
        self._end(entry, error)

    def _end(self, entry: ClientTask, outcome: SettledTask | Refused) -> None:
        if entry.outcome is not None:
            return
        entry.outcome = outcome
        entry.input = NIL  # never submitted again
        self._live.pop(entry.number, None)
        if entry.order.collect:
            entry.order.done.append(entry)
            ring(entry.order)
        ring(entry)

    # Messages.

    def _submit_alike(self, entries: Iterable[ClientTask]) -> None:
        """Submits tasks of any orders and histories, in groups that can share a message."""
        groups: dict[tuple[int, bool, bool, bool, str | None], list[ClientTask]] = {}
        for entry in entries:
            if entry.is_detached:
                self._to_attach.append(entry)
                continue
            if entry.local_at not in (None, self._peer):
                self._leave_local_store(entry)
            if entry.outcome is None:
                how = entry.is_elsewhere, entry.is_followed, entry.is_shared, entry.local_at
                groups.setdefault((id(entry.order), *how), []).append(entry)
        for group in groups.values():
            self._submit_chunks(group)
        self._send_attaches()

    def _leave_local_store(self, entry: ClientTask) -> None:
        """Deals with a task that was meant for the local store of an earlier home."""
        if not entry.is_elsewhere:
            entry.local_at, entry.redraws = None, 0
        elif entry.id:
            entry.is_followed = True
        else:
            text = "the peer that was sent this task went away before it confirmed the task"
            self._fail(entry, Refused("ConnectionLost", text))

    def _submit_chunks(self, entries: Sequence[ClientTask]) -> None:
        chunk: list[ClientTask] = []
        size = 0
        for entry in entries:
            size += entry.size
            if chunk and (len(chunk) == self._chunk_limit or size > CHUNK_BYTES):
                self._submit_chunk(chunk)
                chunk, size = [], entry.size
            chunk.append(entry)
        self._submit_chunk(chunk)

    def _submit_chunk(self, entries: list[ClientTask]) -> None:
        if not entries or not self._is_connected:
            return
        if entries[0].is_followed:
            self._ask_outcomes(entries)
            return
        order = entries[0].order
        request = next(self._requests)
        self._submitted[request] = entries
        weights = [entry.weight_us for entry in entries] if entries[0].weight_us else []
        again, is_local = entries[0].is_elsewhere, entries[0].local_at is not None
        is_detached = self._should_detach(entries)
        if _is_unbound(entries[0]):
            hint = self._local_hint if is_local else self._hint_for(entries[0])
            for entry in entries:
                entry.key = self._drawn(entry.number, hint, is_detached)
        for entry in entries:
            entry.is_sent = True
        self._send(
            Submit(
                request=request,
                skill=order.skill,
                version=order.version,
                is_version_implied=order.version_is_implied,
                script=order.script,
                inputs=[entry.input for entry in entries],
                keys=[entry.key for entry in entries],
                weights_us=weights,
                deadline_ms=remaining_ms(order.deadline, self.clock),
                traceparent=order.options.traceparent,
                tracestate=order.options.tracestate,
                again=again,
                homes=self._homes if again else [],
                awaited=order.is_awaited,
                followed=order.is_followed,
                local=is_local,
                wait_ms=self._wait_ms(entries[0]),
                detached=is_detached,
                shared_key=order.options.shared_key,
                **order.options.fields(),
            )
        )

    def _hint_for(self, entry: ClientTask) -> str:
        if entry.order.is_bulk and not entry.redraws and self._batch_hints:
            return self._batch_hints.popleft()
        return self._hint

    def _should_detach(self, entries: list[ClientTask]) -> bool:
        order = entries[0].order
        is_deep = order.is_bulk or (order.may_detach and len(self._live) > FOLLOWED_LIMIT)
        # Somebody may be waiting for a task that was accepted before, and is submitted again.
        return is_deep and not order.is_awaited and not any(entry.id for entry in entries)

    def _send_attaches(self) -> None:
        queue = self._to_attach
        while queue and self._is_connected and len(self._attaching) < ATTACHES_LIMIT:
            taken = [queue.popleft() for _ in range(min(CHUNK, len(queue)))]
            entries = [entry for entry in taken if entry.outcome is None]
            for entry in entries:
                alike = self._by_id.setdefault(entry.id, [])
                if entry not in alike:
                    alike.append(entry)
            if entries:
                request = next(self._requests)
                self._attaching[request] = entries
                tasks = list(dict.fromkeys([entry.id for entry in entries]))
                self._send(Attach(request=request, tasks=tasks))

    def _wait_ms(self, entry: ClientTask) -> int:
        """Returns how long the peer may hold a submission that is sent now, and notes the time."""
        order = entry.order
        patience = order.options.patience
        if entry.id or (order.deadline is None and not patience):
            return 0
        order.sent_at = self.clock()
        left_ms = remaining_ms(order.latest, self.clock)
        return min(limit for limit in (left_ms, milliseconds(patience)) if limit)

    def _ask_outcomes(self, entries: list[ClientTask]) -> None:
        for entry in entries:
            request = next(self._requests)
            self._followed[request] = entry
            entry.is_sent = True
            arguments = encode_value({"task": entry.id, "again": entry.is_elsewhere})
            self._send(Ask(request=request, verb="outcome", arguments=arguments))

    def _send_question(self, question: Question) -> None:
        request = next(self._requests)
        try:
            data = pack(msgspec.structs.replace(question.message, request=request))
        except ProtocolError as error:
            raise Refused("TooLarge", str(error)) from None
        question.request = request
        self._asked[request] = question
        if self._is_connected:
            question.is_sent = True
            self._outgoing.append(data)

    def _stop(self, task: str, reason: str) -> None:
        """Cancel a task without waiting. The next home is asked if this one does not answer."""
        self._send_question(_Stop(Cancel(request=0, task=task, reason=reason, gives_up=True)))

    def _send(self, message: LocalMessage) -> None:
        self._outgoing.append(pack(message))


def _described(unwanted: _Stop | ClientTask) -> str:
    """Names a task that is to be cancelled, by its key if its id is not known."""
    if isinstance(unwanted, _Stop):
        return f"task {unwanted.message.task}"
    return f"the task with the key {unwanted.key!r}"


def _waits_for_rate(entries: list[ClientTask]) -> bool:
    """Returns whether to wait out a rate limit. New and already accepted calls do not."""
    is_new_call = entries[0].order.is_single and not entries[0].is_elsewhere
    return not (is_new_call or all(entry.id for entry in entries))


def _is_unbound(entry: ClientTask) -> bool:
    """Returns whether a task's key is the client's own, and no peer can have accepted it."""
    return not (entry.is_shared or entry.is_elsewhere)


def advice_for(entry: ClientTask) -> str:
    """Tells the caller of a task that may have been accepted what it can do."""
    if entry.local_at is not None:
        return (
            f"{MAYBE_ACCEPTED} in the local store of peer {entry.local_at}; once that peer has "
            f"reached the others, a retry with the key {entry.key!r} is safe"
        )
    return f"{MAYBE_ACCEPTED}; a retry with the key {entry.key!r} is safe"
