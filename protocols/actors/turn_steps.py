"""Carries out the steps that only turns have: memory operations, release, acquire and steer.

A step's effect and its record are one commit, so the effect happens exactly once. A step that
cannot be carried out is recorded as failed, so that a replay sees the same error.

A turn's partial answer is no step. Its attempts report it, and `Mailboxes` appends it in the commit
that passes on the key of a cancelled turn. Any change that the turn makes to that list discards it.
"""

from typing import Annotated

import msgspec
from msgspec.structs import replace

from mesh.definitions.limits import DEFERRED_STEPS, SENSITIVE_PREFIX
from protocols.actors.mailboxes import Mailboxes, acquired, turn_in
from protocols.actors.memory import INVALID, READS, Memory
from protocols.errors import Refused
from protocols.machine import Now
from protocols.tasks.context import LeaderContext
from protocols.tasks.messages import (
    ACQUIRE,
    DONE,
    MEMORY,
    OPEN,
    RELEASE,
    Operations,
    PartialAnswer,
    Step,
)
from protocols.tasks.placement.gate import Gate
from protocols.tasks.records import StepSnapshot
from protocols.tasks.rows.tables import UNREADABLE
from protocols.tasks.skill_specs import fault_of
from protocols.tasks.skills.sensitive_schemas import SENSITIVE_VALUE
from protocols.tasks.state.attempt_request import AttemptRequest
from protocols.tasks.state.steps import body_of, busy
from protocols.tasks.state.task import FAILED, Task, steps_of
from protocols.wire import encode

_deferred = msgspec.msgpack.Decoder(Annotated[list[Step], msgspec.Meta(max_length=DEFERRED_STEPS)])
OVERWRITES = ("set", "delete", "pop", "clear")
FINGERPRINT_BYTES = 512
"""The longest fingerprint that messages can carry."""


