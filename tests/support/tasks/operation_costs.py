"""A simulated mesh that measures the time and the messages of everyday operations."""

import itertools
import statistics
from collections import Counter
from unittest import mock

from mesh import Agent, Context
from mesh.testing import LocalMesh
from protocols.machine import MILLISECOND_NS
from protocols.partitions.parameters import DEFAULT_PARTITIONS
from simulations.world.network import NetworkConditions
from simulations.world.world import Layout

STEPS, ROUNDS = 5, 12
IDLE_S, AFTERMATH_S = 5, 0.2
APART_MS = 80
BACKGROUND = (
    b"gossip.", b"partitions.announcement", b"partitions.available", b"partitions.echo",
    b"raft.heartbeat", b"board.digest", b"board.proposal", b"board.signatures",
)  # fmt: skip
"""Messages with these tags are sent while nothing happens too, and count for no operation."""

without_stalls = mock.patch("simulations.world.store_driver.STALLS", 0)
agent = Agent("bench")
desk = agent.actor("desk", key="user")


@agent.skill
async def judge(n: int) -> str:
    return "yes"


async def nothing(n):
    return n


@agent.workflow
async def steps(ctx: Context) -> None:
    for n in range(STEPS):
        await ctx.step(nothing, n)


@desk.handler
async def chat(ctx: Context, user: int) -> None:
    await ctx.memory.append("messages", "hello")


OPERATIONS = {
    "Call": lambda client, n: client.call("judge", n=n),
    "Call with a key": lambda client, n: client.options(key=f"call-{n}").call("judge", n=n),
    "Workflow of five steps": lambda client, n: client.options(key=f"run-{n}").call("steps"),
    "Actor call": lambda client, n: client.call("chat", user=n),
    "Blackboard write": lambda client, n: client.board.put(f"note/{n}", n),
    "Exclusive call": lambda client, n: client.options(exclusive=f"lock-{n}").call("judge", n=n),
    "Vote": lambda client, n: client.decide("judge", {"n": n}),
}


class MeasuredMesh(LocalMesh):
    """A simulated mesh that counts the messages between its peers."""

    def __init__(self, peers, zones=(), electors=7):
        self._zones = zones
        super().__init__(peers=peers, agents=agent, seed=1, electors=electors)
        self.sent = Counter()
        self._numbers = itertools.count()
        self._world.overhear = self._count

    def _layout(self, liars):
        return Layout(DEFAULT_PARTITIONS, labels=tuple((f"zone={it}",) for it in self._zones))

    def _count(self, peer, to, messages):
        for data in messages:
            is_idle = b"raft.append" not in data and any(tag in data[:80] for tag in BACKGROUND)
            self.sent["background" if is_idle else "messages"] += 1
            self.sent["all bytes"] += len(data)

    def separate_zones(self, round_trip_ms):
        delay_ns = round_trip_ms * MILLISECOND_NS // 2
        peers = zip(self._world.peers, self._zones, strict=True)
        for (one, zone), (other, its) in itertools.permutations(peers, 2):
            if zone != its:
                conditions = NetworkConditions(delay_ns, delay_ns)
                self._world.network.impose(conditions, one.peer, other.peer)

    def idle_kb_s(self):
        self.sent.clear()
        self.run(IDLE_S)
        return self.sent["all bytes"] / IDLE_S / len(self.peers) / 1000

    def measure(self, operation, rounds=ROUNDS, pause_s=0.0):
        """Return the mean milliseconds and messages of an operation, after one that warms up."""
        operation(self.client, next(self._numbers))
        self.run(AFTERMATH_S)
        self.sent.clear()
        times = []
        for number in itertools.islice(self._numbers, rounds):
            self.run(pause_s)
            began = self.now
            operation(self.client, number)
            times.append(1000 * (self.now - began))
        self.run(AFTERMATH_S)
        return statistics.mean(times), self.sent["messages"] / rounds


@without_stalls
def long_round_trips(names=tuple(OPERATIONS), rounds=ROUNDS, pause_s=0.0):
    """Return how many round trips to the smaller of two sites a client at the larger waits for."""
    with MeasuredMesh(5, ("head",) * 3 + ("branch",) * 2, electors=3) as mesh:
        near = {name: mesh.measure(OPERATIONS[name], rounds, pause_s)[0] for name in names}
        mesh.separate_zones(APART_MS)
        # Each leader waits once for each distant bidder, and then knows that it is distant. It
        # invites only one of them to a lot, and opens a lot only after giving its slot back.
        mesh.measure(OPERATIONS["Call with a key"], rounds=2 * ROUNDS, pause_s=0.5)
        far = {name: mesh.measure(OPERATIONS[name], rounds, pause_s)[0] for name in names}
    return {name: max(0, far[name] - near[name]) / APART_MS for name in names}
