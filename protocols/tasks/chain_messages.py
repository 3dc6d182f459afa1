"""What the engine records and tells about a chain as its tasks change (`rows/chain_rows.py`).

`protocols/chains` reports, cancels and expires chains from these records.
"""

from typing import Annotated, Literal

import msgspec

from mesh.definitions.limits import LISTED_WRITES_LIMIT
from mesh.definitions.written_parts import PARTS_LIMIT
from protocols.wire import CountField, Message, NameField, TextField

WRITTEN_LIMIT = 8192
"""How many written keys one partition, and also one leader, lists for a report."""

Digest = Annotated[bytes, msgspec.Meta(min_length=16, max_length=16)]
PartitionNumber = Annotated[int, msgspec.Meta(ge=0, lt=256)]
Partitions = Annotated[tuple[PartitionNumber, ...], msgspec.Meta(max_length=256)]
TargetName = Annotated[str, msgspec.Meta(max_length=256)]
Target = tuple[Literal["entry", "topic"], TargetName]
MoreWritten = Annotated[tuple[Target, ...], msgspec.Meta(max_length=LISTED_WRITES_LIMIT + 1)]
"""What an attempt has written and does not list in `bounds.Written`."""
Parts = Annotated[
    tuple[Annotated[int, msgspec.Meta(ge=0, lt=2**34)], ...], msgspec.Meta(max_length=PARTS_LIMIT)
]
WrittenParts = Annotated[
    tuple[tuple[TargetName, Parts], ...], msgspec.Meta(max_length=WRITTEN_LIMIT)
]
"""The keys that were not just written as a whole, with their parts (`written_parts.py`)."""


class ChainHead(msgspec.Struct, frozen=True, array_like=True):
    """The record of a posted chain, which is stored in the chain's home partition.

    Attributes:
        fingerprint: Identifies the entries and options.
        claim: The id that its last poster has proposed, at the time `posted_ms`.
        is_written: That poster has reported that the entries are written.
        is_erased: This only keeps a late repetition from posting an erased chain again.
        has_ledger: It was posted under mesh version 11 or later, so the tallies have its bill.
    """

    key: Digest
    owner: NameField
    fingerprint: Annotated[bytes, msgspec.Meta(max_length=32)]
    claim: Digest
    posted_ms: CountField
    is_written: bool = False
    is_erased: bool = False
    has_ledger: bool = False


class ChainFailure(msgspec.Struct, frozen=True, array_like=True):
    """A task of a chain that has ended without a result, and the key or topic that started it.

    If `task` is empty, a write was lost or the post was interrupted, and `source` says which. In a
    report's notices, it means that the reaction `skill` has missed the entry `source` because of
    `error_kind`.
    """

    task: NameField
    skill: NameField
    source: TextField
    error_kind: NameField


class ChainGap(ChainFailure, frozen=True, array_like=True):
    """A chain's task whose result is incomplete. For a join, `lacks` names the missing parts."""

    lacks: TextField = ""


class ChainMark(msgspec.Struct, frozen=True, array_like=True):
    """A partition's stored record that a chain is cancelled, and by whom.

    A chain that was not posted is identified by the `Cause.chain` of its tasks.
    """

    by: NameField
    is_posted: bool = True


class ChainStirred(Message, frozen=True, array_like=True, tag="tasks.chain-stirred"):
    """Tells a chain's waiter that a partition's tasks have ended since the last polling wave."""

    chain: Digest
    partition: PartitionNumber
