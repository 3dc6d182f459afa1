"""Holds faults back until the partitions are in the middle of something.

A commit, a vote or a change of membership takes milliseconds, so a fault at a random time seldom
meets one. A fault in ambush waits for such a moment, and strikes right after it.
"""

import random
from collections.abc import Callable
from functools import partial

import msgspec

from protocols.auction.messages import Book, Commit, InviteQuotes, RevealQuotes, is_task_lot
from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.partitions.events import (
    Committed,
    LeadershipEnded,
    LeadershipStarted,
    ReplicaRetired,
)
from protocols.partitions.messages import ChunkAnswered, RaftMessages, ReplicaOffered
from protocols.quotes import QUOTED
from protocols.raft.messages import Append, TimeoutNow, VoteResponse
from protocols.tasks.events import RunQuote
from protocols.tasks.messages import Assign
from simulations.faults.interruptions import purposes_of
from simulations.world.observations import Sent, WriteBegan
from simulations.world.peer import SimulatedPeer
from simulations.world.world import World

MOMENTS = (
    "an append", "an append", "a commit", "a vote", "a change of leader", "a snapshot",
    "a new configuration", "a new configuration", "a new or retired replica",
)  # fmt: skip
LOT_MOMENTS: dict[type[msgspec.Struct], str] = {
    InviteQuotes: "an invitation", Commit: "a commitment", Book: "a book", RevealQuotes: "a reveal",
    Assign: "an award",
}  # fmt: skip
"""The phases of a lot for a task. Only a fault that names one waits for it."""
PATIENCE_NS = 2 * SECOND_NS
"""A fault whose moment does not come within this time strikes anyway."""
DELAYS_NS = (0, 200_000, MILLISECOND_NS, 4 * MILLISECOND_NS)

Strike = Callable[[SimulatedPeer | None], None]
"""Executes a fault. It is given a peer that took part in the moment, if that has come."""


class Ambush(msgspec.Struct, eq=False):
    """A fault, and the moment that it waits for."""

    moment: str
    strike: Strike
    rng: random.Random


class Ambushes:
    """The faults that wait for their moments."""

    hears: tuple[type[msgspec.Struct], ...] = (
        Committed, LeadershipStarted, LeadershipEnded, ReplicaRetired, RaftMessages, ChunkAnswered,
        ReplicaOffered, WriteBegan, RunQuote, *LOT_MOMENTS,
    )  # fmt: skip

    def __init__(self) -> None:
        self._waiting: list[Ambush] = []

    def add(self, world: World, strike: Strike, rng: random.Random, moment: str | None) -> None:
        """Have a fault wait for a given moment, or for a while for one that is drawn from `rng`."""
        ambush = Ambush(moment or rng.choice(MOMENTS), strike, rng)
        self._waiting.append(ambush)
        if moment is None:
            world.after(PATIENCE_NS, partial(self._give_up, ambush))

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Let the faults strike whose moment this is."""
        moments = _moments_of(event) if self._waiting else []
        for ambush in [each for each in self._waiting if each.moment in moments]:
            self._waiting.remove(ambush)
            world.coverage[f"a fault strikes during {ambush.moment}"] += 1
            involved = (peer, peer, world.by_id[event.to] if isinstance(event, Sent) else peer)
            delay_ns = ambush.rng.randint(0, ambush.rng.choice(DELAYS_NS))
            delay_ns = 0 if isinstance(event, WriteBegan) else delay_ns
            world.after(delay_ns, partial(ambush.strike, ambush.rng.choice(involved)))

    def finish(self, world: World) -> None:
        """Do nothing, because ambushes check nothing."""

    def _give_up(self, ambush: Ambush) -> None:
        if ambush in self._waiting:
            self._waiting.remove(ambush)
            ambush.strike(None)


def _moments_of(event: msgspec.Struct) -> list[str]:
    match event:
        case WriteBegan():
            return purposes_of(event.write)
        case RunQuote():
            return ["a quote"]
        case Sent(message=InviteQuotes() | Commit() | Book() | RevealQuotes() | Assign() as sent):
            return [LOT_MOMENTS[type(sent)]] * (is_task_lot(sent.lot) or QUOTED in sent.lot)
        case Committed():
            return ["a commit"]
        case LeadershipStarted() | LeadershipEnded():
            return ["a change of leader"]
        case Sent(message=ChunkAnswered()):
            return ["a snapshot"]
        case Sent(message=RaftMessages(envelopes)):
            return [_moment_of(envelope.message) for envelope in envelopes]
        case _:
            return ["a new or retired replica"]


def _moment_of(message: msgspec.Struct) -> str:
    match message:
        case Append(entries=entries) if entries:
            is_change = any(entry.configuration is not None for entry in entries)
            return "a new configuration" if is_change else "an append"
        case VoteResponse(granted=True, pre_vote=False):
            return "a vote"
        case TimeoutNow():
            return "a change of leader"
        case _:
            return ""
