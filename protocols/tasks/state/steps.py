"""The steps of one task: what its attempts had kept, by place. See docs/protocols/runs.md.

Invariants:
    one-step-a-place: a place holds one step, which ends once.
    steps-add-up: open and ended steps are all that there are, and their bytes are a sum.
"""

from collections.abc import Iterable, Iterator
from itertools import chain, islice
from typing import TYPE_CHECKING

import msgspec

from mesh.limits import DURATION_LIMIT_MS, NotAValue, check_value
from protocols.errors import Refused
from protocols.machine import MILLISECOND_NS
from protocols.tasks.bounds import Report, TurnWanted
from protocols.tasks.messages import (
    ASK,
    BEGIN,
    CALL,
    DONE,
    NIL,
    NOTE,
    OPEN,
    RECEIVE,
    SLEEP,
    SPEND,
    STEP_KINDS,
    UNDO,
    Call,
    Noted,
    Question,
    Step,
    StepTold,
    Withdrawal,
)
from protocols.tasks.parameters import MAIL_LIMIT
from protocols.tasks.records import NO_STATUS, KeptStep

if TYPE_CHECKING:
    from protocols.tasks.state.task import Task

MAIL = "mail"
"""The kind under which a message is kept for `RECEIVE`; its place is the message's id."""
NO_MAIL: dict[str, KeptStep] = {}
"""Of a task that never had any; stays empty."""
BUSY_NS = 100 * MILLISECOND_NS
"""After which a custodian may have room again for what it is to keep."""
STEP_BYTES = 64
"""What a step that is told takes beside its texts and value."""
OWN_FUNCTION = (BEGIN, NOTE)
"""Both are a function of the handler's own: begun, and ended."""
_BODIES: dict[str, msgspec.msgpack.Decoder[Call | Noted | Question | int | None]] = {
    CALL: msgspec.msgpack.Decoder(Call),
    NOTE: msgspec.msgpack.Decoder(Noted),
    BEGIN: msgspec.msgpack.Decoder(None),
    SLEEP: msgspec.msgpack.Decoder(int),
    ASK: msgspec.msgpack.Decoder(Question),
    RECEIVE: msgspec.msgpack.Decoder(int),
}


