"""The open segment: requests that have been accepted, and wait to be signed together.

Ops are built from the replica, which does not show the open segment. So a request joins that
segment only if none of its ops could change what the request does, or whether it is refused. It
then gets the same ops and the same answer as if the earlier requests had been applied.

A member that is short of room refuses whole segments, but still takes coordination and deletes
(`quota`). Those therefore share a segment only with their like.

Invariants:
    board-shared-is-independent: No request is built while the open segment has an op that it
        depends on.
"""

from typing import NamedTuple

from protocols.blackboard.commands import WriteBoard
from protocols.blackboard.keys import full_key
from protocols.blackboard.log.ops import EncodedOp
from protocols.blackboard.values.policies import Policies
from protocols.blackboard.values.receipts import is_receipt
from protocols.blackboard.values.replica import POLICIES_PREFIX, is_coordination, is_under
from protocols.machine import Instant

SHARED_BYTES = 48 * 1024
"""The most bytes of ops that requests share, so that their segment still fits one frame."""
SHARED_OPS = 256
"""The most ops that requests share, so that one `EntriesChanged` can name all their keys."""


class Share(NamedTuple):
    """The ops that answer one request, and what else its `BoardWritten` says."""

    request: int
    first: int
    size: int
    overtaken_by: int


class OpenSegment:
    """Ops that are numbered, but not signed, journalled, applied or sent yet.

    Attributes:
        began: When the first request came.
        must_sync: Whether any request has to survive a power cut.
    """

    def __init__(self, generation: int, began: Instant) -> None:
        self.generation = generation
        self.began = began
        self.ops: list[EncodedOp] = []
        self.shares: list[Share] = []
        self.size = 0
        self.must_sync = False
        self._keys: set[str] = set()
        self._identities: set[str] = set()
        self._kind = (False, False)

    def add(self, command: WriteBoard, ops: list[EncodedOp], overtaken_by: int) -> None:
        """Append the ops of a request."""
        if command.may_share and not self.ops:
            self._kind = _kind_of(ops)
        self.shares.append(Share(command.request, ops[0][0].sequence, len(ops), overtaken_by))
        self.ops += ops
        self.must_sync |= command.durability == "disk"
        for op, encoded in ops:
            self.size += len(encoded)
            self._keys.add(op.key)
        if command.once is not None:
            self._identities.update(filter(None, (command.once.id, command.once.settled)))

    def has_room_for(self, ops: list[EncodedOp]) -> bool:
        """Return whether a further request's ops fit, and are of the same kind."""
        return (
            len(self.ops) + len(ops) <= SHARED_OPS
            and self.size + sum([len(encoded) for _, encoded in ops]) <= SHARED_BYTES
            and _kind_of(ops) == self._kind
        )

    def may_stay_open(self, newest: list[EncodedOp]) -> bool:
        """Return whether others may follow the newest request. Any may depend on a policy."""
        is_full = len(self.ops) >= SHARED_OPS or self.size > SHARED_BYTES // 2
        return not (is_full or any(op.key.startswith(POLICIES_PREFIX) for op, _ in newest))

    def affects(self, command: WriteBoard, policies: Policies, wall_ms: int) -> bool:
        """Return whether a request reads a key, a receipt or a quota that these ops change.

        Raises:
            Refused: BadKey.
        """
        if command.update is not None:
            return True
        once, replaces = command.once, command.replaces
        if once is not None and not self._identities.isdisjoint((once.id, once.settled)):
            return True
        if replaces is not None and replaces.key in self._keys:
            return True
        for edit in command.edits:
            if (key := full_key(edit.key)) in self._keys:
                return True
            rule = policies.rule_for(key, wall_ms)
            has_quota = rule is not None and rule.policy.quota_bytes
            if rule and has_quota and any(is_under(each, rule.prefix) for each in self._keys):
                return True
        return False


def _kind_of(ops: list[EncodedOp]) -> tuple[bool, bool]:
    """Return whether all of a request's ops are coordination, and whether it only deletes."""
    return (
        all(is_coordination(op) for op, _ in ops),
        all(op.is_tombstone or is_receipt(op) for op, _ in ops),
    )
