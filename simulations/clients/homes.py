"""Clients that lose their home, and come to the next peer with all that had not ended.

Invariants:
    one-task-a-submission: what a client had submitted is accepted by a second peer only where the
        first was away for seconds, or has lost it, or where both accept it at the same moment, or
        where the second reaches nobody who keeps it.
    client-served: a client is told the end of all that it submitted, wherever that was.
"""

import random
from functools import partial

import msgspec

from protocols.machine import SECOND_NS, Instant
from protocols.tasks.commands import SubmitTasks, TaskSpec
from protocols.tasks.events import (
    ChildrenAccepted,
    ChildrenSettled,
    SubmissionRefused,
    TasksAccepted,
    TasksSettled,
)
from protocols.tasks.task import keyed_id
from simulations.observations import PeerStarted, PeerStopped
from simulations.peer import SimulatedPeer
from simulations.programs import LEAF, encoded
from simulations.world import Violation, World

NOTICED_NS = 3 * SECOND_NS
"""A client leaves a home that is silent for so long."""
AGAIN_NS = SECOND_NS // 5
BORNE_NS = 4 * SECOND_NS
"""A home that is back so soon still keeps what it had accepted."""
WOKEN_NS = 3 * SECOND_NS
MET_NS = SECOND_NS
"""After so long a peer that has started is known to the others."""


class HomeLoad(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """How many clients there are, and how much each submits."""

    clients: int = 0
    tasks: int = 10


class _Client:
    """One client: where it is at home, and what it waits for."""

    def __init__(self, number: int) -> None:
        self.number = number
        self.home: SimulatedPeer | None = None
        self.homes: dict[bytes, None] = {}
        """Where it submitted anything that has not ended."""
        self.open: dict[str, TaskSpec] = {}


class HomeClients:
    """Follow their homes' ends, and check who accepts what."""

    hears = (
        TasksAccepted, ChildrenAccepted, SubmissionRefused, TasksSettled, ChildrenSettled,
        PeerStopped, PeerStarted,
    )  # fmt: skip

    def __init__(self, load: HomeLoad, rng: random.Random) -> None:
        self._load = load
        self._rng = rng
        self._clients = [_Client(number) for number in range(load.clients)]
        self._asked: dict[int, tuple[_Client, str]] = {}
        self._tasks: dict[str, _Client] = {}
        self._keeper: dict[str, bytes] = {}
        self._accepted_at: dict[str, Instant] = {}
        self._away: dict[bytes, Instant] = {}
        """Since when each peer is away, or was the last time."""
        self._back: dict[bytes, Instant] = {}

    def begin(self, world: World, duration_ns: int) -> None:
        """Plans what is submitted."""
        for client in self._clients:
            for number in range(self._load.tasks):
                submit = partial(self._submit, world, client, number)
                world.after(self._rng.randrange(duration_ns), submit)
        if self._clients:
            world.after(NOTICED_NS, partial(self._look, world))

    def _submit(self, world: World, client: _Client, number: int) -> None:
        key = f"client-{client.number}/{number}"
        task = keyed_id("default", key)
        value = {"index": self._rng.getrandbits(32)}
        client.open[task] = TaskSpec(skill=LEAF, input=encoded(value), key=key)
        self._tasks[task] = client
        self._send(world, client, task, False)

    def _send(self, world: World, client: _Client, task: str, again: bool) -> None:
        """Submits at the client's home; `again` where another may have it."""
        home = client.home
        if task not in client.open:
            return
        if home is None or home.core is None:
            self._settle_down(world, client)
            return

        def asks(request: int) -> None:
            self._asked[request] = (client, task)

        homes = tuple(client.homes)
        client.homes[home.peer] = None
        command = SubmitTasks(0, (client.open[task],), again, homes if again else ())
        refused = world.submit(home, command, asks)
        if refused is not None:
            world.after(AGAIN_NS, partial(self._send, world, client, task, again))

    def _settle_down(self, world: World, client: _Client) -> None:
        """Finds a home, and submits there what has not ended."""
        running = [peer for peer in world.honest if peer.is_running]
        client.home = self._rng.choice(running) if running else None
        if client.home is None:
            return
        if client.homes:
            world.coverage["a client finds another home"] += 1
        for task in tuple(client.open):
            self._send(world, client, task, True)

    def _look(self, world: World) -> None:
        """Clients leave homes that are silent, and find one where they have none."""
        for client in self._clients:
            home = client.home
            if home is not None and home.paused_until > world.now + NOTICED_NS:
                world.coverage["a client leaves a silent home"] += 1
                client.home = None
            if client.home is None and client.open:
                self._settle_down(world, client)
        world.after(SECOND_NS, partial(self._look, world))

    # What they hear.

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Follows homes, and the tasks of clients."""
        match event:
            case TasksAccepted():
                for task in event.tasks:
                    if task in self._tasks:
                        self._accepted(world, peer, task)
            case ChildrenAccepted() if event.request in self._asked:
                world.coverage["a client joins what it had submitted"] += 1
            case SubmissionRefused() if event.request in self._asked:
                client, task = self._asked.pop(event.request)
                world.after(AGAIN_NS, partial(self._send, world, client, task, True))
            case TasksSettled() | ChildrenSettled():
                for settled in event.settled:
                    mine = self._tasks.get(settled.task)
                    if mine is not None and mine.home is peer:
                        mine.open.pop(settled.task, None)
            case PeerStopped():
                self._gone(world, peer)
                for client in self._clients:
                    if client.home is peer:
                        client.home = None
            case PeerStarted():
                self._back[peer.peer] = world.now

    def _gone(self, world: World, peer: SimulatedPeer) -> None:
        """A peer that was hardly back, or stopped, has been away for longer."""
        was_there = self._back[peer.peer] + MET_NS < world.now
        since = self._away.get(peer.peer, world.now)
        if peer.paused_until + MET_NS > world.now:
            since = 0
        elif was_there:
            since = world.now
        self._away[peer.peer] = since

    def _accepted(self, world: World, peer: SimulatedPeer, task: str) -> None:
        keeper = self._keeper.setdefault(task, peer.peer)
        self._accepted_at.setdefault(task, world.now)
        if keeper == peer.peer or world.copies.may_be_forgotten(keeper, task):
            return
        if peer.paused_until + WOKEN_NS > world.now:
            return  # its client had left it while it was stopped, and two sought at once
        self._keeper[task] = peer.peer
        accepted_at, self._accepted_at[task] = self._accepted_at[task], world.now
        if accepted_at + MET_NS > world.now:
            world.coverage["two peers accept a client's task at once"] += 1
            return
        world.coverage["a second peer accepts a client's task"] += 1
        first = world.by_id[keeper]
        if first.core is None:
            is_excused = self._away[keeper] + BORNE_NS < world.now
        else:
            is_excused = max(self._back[keeper], first.paused_until) + MET_NS > world.now
        if not is_excused and world.copies.is_led(world, keeper, peer.peer):
            raise Violation(
                f"one-task-a-submission: {peer.name} accepts {task}, and {first.name} has it"
            )

    def finish(self, world: World) -> None:
        """Nobody waits any more."""
        for client in self._clients:
            for task in client.open:
                if task in self._keeper and world.copies.is_lost(world, self._keeper[task]):
                    continue  # its last disk waits for another, and the client with it
                where = client.home.name if client.home is not None else "nowhere"
                raise Violation(
                    f"client-served: client {client.number} at {where} waits for {task}"
                )

    @property
    def are_served(self) -> bool:
        """Whether all clients know how everything ended."""
        return not any(client.open for client in self._clients)