class Steps:
    """Steps by place.

    Attributes:
        by_place: every step, in the order in which they were begun.
        ended: places, in the order in which their steps ended.
        open: places of the others.
        mail: messages by id, in the order in which they came, that no step took yet.
        taken: the others; the oldest of their ids are forgotten.
        size: bytes of all values and bodies.
        state: what the handler went on with, where it began anew.
        awaited: places that a task that was put away waits for.
        asked: open places that the current attempt has asked for; None before it asked for any.
        status: what else is known of a workflow.
        parts: what a workflow had yielded when it was last suspended.
        changed: of a replicated task, the (place, is a message) whose rows are to be written, and
            whether each has moved to the end of its order; None while no rows are kept.
    """

    __slots__ = (
        "asked", "awaited", "by_place", "changed", "ended", "mail", "open", "parts", "size",
        "state", "status", "taken",
    )  # fmt: skip

    def __init__(self) -> None:
        self.by_place: dict[str, KeptStep] = {}
        self.ended: list[str] = []
        self.open: dict[str, None] = {}
        self.mail: dict[str, KeptStep] = NO_MAIL
        self.taken: dict[str, KeptStep] = NO_MAIL
        self.size = 0
        self.state = NIL
        self.awaited: tuple[str, ...] = ()
        self.asked: set[str] | None = None
        self.status = NO_STATUS
        self.parts: tuple[msgspec.Raw, ...] = ()
        self.changed: dict[tuple[str, bool], bool] | None = None

    def _moved(self, places: Iterable[str], is_letter: bool = False) -> None:
        """Note that steps or messages are new, gone, or last in their order now."""
        if self.changed is not None:
            for place in places:
                self.changed.pop((place, is_letter), None)
                self.changed[place, is_letter] = True

    def __len__(self) -> int:
        return len(self.by_place)

    def put(self, step: KeptStep) -> None:
        """A step is new, or has gone on; what has ended stays as it is."""
        place = step.place
        before = self.by_place.get(place)
        if before is not None:
            assert before.state == OPEN, "one-step-a-place: it has ended already"
            self.size -= size_of(before)
        self.by_place[place] = step
        self.size += size_of(step)
        self._moved((place,))
        if step.state == OPEN:
            self.open[place] = None
        else:
            self.open.pop(place, None)
            self.ended.append(place)

    def change(self, step: KeptStep, is_stored: bool = False) -> None:
        """Replace a step that has ended, leaving it where it is in the order of the history."""
        if self.changed is not None and not is_stored:
            self.changed.setdefault((step.place, False), False)
        self.size += size_of(step) - size_of(self.by_place[step.place])
        self.by_place[step.place] = step

    def drop(self, places: Iterable[str]) -> list[KeptStep]:
        """These steps are to be made anew, where they are asked for again."""
        dropped = [self.by_place.pop(place) for place in places]
        self._moved([step.place for step in dropped])
        for step in dropped:
            self.size -= size_of(step)
            self.open.pop(step.place, None)
        if any(step.state != OPEN for step in dropped):
            self.ended = [place for place in self.ended if place in self.by_place]
        return dropped

    def post(self, message: KeptStep) -> None:
        """A message came or was given back; or a step took it, and then it is `DONE`."""
        if not self.mail and not self.taken:
            self.mail, self.taken = {}, {}
        before = self.mail.pop(message.place, None) or self.taken.pop(message.place, None)
        self.size += size_of(message) - (size_of(before) if before is not None else 0)
        self._moved((message.place,), is_letter=True)
        if message.state == OPEN:
            self.mail[message.place] = message
            if before is not None:
                # It was given back: it goes before all that came after it.
                others = [each for each in self.mail.values() if each is not message]
                letters = sorted((message, *others), key=lambda each: each.begun_wall_ns)
                self.mail = {each.place: each for each in letters}
                self._moved(self.mail, is_letter=True)
            return
        self.taken[message.place] = message
        if len(self.taken) > MAIL_LIMIT:
            oldest = self.taken.pop(next(iter(self.taken)))
            self.size -= size_of(oldest)
            self._moved((oldest.place,), is_letter=True)

    def put_parts(self, first: int, parts: Iterable[msgspec.Raw]) -> None:
        """Replace the parts of the stream from the number `first` on."""
        before = sum(map(len, self.parts))
        self.parts = (*self.parts[:first], *(msgspec.Raw(each).copy() for each in parts))
        self.size += sum(map(len, self.parts)) - before

    def letter(self, name: str) -> KeptStep | None:
        """The oldest message of a name that no step took."""
        return next((each for each in self.mail.values() if each.label == name), None)

    def letter_by_id(self, message_id: str) -> KeptStep | None:
        """The message of an id, whether or not a step took it."""
        return self.mail.get(message_id) or self.taken.get(message_id)

    def receiver(self, name: str) -> KeptStep | None:
        """The oldest step that waits for a message of a name."""
        for place in self.open:
            step = self.by_place[place]
            if step.kind == RECEIVE and step.label == name:
                return step
        return None

    def clear(self, state: msgspec.Raw | None = None) -> None:
        """No step is on record any more.

        With a `state` the handler goes on from there, and the messages that steps took are gone
        with them; without one they are there again.
        """
        if state is not None:
            self.state = state
        elif self.taken:
            back = [msgspec.structs.replace(each, state=OPEN) for each in self.taken.values()]
            letters = sorted((*back, *self.mail.values()), key=lambda each: each.begun_wall_ns)
            self.mail, self.taken = {each.place: each for each in letters}, {}
            self._moved(self.mail, is_letter=True)
        self._moved(self.by_place)
        self.by_place, self.ended, self.open = {}, [], {}
        self.awaited, self.asked, self.parts = (), None, ()
        self.status = msgspec.structs.replace(NO_STATUS, warnings=self.status.warnings)
        self.size = self._other_size

    def history(self, after: int) -> Iterator[KeptStep]:
        """Those that ended, in the order of their ends, then the open ones; from one on."""
        ended = islice(self.ended, after, None)
        rest = islice(self.open, max(0, after - len(self.ended)), None)
        return (self.by_place[place] for place in chain(ended, rest))

    @property
    def _other_size(self) -> int:
        """Of messages, parts, and the state that the handler went on with."""
        letters = (*self.mail.values(), *self.taken.values())
        size = sum(map(size_of, letters)) + sum(map(len, self.parts))
        return size + (len(self.state) if self.state != NIL else 0)

    def check(self) -> None:
        """Asserts what is said on top."""
        for place in self.open:
            assert self.by_place[place].state == OPEN, "steps-add-up: it has ended"
        for place in self.ended:
            assert self.by_place[place].state != OPEN, "steps-add-up: it is open"
        total = len(self.ended) + len(self.open)
        assert len({*self.ended, *self.open}) == total, "steps-add-up: an end counts twice"
        assert total == len(self.by_place), "steps-add-up: some are neither open nor ended"
        size = sum(map(size_of, self.by_place.values())) + self._other_size
        assert self.size == size, "steps-add-up: their bytes"


