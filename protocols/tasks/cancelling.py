"""Signed cancellations: the peer at which a user cancels a task signs the request.

The signature is stored with the task's end. It proves which peer sent the request. The user's name
rests on that peer's word alone.
"""

from typing import NamedTuple

import msgspec

from protocols.errors import Malformed
from protocols.identity import Keyring, text_id
from protocols.machine import MILLISECOND_NS, Now
from protocols.tasks.commands import CancelTasks
from protocols.tasks.messages import Cancelled, CancelTask
from protocols.wire import Signed, decode_as, encode, tag_of

CANCELLED = tag_of(Cancelled)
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
    signature = keyring.sign(CANCELLED, said)
    return CancelTask(
        number, command.task, said, signature, command.force, gives_up=command.gives_up
    )


def judged(keyring: Keyring, link: bytes, message: CancelTask) -> Cancellation:
    """Verify a peer's request to cancel a task, and return the cancellation.

    Raises:
        Malformed: The peer did not sign the request, or signed it for another task.
    """
    if not keyring.verify(CANCELLED, link, message.said, message.signature):
        raise Malformed("a cancellation is not signed by its sender")
    said = decode_as(_decoder, message.said, "who cancels a task")
    if said.task != message.task:
        raise Malformed("a cancellation was signed for another task")
    envelope = encode(Signed(CANCELLED, link, message.said, message.signature))
    return Cancellation(
        said.reason, f"{text_id(link)} {said.user}", envelope, message.force, message.gives_up
    )


def _cut(text: str, limit: int) -> str:
    return text.encode(errors="replace")[:limit].decode(errors="ignore")
