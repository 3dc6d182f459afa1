"""The rules of a task's mailbox: what it accepts, what closing it returns, and what is reported.

Invariants:
    unread-is-reported: a task that ends with unread messages keeps them, and has a warning.
    closed-stays: a closed mailbox accepts no new message, also after a continue-as-new or redrive.
"""

from collections import Counter
from collections.abc import Collection

import msgspec
from msgspec.structs import replace

from mesh.definitions.limits import CLOSING_BYTES, RECEIPT_MESSAGE, NotAValue, check_value
from mesh.definitions.quantities import size_text
from protocols.errors import Refused
from protocols.tasks.bounds import call_digest
from protocols.tasks.messages import ANSWER_LIMIT, CLOSE, DONE, OPEN, RECEIVE
from protocols.tasks.parameters import MAIL_BYTES, MAIL_LIMIT
from protocols.tasks.records import StepSnapshot
from protocols.tasks.state.steps import MAIL, Steps, busy, mail_size_of
from protocols.tasks.state.task import FAILED, UNFINISHED
from protocols.wire import encode

MESSAGE_ID_LIMIT = 64
NAME_LIMIT = 128
NAMES_SHOWN = 5
CLOSED = "MailboxClosed"
UNREAD = "it ended with "
"""The start of the warning about unread messages."""
_left_decoder = msgspec.msgpack.Decoder(list[tuple[str, str, msgspec.Raw, bytes]])


class Summary(msgspec.Struct, frozen=True, array_like=True):
    """A mailbox's totals, with which a new message is accepted without reading the others.

    Attributes:
        next_rank: The rank of a paged-out task's next row.
        awaited: The names that a paged-out task waits for, or None if they are too many to list.
    """

    unread: int
    size: int
    is_closed: bool
    next_rank: int = 0
    awaited: tuple[str, ...] | None = None


def summary_of(steps: Steps) -> Summary:
    """Return the totals of a mailbox that is in memory."""
    return Summary(len(steps.mail), steps.mail_size, steps.status.mailbox_closed_at is not None)


def letter_of(
    message_id: str,
    name: str,
    value: msgspec.Raw,
    by: str,
    wall: int,
    heard: bytes,
    vector: bytes = b"",
) -> StepSnapshot:
    """Return a message for a task in the form in which its mailbox stores it.

    Raises:
        Refused: TooLarge.
    """
    if len(value) > ANSWER_LIMIT:
        raise Refused(
            "TooLarge",
            f"a message can have at most {size_text(ANSWER_LIMIT)}: put its value into a blob",
        )
    if not 0 < len(message_id) <= MESSAGE_ID_LIMIT or len(name) > NAME_LIMIT:
        raise Refused(
            "TooLarge",
            f"a message's name can have at most {NAME_LIMIT} characters, and its id must have "
            f"1 to {MESSAGE_ID_LIMIT}",
        )
    return StepSnapshot(
        message_id, MAIL, name, OPEN, value.copy(), begun_wall_ns=wall,
        fingerprint=call_digest("", name, "", value), by=by, heard=heard, vector=vector,
    )  # fmt: skip


def is_repeat(letter: StepSnapshot, known: StepSnapshot | None) -> bool:
    """Return whether a message is a duplicate of `known`, the one stored under the same id.

    Raises:
        Refused: KeyConflict.
    """
    if known is None:
        return False
    if known.label != letter.label or known.fingerprint not in (b"", letter.fingerprint):
        raise Refused(
            "KeyConflict",
            f"the key {letter.place!r} was used for another message to this task: use one key "
            "for one name and value",
        )
    return True


def check_new(
    task: str, state: str, mailbox: Summary, letter: StepSnapshot, is_awaited: bool
) -> None:
    """Refuse a new message that a task cannot take. One that a step waits for needs no room.

    Raises:
        Refused: Ended, MailboxClosed, or Busy if the mailbox is full.
    """
    if state not in UNFINISHED:
        raise Refused("Ended", f"the task {task} has ended: {state}")
    if is_awaited or letter.label == RECEIPT_MESSAGE:
        return
    if mailbox.is_closed:
        raise Refused(
            CLOSED, f"the task {task} has closed its mailbox: send the message to a new run"
        )
    if mailbox.unread >= MAIL_LIMIT:
        raise busy(
            f"this task already has {MAIL_LIMIT} unread messages, which is the limit: try "
            "again when it has received some"
        )
    if mailbox.size + mail_size_of(letter) > MAIL_BYTES:
        raise busy(
            "the unread messages of this task would be over the limit of "
            f"{size_text(MAIL_BYTES)}: try again when it has received some, or put the value into "
            "a blob"
        )


def closing_portion(steps: Steps) -> list[StepSnapshot]:
    """Return the oldest unread messages, as many as one step may take on closing a mailbox.

    A `CLOSE` step hands them to the handler. If further messages are left, these have at least
    `CLOSING_BYTES`.
    """
    letters: list[StepSnapshot] = []
    size = 0
    for letter in steps.mail.values():
        if size < CLOSING_BYTES:
            letters.append(letter)
            size += len(letter.value) + len(f"{letter.place}{letter.label}".encode())
    return letters


def closing_value(letters: Collection[StepSnapshot]) -> msgspec.Raw:
    """Return the value of a `CLOSE` step: the id, name, value and packed value of each message.

    The values are packed as bytes only if together they are too deep or have too many items.
    """
    value = msgspec.Raw(encode([(each.place, each.label, each.value, b"") for each in letters]))
    try:
        check_value(value)
    except NotAValue:
        packed = [(each.place, each.label, None, bytes(each.value)) for each in letters]
        return msgspec.Raw(encode(packed))
    return value


def taken_by(step: StepSnapshot) -> dict[str, msgspec.Raw]:
    """Return the values of the messages that a step has taken, by their ids."""
    if step.state != DONE or step.kind not in (RECEIVE, CLOSE):
        return {}
    if step.kind == RECEIVE:
        return {step.source: step.value}
    left = _left_decoder.decode(step.value)
    return {key: msgspec.Raw(packed) if packed else value.copy() for key, _, value, packed in left}


def in_vain(receive: StepSnapshot, wall: int) -> StepSnapshot:
    """Return a receive step as failed, because the mailbox is closed and no message can come."""
    return replace(
        receive, state=FAILED, error_kind=CLOSED, ended_wall_ns=wall, due_wall_ns=0,
        error_message=f"no message {receive.label!r} can come, because the mailbox is closed",
    )  # fmt: skip


def unread_in_words(steps: Steps) -> str:
    """Describe the unread messages by their number and names, and without their values."""
    counts = Counter(each.label for each in steps.mail.values())
    names = [f"{count} named {name[:64]!r}" for name, count in counts.most_common(NAMES_SHOWN)]
    names += ["others"] * (len(counts) > NAMES_SHOWN)
    return f"{len(steps.mail)} unread message{'s' * (len(steps.mail) > 1)} ({', '.join(names)})"
