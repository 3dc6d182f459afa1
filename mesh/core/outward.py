"""What leaves a core once the records it rests on are durable."""

from collections.abc import Callable, Iterable

import msgspec

from mesh.core.bulk import BulkTraffic
from protocols.effects import Blame, Broadcast, Effect, Emit, Perform, Send
from protocols.machine import Instant
from protocols.wire import MESSAGE_LIMIT, encode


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
    """What effects are to the world: transmissions first, then the rest in order.

    Args:
        effects: those that may leave now.
        alive: whom a broadcast is for.
        bulk: takes messages that are too long for a frame, and gives chunks.
        now: the time of the last step.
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
            if effect.in_order and bulk.is_waiting(effect.to):
                bulk.offer(effect.to, data)
            else:
                _add(frames, effect.to, data, bulk)
        elif type(effect) is Emit:
            rest.append(Notify(effect.event))
        elif type(effect) is Broadcast:
            last, data = effect.message, encode(effect.message)
            for peer in alive():
                _add(frames, peer, data, bulk)
        elif type(effect) is Perform:
            rest.append(Execute(effect.job))
        elif type(effect) is Blame:
            rest.append(Accuse(effect.peer, effect.offence, effect.evidence))
    if bulk.due:
        for peer, chunks in bulk.take(now):
            frames.setdefault(peer, []).extend(encode(chunk) for chunk in chunks)
    return [*(Transmit(to, tuple(messages)) for to, messages in frames.items()), *rest]


def _add(frames: dict[bytes, list[bytes]], to: bytes, data: bytes, bulk: BulkTraffic) -> None:
    if len(data) > MESSAGE_LIMIT:
        bulk.offer(to, data)
    elif to in frames:
        frames[to].append(data)
    else:
        frames[to] = [data]
