"""The steps that a task's attempts have recorded, by place. See docs/design/workflows.md.

Invariants:
    one-step-a-place: a place holds one step, which ends once.
    steps-add-up: every step is either open or ended, and the byte count equals the sum of the
        sizes.
"""

import re
from collections.abc import Iterable, Iterator
from itertools import chain, islice

import msgspec

from mesh.definitions.limits import DURATION_LIMIT_MS, RECEIPT_MESSAGE, NotAValue, check_value
from protocols.errors import Refused
from protocols.machine import MILLISECOND_NS
from protocols.tasks.bounds import BookingWanted, Report
from protocols.tasks.messages import (
    ACQUIRE,
    ASK,
    BEGIN,
    CALL,
    CLOSE,
    DONE,
    MEMORY,
    NIL,
    NOTE,
    OPEN,
    RECEIVE,
    RELEASE,
    REST,
    SLEEP,
    SPEND,
    STEER,
    STEP_KINDS,
    UNDO,
    Noted,
    Operations,
    Question,
    Step,
    StepTold,
    Withdrawal,
)
from protocols.tasks.options import Call
from protocols.tasks.parameters import MAIL_LIMIT
from protocols.tasks.records import NO_STATUS, StepSnapshot, WorkflowStatus
from protocols.tasks.state.annotations import Annotations, annotation_size

PARTLY_ERASED = "it is partly erased: erase it again to remove the rest"
"""A stored warning, which keeps a run from being redriven or forked."""
MAIL = "mail"
"""The kind under which a message is kept for `RECEIVE`; its place is the message's id."""
NO_MAIL: dict[str, StepSnapshot] = {}
"""The shared empty mailbox of tasks that never had a message. It is never modified."""
STRAY_PREFIX = f"{UNDO}#child-"
BUSY_NS = 100 * MILLISECOND_NS
"""How long a caller waits before it retries a step or message that was refused as `Busy`."""
STEP_BYTES = 64
"""The size of a step in a message, apart from its texts and value."""
OWN_FUNCTION = (BEGIN, NOTE)
"""The two kinds that record a function which the handler runs itself: its start and its end."""
Body = Call | Noted | Question | Operations | int | None
_BODIES: dict[str, msgspec.msgpack.Decoder[Body]] = {
    CALL: msgspec.msgpack.Decoder(Call),
    NOTE: msgspec.msgpack.Decoder(Noted),
    BEGIN: msgspec.msgpack.Decoder(bool | None),
    SLEEP: msgspec.msgpack.Decoder(int),
    ASK: msgspec.msgpack.Decoder(Question),
    RECEIVE: msgspec.msgpack.Decoder(int),
    REST: msgspec.msgpack.Decoder(int | bool),
    MEMORY: msgspec.msgpack.Decoder(Operations),
    **dict.fromkeys((CLOSE, RELEASE, ACQUIRE, STEER), msgspec.msgpack.Decoder(None)),
}


