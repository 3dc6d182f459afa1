"""The messages that two peers exchange through a relay, and those that test their direct link."""

from collections.abc import Iterator, Sequence
from typing import Annotated

import msgspec

from protocols.identity import Keyring
from protocols.wire import (
    MESSAGE_LIMIT,
    MESSAGES_PER_FRAME_LIMIT,
    Codec,
    CountField,
    Message,
    PeerIdField,
    SignatureField,
    encode,
    tag_of,
)

BATCH_BYTES = 2 * MESSAGE_LIMIT
"""The most bytes of messages in one envelope."""
BODY_LIMIT = BATCH_BYTES + 256
ENVELOPE_LIMIT = BODY_LIMIT + 256
"""An envelope holds whole messages, so it may be longer than any of them."""


class Stamp(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A reading of one process's clock. Others hand it back, and only that process interprets it.

    Attributes:
        process: A number that the process drew when it started.
        at: Its monotonic time.
    """

    process: CountField
    at: CountField


class PathProbe(Message, frozen=True, array_like=True, tag="core.path-probe"):
    """Asks for an answer over the same path: the direct link, or the same relay."""

    stamp: Stamp


class PathAnswer(Message, frozen=True, array_like=True, tag="core.path-answer"):
    """Returns the stamp of a probe, and gives the prober a ticket for its batches."""

    echo: Stamp
    ticket: Stamp


class AnswerAround(PathAnswer, frozen=True, array_like=True, tag="core.answer-around"):
    """An answer that cannot take the path of its probe, because the prober is outbound-only.

    Attributes:
        relay: The member that has brought the probe, or no bytes if it came directly.
    """

    relay: Annotated[bytes, msgspec.Meta(max_length=32)]


class Batch(Message, frozen=True, array_like=True, tag="core.batch"):
    """Messages that would have been a frame on the direct link.

    Attributes:
        boot: The boot of the origin.
        ticket: A recent stamp of the target.
        sequence: It grows with each batch of the origin's process.
    """

    boot: CountField
    ticket: Stamp
    sequence: CountField
    messages: Annotated[tuple[msgspec.Raw, ...], msgspec.Meta(max_length=MESSAGES_PER_FRAME_LIMIT)]


class DetourEnded(Message, frozen=True, array_like=True, tag="core.detour-ended"):
    """Says that what follows on the direct link is newer than all batches up to `sequence`."""

    ticket: Stamp
    sequence: CountField


class Relayed(Message, frozen=True, array_like=True, tag="core.relayed"):
    """An envelope around a probe, an answer or a batch. The origin signs target and body."""

    origin: PeerIdField
    target: PeerIdField
    body: Annotated[bytes, msgspec.Meta(max_length=BODY_LIMIT)]
    signature: SignatureField


KINDS = (PathProbe, PathAnswer, AnswerAround, DetourEnded, Relayed)
"""The kinds that travel on a link."""
BODIES = Codec((PathProbe, PathAnswer, AnswerAround, Batch))
"""Decodes what an envelope holds."""
DOMAIN = tag_of(Relayed)
ENVELOPE_PREFIX = encode((DOMAIN, 0, 0, 0, 0))[:-4]
"""The first bytes of every encoded envelope."""


def envelope_for(keyring: Keyring, target: bytes, message: msgspec.Struct) -> bytes:
    """Return a message in a signed and encoded envelope."""
    body = encode(message)
    return encode(Relayed(keyring.peer, target, body, keyring.sign(DOMAIN, target + body)))


def is_authentic(keyring: Keyring, envelope: Relayed) -> bool:
    """Return whether the origin of an envelope has signed this body for this target."""
    signed = envelope.target + envelope.body
    return keyring.verify(DOMAIN, envelope.origin, signed, envelope.signature)


def in_batches(messages: Sequence[bytes]) -> Iterator[tuple[msgspec.Raw, ...]]:
    """Split encoded messages, in order, into groups that fit an envelope."""
    group: list[msgspec.Raw] = []
    size = 0
    for message in messages:
        if group and (size + len(message) > BATCH_BYTES or len(group) >= MESSAGES_PER_FRAME_LIMIT):
            yield tuple(group)
            group, size = [], 0
        group.append(msgspec.Raw(message))
        size += len(message)
    if group:
        yield tuple(group)
