"""Cancels a task and its descendants.

1. The peer at which a user cancels the task signs the request (`cancellation`), and sends it to the
   task's leader like a lookup.
2. The leader verifies the signature (`judged`), and stops the task (`Cancels`). A running attempt
   is called off at its worker. A workflow with undo steps runs these first, unless it is forced.
3. The task's end stops its descendants, as a failure or an expiry does (`lifecycle/stopping.py`).
4. The answer leaves once the change is committed.

The signature is stored with the task's end. It proves which peer sent the request. The user's name
rests on that peer's word alone.
"""

from typing import NamedTuple

import msgspec

from protocols.errors import Malformed
from protocols.identity import Keyring, text_id
from protocols.machine import MILLISECOND_NS, Now
from protocols.tasks.commands import CancelTasks
from protocols.tasks.context import LeaderContext
from protocols.tasks.lifecycle.attempts import Attempts
from protocols.tasks.lifecycle.stopping import Stopping
from protocols.tasks.messages import PENDING, Cancelled, CancelTask, Redirect, TaskFound
from protocols.tasks.operations.queries import Queries
from protocols.tasks.pause_table import RUN
from protocols.tasks.placement.gate import Gate
from protocols.tasks.state.local_store import LocalStore
from protocols.tasks.state.task import CANCELLED, UNFINISHED, Task
from protocols.wire import Signed, decode_as, encode, tag_of

SIGNED_TAG = tag_of(Cancelled)
"""The tag under which the cancelling peer signs."""
USER_BYTES, REASON_BYTES = 128, 640
"""The maximum sizes of the signed user name and reason. Longer texts are truncated."""
_decoder = msgspec.msgpack.Decoder(Cancelled)


class Cancellation(NamedTuple):
    """Why a task is cancelled, and by whom. `by` and `signature` are as in `records.End`."""

    reason: str
    by: str
    signature: bytes
    force: bool = False
    """Whether a workflow ends without running its undo steps."""
    gives_up: bool = False
    """Its caller only stops waiting, so a turn goes on for the calls that it has read."""


def cancellation(keyring: Keyring, number: int, command: CancelTasks, now: Now) -> CancelTask:
    """Build the signed message that asks a task's leader to cancel it for a user of this peer."""
    user, reason = _cut(command.user, USER_BYTES), _cut(command.reason, REASON_BYTES)
    said = encode(Cancelled(command.task, user, reason, now.wall_ns // MILLISECOND_NS))
    signature = keyring.sign(SIGNED_TAG, said)
    return CancelTask(
        number, command.task, said, signature, command.force, gives_up=command.gives_up
    )


def judged(keyring: Keyring, link: bytes, message: CancelTask) -> Cancellation:
    """Verify a peer's request to cancel a task, and return the cancellation.

    Raises:
        Malformed: The peer did not sign the request, or signed it for another task.
    """
    if not keyring.verify(SIGNED_TAG, link, message.said, message.signature):
        raise Malformed("a cancellation is not signed by its sender")
    said = decode_as(_decoder, message.said, "who cancels a task")
    if said.task != message.task:
        raise Malformed("a cancellation was signed for another task")
    envelope = encode(Signed(SIGNED_TAG, link, message.said, message.signature))
    return Cancellation(
        said.reason, f"{text_id(link)} {said.user}", envelope, message.force, message.gives_up
    )


class Cancels:
    """Verifies requests to cancel tasks at their leader, stops the tasks, and answers."""

    def __init__(
        self,
        context: LeaderContext,
        keyring: Keyring,
        attempts: Attempts,
        stopping: Stopping,
        local: LocalStore,
        queries: Queries,
        gate: Gate,
    ) -> None:
        self._keyring = keyring
        self._attempts = attempts
        self._stopping = stopping
        self._local = local
        self._stand_ins = context.hooks.stand_ins
        self._queries = queries
        self._gate = gate
        self._outbox = context.outbox

    def answer(self, link: bytes, message: CancelTask, task: Task, now: Now) -> None:
        """Cancel a task for a member, and answer with the task's state after that."""
        try:
            verified = judged(self._keyring, link, message)
        except Malformed as error:
            self._outbox.blame(link, str(error))
            return
        self._cancel(task, verified, now)
        if self._local.may_have_unseen_twin(task, now.monotonic_ns):
            self._outbox.send(link, Redirect(message.request, PENDING))
        else:
            self._outbox.send(link, TaskFound(message.request, self._queries.shown(task, now)))

    def _cancel(self, task: Task, verified: Cancellation, now: Now) -> None:
        reason, by, signature, force, gives_up = verified
        if task.state not in UNFINISHED:
            self._stopping.stop_below(task.id, "its parent was cancelled")
        elif gives_up and task.turn.steered:
            for stand_ins in self._stand_ins:
                stand_ins.abandon(task, reason, now)
        else:
            self._attempts.stop(
                task, CANCELLED, "Cancelled", reason, now, by=by, signature=signature
            )
            if force and task.state in UNFINISHED:
                self._attempts.skip_undo(task, now)
            if (RUN, task.id, "") in self._gate.pauses.by_target:
                self._gate.recheck_all()  # The pause of a cancelled run holds nothing.


def _cut(text: str, limit: int) -> str:
    return text.encode(errors="replace")[:limit].decode(errors="ignore")