class Steps:
    """The recorded history of one task: its steps by place, its mailbox and its status.

    Attributes:
        by_place: every step, in the order in which they were begun.
        ended: places, in the order in which their steps ended.
        open: places of the open steps.
        mail: messages that no step has received yet, by id, in order of arrival.
        mail_size: how much they count against `MAIL_BYTES`.
        taken: messages that a step has received; the oldest are forgotten.
        size: bytes of all values, bodies and annotations.
        annotations: their index, once a step has one.
        state: the state that the handler passed to its last continue-as-new.
        awaited: places that a suspended task waits for.
        asked: open places that the current attempt has asked for; None before it asked for any.
        status: a workflow's warnings, pending end and other status.
        parts: what a workflow had yielded when it was last suspended.
        changed: of a replicated task, the (place, is a message) whose rows are to be written, and
            whether each has moved to the end of its order; None while no rows are kept.
    """

    __slots__ = (
        "annotations",
        "asked",
        "awaited",
        "by_place",
        "changed",
        "ended",
        "mail",
        "mail_size",
        "open",
        "parts",
        "size",
        "state",
        "status",
        "taken",
    )  # fmt: skip

    def __init__(self) -> None:
        self.by_place: dict[str, StepSnapshot] = {}
        self.ended: list[str] = []
        self.open: dict[str, None] = {}
        self.mail: dict[str, StepSnapshot] = NO_MAIL
        self.mail_size = 0
        self.taken: dict[str, StepSnapshot] = NO_MAIL
        self.size = 0
        self.annotations: Annotations | None = None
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

    def put(self, step: StepSnapshot) -> None:
        """Add a step, or update an open one. A step that has ended cannot be updated here."""
        place = step.place
        before = self.by_place.get(place)
        if before is not None:
            assert before.state == OPEN, "one-step-a-place: it has ended already"
            self.size -= size_of(before)
        self.by_place[place] = step
        self.size += size_of(step)
        if step.annotation is not None:
            self.annotations = self.annotations or Annotations()
            self.annotations.add(step)
        self._moved((place,))
        if step.state == OPEN:
            self.open[place] = None
        else:
            self.open.pop(place, None)
            self.ended.append(place)

    def change(self, step: StepSnapshot, is_stored: bool = False) -> None:
        """Replace a step that has ended, leaving it where it is in the order of the history."""
        if self.changed is not None and not is_stored:
            self.changed.setdefault((step.place, False), False)
        self.size += size_of(step) - size_of(self.by_place[step.place])
        self.by_place[step.place] = step

    def drop(self, places: Iterable[str]) -> list[StepSnapshot]:
        """Remove these steps, so that they run again if the handler requests them."""
        dropped = [self.by_place.pop(place) for place in places]
        self._moved([step.place for step in dropped])
        for step in dropped:
            self.size -= size_of(step)
            self.open.pop(step.place, None)
            if self.annotations is not None:
                self.annotations.remove(step)
        if any(step.state != OPEN for step in dropped):
            self.ended = [place for place in self.ended if place in self.by_place]
        return dropped

    def post(self, message: StepSnapshot) -> None:
        """Store a message that arrived or was given back, or one that a step received (`DONE`)."""
        if not self.mail and not self.taken:
            self.mail, self.taken = {}, {}
        if message.label == RECEIPT_MESSAGE:
            message = msgspec.structs.replace(message, state=DONE, value=NIL)
        if message.place in self.mail:
            self.mail_size -= mail_size_of(self.mail[message.place])
        before = self.mail.pop(message.place, None) or self.taken.pop(message.place, None)
        self.size += size_of(message) - (size_of(before) if before is not None else 0)
        self._moved((message.place,), is_letter=True)
        if message.state == OPEN:
            self.mail[message.place] = message
            self.mail_size += mail_size_of(message)
            if before is not None and self.status.mailbox_closed_at is None:
                # It was given back: it goes before all that came after it. A closed mailbox may
                # get thousands back at once, so `Withdrawals.withdraw` sorts that one.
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
        """Replace the items that the workflow has streamed, from the number `first` on."""
        before = sum(map(len, self.parts))
        self.parts = (*self.parts[:first], *(msgspec.Raw(each).copy() for each in parts))
        self.size += sum(map(len, self.parts)) - before

    def letter(self, name: str) -> StepSnapshot | None:
        """Return the oldest message with this name that no step has received."""
        return next((each for each in self.mail.values() if each.label == name), None)

    def letter_by_id(self, message_id: str) -> StepSnapshot | None:
        """Return the message with this id, whether or not a step has received it, or None."""
        return self.mail.get(message_id) or self.taken.get(message_id)

    def receiver(self, name: str) -> StepSnapshot | None:
        """Return the oldest open step that waits for a message with this name, or None."""
        for place in self.open:
            step = self.by_place[place]
            if step.kind == RECEIVE and step.label == name:
                return step
        return None

    def clear(self, state: msgspec.Raw | None = None, in_portions: bool = False) -> None:
        """Remove all steps. `in_portions` leaves the calls and the ended steps to be dropped later.

        With a `state` the handler continues from that state, and received messages stay consumed.
        Without one they return to the mailbox.
        """
        self.size -= self._other_size
        if state is not None:
            self.state = state
        elif self.taken:
            ids = [each.place for each in self.taken.values() if each.label != RECEIPT_MESSAGE]
            back = [msgspec.structs.replace(self.taken.pop(each), state=OPEN) for each in ids]
            letters = sorted((*back, *self.mail.values()), key=lambda each: each.begun_wall_ns)
            self.mail = {each.place: each for each in letters}
            self.mail_size = sum(map(mail_size_of, letters))
            self._moved(self.mail, is_letter=True)
        if in_portions:
            self.drop([place for place in self.open if not self.by_place[place].child])
            self.by_place = self.by_place.copy()  # Its identity tells one history from the next.
        else:
            self._moved(self.by_place)
            self.by_place, self.ended, self.open, self.size = {}, [], {}, 0
            self.annotations = None
        self.awaited, self.asked, self.parts = (), None, ()
        closed_at = None if self.status.mailbox_closed_at is None else ""
        self.status = WorkflowStatus(
            self.status.warnings, mailbox_closed_at=closed_at, is_clearing=in_portions
        )
        self.size += self._other_size

    def only_unread(self) -> "Steps | None":
        """Return a history with only the unread messages and the status, for a task that has ended.

        Return None if there are neither unread messages nor warnings.
        """
        if not (self.mail or self.status.warnings):
            return None
        if not self.by_place:
            return self
        kept = Steps()
        kept.status = self.status
        for letter in self.mail.values():
            kept.post(letter)
        return kept

    def history(self, after: int) -> Iterator[StepSnapshot]:
        """Iterate over the ended steps in order, then the open ones, skipping the first `after`."""
        ended = islice(self.ended, after, None)
        rest = islice(self.open, max(0, after - len(self.ended)), None)
        return (self.by_place[place] for place in chain(ended, rest))

    @property
    def annotations_size(self) -> int:
        """The part of `size` that annotations take."""
        return 0 if self.annotations is None else self.annotations.size

    @property
    def _other_size(self) -> int:
        """The bytes of messages, stream parts and the continue-as-new state."""
        letters = (*self.mail.values(), *self.taken.values())
        size = sum(map(size_of, letters)) + sum(map(len, self.parts))
        return size + (len(self.state) if self.state != NIL else 0)

    def check(self) -> None:
        """Assert that each step is either open or ended, and that the count of bytes is right."""
        for place in self.open:
            assert self.by_place[place].state == OPEN, "steps-add-up: it has ended"
        for place in self.ended:
            assert self.by_place[place].state != OPEN, "steps-add-up: it is open"
        total = len(self.ended) + len(self.open)
        assert len({*self.ended, *self.open}) == total, "steps-add-up: an end counts twice"
        assert total == len(self.by_place), "steps-add-up: some are neither open nor ended"
        size = sum(map(size_of, self.by_place.values())) + self._other_size
        assert self.size == size, "steps-add-up: their bytes"
        annotated = sum(annotation_size(step.annotation) for step in self.by_place.values())
        assert self.annotations_size == annotated, "steps-add-up: the bytes of the annotations"
        unread = sum(map(mail_size_of, self.mail.values()))
        assert self.mail_size == unread, "steps-add-up: the bytes of the unread messages"


