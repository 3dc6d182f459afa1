"""Builds the ops that stage an update, and those that publish or discard it (`staged_updates`).

Staging checks the update like any put, and fixes its timestamp and its expiry. So peers that
publish one update without knowing of each other make the same version, and a publication that comes
late loses to whatever was written after another one. Its turn also makes it lose to a delete.
"""

from msgspec.structs import replace

from protocols.blackboard.commands import Edit, FinishUpdate, Once, StageUpdate, WriteBoard
from protocols.blackboard.keys import REGISTER
from protocols.blackboard.log.ops import EncodedOp, Op, OrderedOp, Turn
from protocols.blackboard.values.policies import Policies
from protocols.blackboard.values.receipts import RECEIPT, RECEIPTS_KEY
from protocols.blackboard.values.replica import Replica
from protocols.blackboard.values.staged_updates import SOURCE, STAGED_MS, StagedUpdate, ops_at
from protocols.blackboard.values.turns import inherited
from protocols.blackboard.writes.edits import OpBuilder
from protocols.errors import Refused
from protocols.wire import encode


def require_register(key: str, type_: str) -> None:
    """Raise `Refused` unless a key of this type can be updated."""
    if type_ != REGISTER:
        raise Refused(
            "WrongType",
            f"{key} is a {type_}, and update takes a register: use that type's own writes, which "
            "merge, or another key",
        )


def update_ops(
    replica: Replica, command: WriteBoard, dot: tuple[bytes, int, int], wall_ms: int,
    policies: Policies,
) -> tuple[list[EncodedOp], list[EncodedOp]]:  # fmt: skip
    """Return the ops of a request with an `update`, numbered from `dot`, and any that they stage.

    Raises:
        Refused: The update is not possible, and nothing has changed.
    """
    step = command.update
    if isinstance(step, StageUpdate):
        trial = OpBuilder(replica, *dot, wall_ms, policies, cause=command.cause)
        trial.make(command.edits[0])
        builder = _UpdateBuilder(replica, *dot, wall_ms)
        builder.stage(step, trial.ops[-1][0])
        return builder.ops, trial.ops
    assert step is not None, "the request is a part of an update"
    turn = Turn(SOURCE, step.number, True)
    builder = _UpdateBuilder(replica, *dot, wall_ms, cause=command.cause, turn=turn)
    if step.staged is not None:
        # Readers would hide the value. The rest of the policy was checked when it was staged.
        policies.admit(step.staged.key)
        if (rule := policies.rule_for(step.staged.key, wall_ms)) is not None:
            rule.admit(step.staged.key, policies.roles())
        builder.publish(step.staged)
    builder.unstage(step)
    return builder.ops, []


class _UpdateBuilder(OpBuilder):
    def stage(self, step: StageUpdate, put: Op) -> None:
        """Append the pieces of an update that is to have the effect of `put`."""
        require_register(put.key, put.type)
        entry = self._replica.read(put.key, self._wall_ms)
        ends_ms = entry.expires_ms if entry is not None else 0
        new = put.value, put.embedding, ends_ms if step.keeps_expiry else put.expires_ms
        staged = replace(step.staged, read_ends_ms=ends_ms)
        if entry is None or new != (entry.value, entry.embedding, ends_ms):
            staged = replace(
                staged, value=new[0], embedding=new[1], expires_ms=new[2], stamp=put.stamp
            )
        for piece in staged.pieces():
            self._append_internal(
                RECEIPTS_KEY, RECEIPT, self._item_field(), piece, [], self._wall_ms + STAGED_MS
            )

    def publish(self, staged: StagedUpdate) -> None:
        """Append an update's put, if it has a value, and its receipt."""
        if staged.value:
            self.make(Edit(staged.key, "put", staged.value, "", REGISTER, 0, 0, staged.embedding))
        if self.ops and isinstance(put := self.ops[-1][0], OrderedOp) and not put.is_tombstone:
            earlier = inherited([put], put.turn, staged.turn)
            put = replace(put, stamp=staged.stamp, expires_ms=staged.expires_ms, earlier=earlier)
            self.ops[-1] = put, encode(put)
        once = Once(staged.id, self._wall_ms, settled=staged.settled)
        self.add_receipts(once, [], staged.remembered_ms)

    def unstage(self, step: FinishUpdate) -> None:
        """Append the deletes of an update's pieces. They come last, so they vouch for the rest."""
        for op in ops_at(self._replica, step.place):
            if op.writer == step.place.writer:
                self._append_internal(RECEIPTS_KEY, RECEIPT, op.field, b"", [op])
