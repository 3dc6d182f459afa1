"""The registers in which rival reactions claim a version of an entry before they write it back.

A register is a row on disk, in the partition that its name hashes to, and expires. A claim is one
commit. Nobody releases one: a rival replaces it once it has found that the holder has ended without
the write (`mesh/runtime/local_server/data/claims.py`).
"""

from typing import Annotated

import msgspec

from protocols.machine import SECOND_NS, Now
from protocols.tasks.expiry.values import ExpiringValues
from protocols.tasks.messages import TaskId
from protocols.tasks.request_table import ANY_MEMBER, RequestTable
from protocols.tasks.rows.partition import Partition
from protocols.tasks.rows.tables import decoded
from protocols.wire import CountField, encode

CLAIM_NS = 3600 * SECOND_NS
"""How long a claim is kept. A rival that comes later has the write itself, and yields to that."""


class Claimant(msgspec.Struct, frozen=True):
    """Identifies who claims the right to write an entry back: a reaction's run, and an attempt.

    The attempt is the one that is to write. It belongs to that run's task or to a descendant.
    """

    run: TaskId
    task: TaskId
    attempt: CountField


class ClaimVersion(msgspec.Struct, frozen=True, array_like=True, tag="claims.claim"):
    """Claims the right to write back an entry's version, in the register `name`.

    The claim succeeds if the register is empty, belongs to the same run, or still holds `replaces`.
    """

    name: Annotated[str, msgspec.Meta(max_length=64)]
    by: Claimant
    replaces: Claimant | None = None


class VersionClaims:
    """Decides the claims whose registers are in the partitions that are led here."""

    def __init__(self, expiring: ExpiringValues) -> None:
        self._expiring = expiring

    def add_requests(self, table: RequestTable) -> None:
        """Have these requests answered."""
        table.add(ClaimVersion, self.claim, ANY_MEMBER)

    def claim(self, link: bytes, partition: Partition, request: ClaimVersion, now: Now) -> Claimant:
        """Claim the right to write an entry's version back, and return who has that right now.

        The requester gets it unless another run holds it, and `request.replaces` does not name that
        holder. If a later attempt at the requester's own task holds it, that attempt keeps it.
        """
        name, by = f"claims/{request.name}", request.by
        stored = self._expiring.get(partition.number, name)
        holder: Claimant | None = decoded(stored, Claimant, None)
        if holder is not None and holder != request.replaces:
            # A later attempt is stored, so that a rival that saw the run ended before a redrive
            # cannot take it.
            is_repeat = holder.task == by.task and holder.attempt >= by.attempt
            if holder.run != by.run or is_repeat:
                return holder
        self._expiring.put(partition.number, name, encode(by), CLAIM_NS, now)
        return by