def size_of(step: StepSnapshot) -> int:
    """Return the bytes that a step takes in memory, apart from its names."""
    size = len(step.value) + len(step.body) + len(step.error_message) + len(step.fingerprint)
    return size if step.annotation is None else size + annotation_size(step.annotation)


def mail_size_of(letter: StepSnapshot) -> int:
    """Return how much an unread message counts against `MAIL_BYTES`."""
    return len(letter.value) + len(f"{letter.place}{letter.label}".encode()) + STEP_BYTES


def told_of(step: StepSnapshot) -> StepTold:
    """Return a step in the form that is sent to an attempt."""
    child = (step.child or step.source) if step.kind == CALL else ""
    value = step.value
    if step.kind == BEGIN and step.is_repeatable:
        value = msgspec.Raw(msgspec.msgpack.encode(step.begun_wall_ns // MILLISECOND_NS))
    return StepTold(
        step.place, step.kind, step.label, step.state, value, step.error_kind,
        step.error_message, child, step.attempts, step.fingerprint, step.is_withdrawn,
        confidence=step.confidence, heard=step.heard, opinion=step.opinion,
    )  # fmt: skip


def told_bytes(step: StepSnapshot) -> int:
    """Return about how many bytes a step takes in a message to a worker."""
    return len(step.value) + len(step.error_message) + len(step.fingerprint) + STEP_BYTES


def call_of(place: str, skill: str, child: str, wall: int, fingerprint: bytes) -> StepSnapshot:
    """Return the open step of a call that has just begun."""
    return StepSnapshot(
        place, CALL, skill, OPEN, child=child, begun_wall_ns=wall, fingerprint=fingerprint
    )


def is_fresh(place: str) -> bool:
    """Return whether a place is that of a fresh call, which belongs to a single attempt."""
    _, mark, attempt = place.rpartition("!")
    return bool(mark) and attempt.isdigit()


def is_undo(place: str) -> bool:
    """Return whether a place is that of an undo step."""
    return place.startswith(f"{UNDO}.")


def is_stray(place: str) -> bool:
    """Return whether the leader has added the step at `place` for a descendant without a step.

    No handler asks for such a step; see `strays.py`.
    """
    return place.startswith(STRAY_PREFIX)


def busy(why: str) -> Refused:
    """Return a `Busy` refusal that tells the caller to retry shortly."""
    return Refused("Busy", why, BUSY_NS)


def body_of(step: Step) -> Body:
    """Decode and validate the body of a step according to its kind.

    Raises:
        Refused: The body is invalid in a way that a handler can cause.
        ValueError: The step is malformed; no correct peer sends it.
    """
    if step.kind not in STEP_KINDS or not step.place:
        raise ValueError(f"{step.kind!r} at {step.place!r}")
    try:
        body = _BODIES[step.kind].decode(step.body)
    except (msgspec.MsgspecError, RecursionError, UnicodeDecodeError) as error:
        raise ValueError(f"the data of a {step.kind} step does not decode: {error}") from None
    if step.kind == REST and not re.fullmatch("[0-9a-f]{32}", step.label):
        raise Refused("InvalidStep", f"{step.label!r} is not the id of a chain")
    values: tuple[msgspec.Raw, ...] = ()
    duration_ms = 0
    match body:
        case int():
            duration_ms = body
        case Noted(state, value):
            values = (value,)
            if state not in (DONE, "failed"):
                raise Refused(
                    "InvalidStep",
                    f"the step {step.label!r} must end as done or failed, not as {state!r}",
                )
        case tuple():
            values = tuple([value for operation in body for value in operation.values])
        case Question():
            values = (body.about, *body.default)
            duration_ms = body.timeout_ms
    if not 0 <= duration_ms <= DURATION_LIMIT_MS:
        raise Refused(
            "InvalidStep",
            f"{step.kind} {step.label!r}: a duration of {duration_ms} ms is out of range",
        )
    try:
        for value in values:
            check_value(value)
    except NotAValue as error:
        raise Refused("InvalidStep", f"{step.kind} {step.label!r}: {error}") from None
    return body


def withdrawal_of(step: Step) -> Withdrawal:
    """Decode the body of a `WITHDRAW` step.

    Raises:
        ValueError: The body is malformed.
    """
    try:
        withdrawal = msgspec.msgpack.decode(step.body, type=Withdrawal)
    except (msgspec.MsgspecError, RecursionError, UnicodeDecodeError) as error:
        raise ValueError(f"the data of a {step.kind} step does not decode: {error}") from None
    if withdrawal.kind not in STEP_KINDS or not all((step.place, *withdrawal.others)):
        raise ValueError(
            f"the request to cancel the {withdrawal.kind!r} step at {step.place!r} has an unknown "
            "kind or an empty place"
        )
    return withdrawal


def request_of(step: Step) -> Report | BookingWanted:
    """Decode the body of a `SPEND` or `LIMIT` step.

    Raises:
        ValueError: The body is malformed.
    """
    try:
        if step.kind == SPEND:
            return msgspec.msgpack.decode(step.body, type=Report)
        return msgspec.msgpack.decode(step.body, type=BookingWanted)
    except (msgspec.MsgspecError, RecursionError) as error:
        raise ValueError(f"the data of a {step.kind} step does not decode: {error}") from None
