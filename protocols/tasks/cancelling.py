"""Whose a cancellation is: the peer at which somebody cancels signs it, as it signs answers.

The signature is kept with the task's end. It proves the peer, which alone says who the person was.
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
"""Under which tag the cancelling peer signs."""
USER_BYTES, REASON_BYTES = 128, 640
"""Of what is signed; what is longer is cut."""
_decoder = msgspec.msgpack.Decoder(Cancelled)


class Cancellation(NamedTuple):
    """Why a task is cancelled, and by whom: `by` and `signature` as `records.End` has them."""

    reason: str
    by: str
    signature: bytes
    force: bool = False
    """A workflow ends without running its undo steps."""


def cancellation(keyring: Keyring, number: int, command: CancelTasks, now: Now) -> CancelTask:
    """What this peer says to whoever keeps a task that somebody here wants cancelled."""
    user, reason = _cut(command.user, USER_BYTES), _cut(command.reason, REASON_BYTES)
    said = encode(Cancelled(command.task, user, reason, now.wall_ns // MILLISECOND_NS))
    return CancelTask(number, command.task, said, keyring.sign(CANCELLED, said), command.force)


def judged(keyring: Keyring, link: bytes, message: CancelTask) -> Cancellation:
    """What a peer says that wants a task cancelled.

    Raises:
        Malformed: it did not sign that.
    """
    if not keyring.verify(CANCELLED, link, message.said, message.signature):
        raise Malformed("a cancellation that it did not sign")
    said = decode_as(_decoder, message.said, "who cancels a task")
    if said.task != message.task:
        raise Malformed("a cancellation that it signed for another task")
    envelope = encode(Signed(CANCELLED, link, message.said, message.signature))
    return Cancellation(said.reason, f"{text_id(link)} {said.user}", envelope, message.force)


def _cut(text: str, limit: int) -> str:
    return text.encode(errors="replace")[:limit].decode(errors="ignore")
