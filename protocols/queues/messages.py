"""The requests of takers to the leaders of partitions, and their answers."""

import hashlib
from typing import Annotated, Literal

import msgspec

from mesh.definitions.limits import AFTER_LIMIT, WORK_LISTED_LIMIT, Tags
from protocols.sources import SourcesField
from protocols.tasks.bounds import Amounts, LeaseMs
from protocols.tasks.messages import NIL, TakerLabels, TaskId
from protocols.wire import CountField, NameField, TextField, encode

OFFERS_LIMIT = 16
"""How many tasks a leader offers at once, so that takers who ask together all get one."""

Action = Literal["renew", "finish", "fail", "reject", "give back"]
"""What a taker reports. After ``fail`` a task may be retried, and after ``reject`` it is not."""


def lot_of(principal: str, secret: str) -> str:
    """Return the lot under which a taker's attempt is stored: a hash of principal and secret.

    That binds the attempt's ticket to the principal.

    Whoever may see a task sees this name, and cannot derive the ticket from it.
    """
    digest = hashlib.blake2b(encode((principal, secret)), digest_size=12, person=b"mesh ticket")
    return f"taken-{digest.hexdigest()}"


class FindWork(msgspec.Struct, frozen=True, array_like=True, tag="work.find"):
    """Asks which of a queue's tasks a taker with these labels could get.

    If the taker already holds a task under `lot`, the answer offers only that task.
    """

    queue: NameField
    labels: TakerLabels = ()
    lot: NameField = ""


class Offer(msgspec.Struct, frozen=True, array_like=True):
    """A ready task that a leader offers to a taker.

    `attempts` is how many attempts it has had, and `place` counts the tasks before it there.
    """

    task: TaskId
    attempts: CountField
    priority: int = 0
    place: CountField = 0
    accepted_wall_ns: int = 0

    @property
    def order(self) -> tuple[int, int, int]:
        """The key by which the offers of several leaders are sorted, the best first."""
        return -self.priority, self.place, self.accepted_wall_ns


Offers = Annotated[tuple[Offer, ...], msgspec.Meta(max_length=OFFERS_LIMIT)]


class WorkFound(msgspec.Struct, frozen=True, array_like=True):
    """The answer to `FindWork`: the tasks that a partition offers to the taker.

    Attributes:
        is_held: The only offer is the task that the taker holds already.
        digest: That of the queue's declaration, as this leader knows it.
    """

    offers: Offers = ()
    is_held: bool = False
    digest: bytes = b""


class TakeWork(msgspec.Struct, frozen=True, array_like=True, tag="work.take"):
    """Asks to lease the first of these offered tasks that is still free.

    A repeated request gets the same task.
    """

    queue: NameField
    offers: Offers
    lot: Annotated[str, msgspec.Meta(pattern=r"\Ataken-[0-9a-f]{24}\Z")]
    taker: NameField
    lease_ms: LeaseMs


class WorkItem(msgspec.Struct, frozen=True, array_like=True):
    """A queue's task, as a taker sees it.

    Attributes:
        state: ``ready``, ``blocked`` or ``held``; after a report also the task's own state.
        input: In a list it is left out if it is large or sensitive.
        lease_ends_ms: When the lease of `taker` ends, by the leader's wall clock, or 0.
        last_error: How the last attempt has failed, if it has.
        fencing_token: That of the newest take, or 0 if that is `attempts`.
    """

    task: TaskId
    queue: NameField
    state: NameField
    input: msgspec.Raw = NIL
    attempts: CountField = 0
    retries_left: CountField = 0
    priority: int = 0
    accepted_wall_ns: int = 0
    requires: TakerLabels = ()
    tags: Tags = ()
    after: Annotated[tuple[TaskId, ...], msgspec.Meta(max_length=AFTER_LIMIT)] = ()
    taker: NameField = ""
    lease_ends_ms: int = 0
    waits_for: TextField = ""
    progress: TextField = ""
    last_error: TextField = ""
    fencing_token: CountField = 0


class WorkTaken(msgspec.Struct, frozen=True, array_like=True):
    """The answer to `TakeWork`: the task that was leased, or None if others were faster."""

    item: WorkItem | None = None


class ReportWork(msgspec.Struct, frozen=True, array_like=True, tag="work.report"):
    """Renews or ends the attempt that a ticket names. The answer is a `WorkItem`.

    Attributes:
        text: The progress of a renewal, or why the attempt has failed.
        lease_ms: The length of the lease from now on, or None to keep it.
        spent: What the attempt has cost in all.
        source: The token that has made a result, if any. It is None in other reports.
    """

    task: TaskId
    attempt: CountField
    lot: NameField
    action: Action
    value: msgspec.Raw = NIL
    text: TextField = ""
    lease_ms: LeaseMs | None = None
    spent: Amounts | None = None
    source: SourcesField | None = None


class ListWork(msgspec.Struct, frozen=True, array_like=True, tag="work.list"):
    """Asks for the first `most` tasks of a queue in each of the three states."""

    queue: NameField
    most: Annotated[int, msgspec.Meta(ge=0, le=WORK_LISTED_LIMIT)]


class WorkListed(msgspec.Struct, frozen=True, array_like=True):
    """How many tasks a partition has in each state, and the first of them."""

    counts: Annotated[dict[NameField, CountField], msgspec.Meta(max_length=3)]
    items: Annotated[tuple[WorkItem, ...], msgspec.Meta(max_length=3 * WORK_LISTED_LIMIT)]
