"""The outputs of a core, which leave once the records that they depend on are durable."""

from collections.abc import Callable, Iterable
from itertools import starmap

import msgspec

from mesh.core.bulk.traffic import BulkTraffic
from protocols.effects import Blame, Broadcast, Effect, Emit, Perform, Send
from protocols.machine import Instant
from protocols.wire import encode


class Transmit(msgspec.Struct, frozen=True, gc=False):
    """Encoded messages for one peer, to leave in as few frames as their size allows."""

    to: bytes
    messages: tuple[bytes, ...]


class Notify(msgspec.Struct, frozen=True, gc=False):
    """An event for agents, clients and people."""

    event: msgspec.Struct


class Execute(msgspec.Struct, frozen=True, gc=False):
    """Work for this peer's workers."""

    job: msgspec.Struct


class Accuse(msgspec.Struct, frozen=True, gc=False):
    """A peer broke a protocol."""

    peer: bytes
    offence: str
    evidence: tuple[bytes, ...]


Outward = Transmit | Notify | Execute | Accuse


def outward_of(
    effects: Iterable[Effect],
    alive: Callable[[], Iterable[bytes]],
    bulk: BulkTraffic,
    now: Instant,
) -> list[Outward]:
    """Turn effects into the core's outputs: transmissions first, and then the rest in order.

    Args:
        effects: The effects that may leave now.
        alive: Returns the peers that receive a broadcast.
        bulk: Holds data back until the line has room for it.
        now: The time of the last step.
    """
    frames: dict[bytes, list[bytes]] = {}
    rest: list[Outward] = []
    last: msgspec.Struct | None = None
    data = b""
    for effect in effects:
        # By type, not by `match`, which takes longer: every step ends here.
        if type(effect) is Send:
            if effect.message is not last:  # else it goes to several peers
                last, data = effect.message, encode(effect.message)
            order = effect.lane if effect.in_order else None
            if bulk.offer(effect.to, type(effect.message), data, order, now):
                frames.setdefault(effect.to, []).append(data)
        elif type(effect) is Emit:
            rest.append(Notify(effect.event))
        elif type(effect) is Broadcast:
            last, data = effect.message, encode(effect.message)
            for peer in alive():
                if bulk.offer(peer, type(effect.message), data, None, now):
                    frames.setdefault(peer, []).append(data)
        elif type(effect) is Perform:
            rest.append(Execute(effect.job))
        elif type(effect) is Blame:
            rest.append(Accuse(effect.peer, effect.offence, effect.evidence))
    if any(bulk.work):
        rest[:0] = starmap(Transmit, bulk.take(now))
    outward: list[Outward] = []
    for to, messages in frames.items():
        outward.append(Transmit(to, tuple(messages)))
    return outward + rest