class TurnSteps:
    """Carries out the memory, release, acquire and steer steps of one leader's actor turns."""

    def __init__(self, context: LeaderContext, gate: Gate, mailboxes: Mailboxes) -> None:
        self._partitions = context.partitions
        self._gate = gate
        self._store = context.store
        self._mailboxes = mailboxes

    def carry_out(self, task: Task, step: Step, operations: Operations, now: Now) -> StepSnapshot:
        """Carry out a new step, and return the record that the caller must store with it.

        Raises:
            Refused: The step has had no effect, and is not to be recorded.
        """
        turn, mailboxes = task.bounds.turn, self._mailboxes
        if turn is None or not task.envelope.is_workflow or (turn.is_query and step.kind != MEMORY):
            raise Refused("InvalidStep", f"only the handler of an actor has {step.kind} steps")
        kept = StepSnapshot(
            step.place, step.kind, step.label, DONE, begun_wall_ns=now.wall_ns,
            ended_wall_ns=now.wall_ns, fingerprint=step.fingerprint,
        )  # fmt: skip
        if step.kind == ACQUIRE:
            if mailboxes.acquire(task, now):
                return replace(kept, value=acquired(task))
            return replace(kept, state=OPEN, ended_wall_ns=0)
        if step.kind == RELEASE:
            if not mailboxes.release(task, now):
                raise busy("the actor's next turn is being loaded: try again shortly")
            return kept
        if task.ending is not None and not (turn.is_query or mailboxes.acquire(task, now)):
            raise busy("the undo steps wait for the actor's key: try again shortly")
        try:
            if step.kind == MEMORY:
                value = self._apply(task, operations, now)
            else:
                value = [call.input for call in mailboxes.steer(task, now)]
        except Refused as error:
            return replace(kept, state=FAILED, error_kind=error.kind, error_message=error.message)
        encoded = encode(value)
        if SENSITIVE_PREFIX in encoded and not kept.fingerprint.startswith(SENSITIVE_VALUE):
            # The handler cannot know beforehand that it will read a value which is marked.
            kept = replace(
                kept, fingerprint=(SENSITIVE_VALUE + kept.fingerprint)[:FINGERPRINT_BYTES]
            )
        return replace(kept, value=msgspec.Raw(encoded))

    def peek(self, request: AttemptRequest, now: Now) -> None:
        """Read an actor's memory for a query, without recording a step.

        Like a step's answer, the result is sent only once a majority has confirmed the leader.

        Raises:
            Refused: The task is no query, or the memory cannot be read in that way.
            ValueError: The request is malformed.
        """
        task = request.task
        turn, operations = task.bounds.turn, body_of(replace(request.step, kind=MEMORY))
        if turn is None or not (turn.is_query and task.envelope.is_workflow):
            raise Refused("InvalidStep", "only a query can read the memory without a step")
        assert isinstance(operations, tuple), "that is the body of a memory step"
        self._partitions.confirm(task.partition)
        request.reply(self._apply(task, operations, now))

    def snapshot(self, task: Task) -> bytes:
        """Return a copy of the actor's memory for a new attempt, or no bytes if it gets none.

        With the copy, the attempt can defer its memory steps until it reports its outcome.
        """
        if not task.turn.holds_key or task.steps is not None or not task.envelope.is_workflow:
            return b""
        actors = self._partitions.by_number[task.partition].actors
        return Memory(actors, self._mailboxes.actor_of(task)).snapshot()

    def commit_deferred(self, task: Task, encoded: bytes, now: Now) -> str:
        """Apply and record the memory steps sent with an outcome. Return an error text, or ""."""
        steps = task.steps = steps_of(task)
        before = steps.size
        try:
            for step in _deferred.decode(encoded):
                operations = body_of(step)
                if not isinstance(operations, tuple) or step.place in steps.by_place:
                    return "only new memory steps can be deferred"
                steps.put(kept := self.carry_out(task, step, operations, now))
                if kept.state != DONE:
                    return kept.error_message
        except (Refused, ValueError, *UNREADABLE) as error:
            return str(error)
        finally:
            self._store.steps_bytes += steps.size - before
        return ""

    def note_partial(self, task: Task, partial: PartialAnswer) -> None:
        """Store a turn's partial answer, which is added to the memory if the turn is cancelled."""
        if not task.turn.has_arrived:
            return
        recorded = steps_of(task).by_place
        is_valid = partial.item and fault_of(None, msgspec.Raw(partial.item)) is None
        is_kept = is_valid and not any(place in recorded for place in partial.unless)
        self._gate.note_turn(task, partial=(partial.name, partial.item) if is_kept else None)

    def _apply(self, task: Task, operations: Operations, now: Now) -> list[object]:
        reads = [operation.verb in READS for operation in operations]
        if not (all(reads) or task.turn.holds_key):
            raise Refused(
                INVALID,
                "a query cannot change an actor's memory: use a handler"
                if turn_in(task).is_query
                else (
                    "this turn has released its actor's key: change the memory after the "
                    "`ctx.actor.released()` block"
                ),
            )
        actor = self._mailboxes.actor_of(task)
        # Only undo steps get here with `seen`, because the mailbox checks other redriven turns.
        if task.turn.seen == (actor.memory, actor.revision):
            self._gate.note_turn(task, seen=None)
        elif task.turn.seen is not None and any(each.verb in OVERWRITES for each in operations):
            raise Refused(
                "MemoryChanged",
                "the actor's memory has changed since this turn ended, so the undo step could "
                "destroy what later turns wrote; correct the memory with a new call",
            )
        if task.ending is not None and any(
            each.verb in OVERWRITES and each.count < task.turn.overtaken for each in operations
        ):
            raise Refused(
                "MemoryChanged",
                "other turns changed the actor's memory while this turn had released the key, so "
                "the undo step could destroy what they wrote; correct the memory with a new call",
            )
        results = Memory(self._partitions.change(task.partition).actors, actor).apply(operations)
        if not all(reads):
            self._mailboxes.save(task, actor, now)
        if (partial := task.turn.partial) and any(
            each.verb == "clear" or (each.name == partial[0] and each.verb not in READS)
            for each in operations
        ):
            self._gate.note_turn(task, partial=None)
        has_read = any(reads) or any(operation.verb == "pop" for operation in operations)
        if has_read and task.turn.holds_key and not task.turn.has_read:
            self._gate.note_turn(task, has_read=True)
        return results
