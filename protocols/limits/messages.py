"""The messages about registers, spending and the cache, and a client's command for a register."""

from typing import Annotated, Literal

import msgspec

from mesh.definitions.extra_costs import Extras
from mesh.definitions.limits import UNITS
from protocols.sources import SourcesField
from protocols.tasks.bounds import Amount, Amounts, Bills, Budget, Duration
from protocols.tasks.messages import NIL, DigestField, PartitionField, TaskId
from protocols.wire import CountField, Message, NameField

RegisterKey = Annotated[str, msgspec.Meta(max_length=512)]
REGISTER_BYTES = 8 * 1024
RegisterValue = Annotated[bytes, msgspec.Meta(max_length=REGISTER_BYTES)]


class SwapWanted(Message, frozen=True, array_like=True, tag="tasks.swap-wanted"):
    """Compare-and-swap a register from `expected` to `wanted`. None means that it has no row.

    `writer` is a random id, and each writer numbers its swaps, so that a duplicate is recognised.
    """

    writer: CountField
    number: CountField
    key: RegisterKey
    expected: RegisterValue | None
    wanted: RegisterValue | None
    change: Annotated[bytes, msgspec.Meta(max_length=1024 * 1024)] = b""
    """For a budget, an encoded `money.balances.Change`, which replaces `wanted`."""
    is_blind: bool = False
    """The change is made whatever the register holds."""


class SwapAnswer(Message, frozen=True, array_like=True, tag="tasks.swap-answer"):
    """Whether a swap was made, what the register held after it, and the partition's time."""

    writer: CountField
    number: CountField
    is_made: bool
    value: RegisterValue | None
    time_ms: Amount
    verdicts: Annotated[bytes, msgspec.Meta(max_length=1024 * 1024)] = b""
    """What has become of the draws in a change."""


class SpendingReport(Message, frozen=True, array_like=True, tag="tasks.spending-report"):
    """Reports a voter's or a posted chain's run's total spending to the task that pays for it.

    See `money/spending_reports.py`.

    Attributes:
        spender: Identifies that task.
        payer: The task whose account is charged.
        totals: What limits count for it, and the unbilled part. `known` was acknowledged before.
        bills: For a voter, the principals and the posted chains whose bills the receiver adds to.
        extras: Its extras, if it has any, and the part of them that was acknowledged before.
    """

    partition: PartitionField
    spender: NameField
    payer: TaskId
    totals: tuple[Amounts, Amounts]
    known: tuple[Amounts, Amounts]
    bills: Bills | None
    extras: tuple[Extras, Extras] | None = None


class SpendingAck(Message, frozen=True, array_like=True, tag="tasks.spending-ack"):
    """The answer to `SpendingReport`: these totals are committed.

    If `totals` is None, the payer is stored in the other partition that `partition` names.
    """

    partition: PartitionField
    spender: NameField
    totals: tuple[Amounts, Amounts] | None
    extras: Extras | None = None


class ApprovalWanted(Message, frozen=True, array_like=True, tag="tasks.approval-wanted"):
    """Has the task `host` ask people for more of a budget that a voter has found used up.

    See `money/approvals.py`. `name` identifies the request, and `since_ms` the budget's register.
    The budget is used up in `unit`, after it has been raised `raised` times.
    """

    partition: PartitionField
    name: NameField
    host: TaskId
    budget: Budget
    unit: Annotated[int, msgspec.Meta(ge=0, lt=len(UNITS))]
    raised: Amount
    since_ms: Amount


class ApprovalTold(Message, frozen=True, array_like=True, tag="tasks.approval-told"):
    """People's answer to an `ApprovalWanted`. Until there is one, nothing is sent.

    Or else its host is ``elsewhere``, in the `partition` that this names, or ``unknown``.
    """

    partition: PartitionField
    name: NameField
    verdict: Literal["yes", "no", "elsewhere", "unknown"]


class PermitsWanted(Message, frozen=True, array_like=True, tag="tasks.permits-wanted"):
    """Asks a leader to update its partitions' counts of permits under one concurrency limit.

    The counts are in the limit's register. `scope` identifies the limit.
    """

    scope: Annotated[str, msgspec.Meta(pattern=r"\A[0-9a-f]{32}\Z")]


class CacheWanted(Message, frozen=True, array_like=True, tag="tasks.cache-wanted"):
    """Asks whether a peer has or is computing a call's result. If not, the sender computes it."""

    key: DigestField
    round: CountField


class CacheTold(Message, frozen=True, array_like=True, tag="tasks.cache-told"):
    """The answer to `CacheWanted`: wait (`is_busy`), a result valid for `left_ms`, or neither."""

    key: DigestField
    round: CountField
    is_busy: bool = False
    left_ms: Duration = 0
    value: msgspec.Raw = NIL
    confidence: Annotated[int, msgspec.Meta(ge=-1, le=1_000_000)] = -1
    source: Annotated[str, msgspec.Meta(max_length=64)] = ""
    """The task that has computed the result."""
    sources: SourcesField = ()
    """The parties that the result relies on, if a voter's call has computed it."""


class SwapRegister(msgspec.Struct, frozen=True):
    """Compare-and-swap a register from `expected` to `wanted`; answered by `RegisterSwapped`.

    None means that there is no value. If the two are equal, the register is only read.
    """

    request: int
    key: str
    expected: bytes | None
    wanted: bytes | None


KINDS = (
    SwapWanted, SwapAnswer, SpendingReport, SpendingAck, PermitsWanted, CacheWanted, CacheTold,
    ApprovalWanted, ApprovalTold,
)  # fmt: skip
FROM_LEADERS = (ApprovalTold, PermitsWanted, SpendingAck, SwapAnswer)
"""Only a partition's leader sends these, so the sender must have the right to hold replicas."""