def size_of(step: KeptStep) -> int:
    """What a step takes in memory beside its names."""
    return len(step.value) + len(step.body) + len(step.error_message) + len(step.fingerprint)


def told_of(step: KeptStep) -> StepTold:
    """A step as the attempt that wants it is told of it."""
    child = (step.child or step.source) if step.kind == CALL else ""
    return StepTold(
        step.place, step.kind, step.label, step.state, step.value, step.error_kind,
        step.error_message, child, step.attempts, step.fingerprint, step.is_withdrawn,
    )  # fmt: skip


def told_bytes(step: KeptStep) -> int:
    """What a step takes in a message."""
    return len(step.value) + len(step.error_message) + len(step.fingerprint) + STEP_BYTES


def call_of(place: str, skill: str, child: str, wall: int, fingerprint: bytes) -> KeptStep:
    """The step of a call that has begun."""
    return KeptStep(
        place, CALL, skill, OPEN, child=child, begun_wall_ns=wall, fingerprint=fingerprint
    )


def ended_call(step: KeptStep, child: "Task", wall: int) -> KeptStep:
    """The step of a call whose child has ended; they share the value."""
    return KeptStep(
        step.place, CALL, step.label, child.state, child.value, child.error_kind,
        child.error_message, child.id, NIL, step.begun_wall_ns, wall, attempts=child.tries,
        fingerprint=step.fingerprint,
    )  # fmt: skip


def steps_of(task: "Task") -> Steps:
    """The steps of a task, perhaps the first ones to be."""
    return Steps() if task.steps is None else task.steps


def is_fresh(place: str) -> bool:
    """Whether a place is that of a call which belongs to one attempt alone."""
    _, mark, attempt = place.rpartition("!")
    return bool(mark) and attempt.isdigit()


def is_undo(place: str) -> bool:
    """Whether a place is that of an undo step."""
    return place.startswith(f"{UNDO}.")


def busy(why: str) -> Refused:
    """What is to be kept may find room a little later."""
    return Refused("Busy", why, BUSY_NS)


Body = Call | Noted | Question | int | None


def body_of(step: Step) -> Body:
    """What a step says beside its kind, by that kind.

    Raises:
        Refused: it makes no sense, as its handler may have said it.
        ValueError: no peer sends such a step.
    """
    if step.kind not in STEP_KINDS or not step.place:
        raise ValueError(f"{step.kind!r} at {step.place!r}")
    try:
        body = _BODIES[step.kind].decode(step.body)
    except (msgspec.MsgspecError, RecursionError, UnicodeDecodeError) as error:
        raise ValueError(f"what a {step.kind} says does not decode: {error}") from None
    values: tuple[msgspec.Raw, ...] = ()
    duration_ms = 0
    match body:
        case int():
            duration_ms = body
        case Noted(state, value):
            values = (value,)
            if state not in (DONE, "failed"):
                raise Refused("InvalidStep", f"{step.label!r} ended as {state!r}: done, or failed?")
        case Question():
            values = (body.about, *body.default)
            duration_ms = body.timeout_ms
    if not 0 <= duration_ms <= DURATION_LIMIT_MS:
        raise Refused("InvalidStep", f"{step.kind} {step.label!r} of {duration_ms} ms")
    try:
        for value in values:
            check_value(value)
    except NotAValue as error:
        raise Refused("InvalidStep", f"{step.kind} {step.label!r}: {error}") from None
    return body


def withdrawal_of(step: Step) -> Withdrawal:
    """What a `WITHDRAW` says.

    Raises:
        ValueError: nothing that makes sense.
    """
    try:
        withdrawal = msgspec.msgpack.decode(step.body, type=Withdrawal)
    except (msgspec.MsgspecError, RecursionError, UnicodeDecodeError) as error:
        raise ValueError(f"what a {step.kind} says does not decode: {error}") from None
    if withdrawal.kind not in STEP_KINDS or not all((step.place, *withdrawal.others)):
        raise ValueError(f"a withdrawal of {withdrawal.kind!r} at {step.place!r}")
    return withdrawal


def request_of(step: Step) -> Report | TurnWanted:
    """What a `SPEND` or a `LIMIT` says.

    Raises:
        ValueError: nothing that makes sense.
    """
    try:
        if step.kind == SPEND:
            return msgspec.msgpack.decode(step.body, type=Report)
        return msgspec.msgpack.decode(step.body, type=TurnWanted)
    except (msgspec.MsgspecError, RecursionError) as error:
        raise ValueError(f"what a {step.kind} says does not decode: {error}") from None
