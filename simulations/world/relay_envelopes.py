"""Looks into the envelopes of `mesh.core.relay`, so that checkers and liars see what is in them."""

from collections.abc import Callable

import msgspec

from mesh.core.outward import Transmit
from mesh.core.relay_messages import (
    BODIES,
    BODY_LIMIT,
    ENVELOPE_PREFIX,
    Batch,
    Relayed,
    envelope_for,
)
from protocols.identity import Keyring

Messages = tuple[bytes, ...]

_decode_envelope = msgspec.msgpack.Decoder(Relayed).decode


def _own_batch(sender: bytes, message: bytes) -> tuple[bytes, Batch] | None:
    """Return the target and the batch if a message is an envelope with a batch of its sender."""
    if not message.startswith(ENVELOPE_PREFIX):
        return None
    envelope = _decode_envelope(message)
    body = BODIES.decode(envelope.body, BODY_LIMIT) if envelope.origin == sender else None
    return (envelope.target, body) if isinstance(body, Batch) else None


def unwrapped(sender: bytes, transmit: Transmit) -> list[tuple[bytes, Messages]]:
    """Return what a core says in a transmission, and for whom, with its envelopes opened."""
    if _own_batch(sender, transmit.messages[0]) is None:
        return [(transmit.to, transmit.messages)]
    batches = filter(None, (_own_batch(sender, message) for message in transmit.messages))
    return [(target, tuple(map(bytes, batch.messages))) for target, batch in batches]


def rewritten(
    keyring: Keyring, messages: Messages, rewrite: Callable[[bytes, Messages], Messages]
) -> Messages:
    """Return messages in which the sender's own batches have been rewritten and signed again."""
    result = []
    for message in messages:
        found = _own_batch(keyring.peer, message)
        if found is None:
            result.append(message)
            continue
        target, batch = found
        inner = tuple(map(msgspec.Raw, rewrite(target, tuple(map(bytes, batch.messages)))))
        result.append(envelope_for(keyring, target, msgspec.structs.replace(batch, messages=inner)))
    return tuple(result)
