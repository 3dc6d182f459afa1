"""Counts the calls, messages, rows, Raft entries and virtual time that common operations cost.

The counts depend on neither the machine nor the hash seed. Calls are those of named functions in
the cores. Comprehensions and lambdas are left out, because Python versions differ in which of them
are calls. A profile function counts them, so a tool that measures coverage does not interfere.

Each operation is repeated in all partitions, so that it matters little which peer leads which. The
counts include the heartbeats and probes of the virtual time that passes meanwhile. There are three
simulated peers, and four for a vote and for the README's swarm. The time is the least of all
repetitions, because simulated disks stall at random, and a fixed sleep would be in every one.
"""

import sys
from collections import Counter
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple
from unittest.mock import patch

import mesh.core
import protocols
from mesh import Agent, Bid, Context
from mesh.core.peer import PeerCore
from mesh.testing import LocalMesh
from protocols.partitions.storage.store import ChangeRows
from protocols.tasks.state.commit_outbox import CommitOutbox
from simulations.world.peer import SimulatedPeer
from simulations.world.store import SimulatedStore
from tests.support.pages import blocks
from tests.support.paths import ROOT

SEED = 1
"""Fixed, because a budget is compared with one run."""
REPEATS, REPEATS_OF_FOUR, STEPS = 24, 16, 8
SETTLE_S = 0.42
"""Replicas apply their committed entries within this time, also if a late write postpones that."""
SOURCES = tuple(str(Path(package.__file__).parent) for package in (protocols, mesh.core))
INPUTS = frozenset(
    getattr(PeerCore, name).__code__
    for name in ("submit", "receive", "wake", "deadline", "take_records", "take_outward")
)

agent = Agent("counted")
tally = agent.actor("tally", key="name")


@agent.skill
async def plain(number: int) -> int:
    return number


@agent.skill
async def quoted(number: int) -> int:
    return number


@agent.quote("quoted")
def quote(number: int) -> Bid:
    return Bid(cost=0.1)


async def echo(number: int) -> int:
    return number


@agent.workflow
async def steps(ctx: Context) -> None:
    for number in range(STEPS):
        await ctx.step(echo, number)


@tally.handler
async def add(ctx: Context, name: str) -> None:
    await ctx.memory.set("count", await ctx.memory.get("count", 0) + 1)


reacted = set()


@agent.on("watched/")
async def react(ctx: Context, value: int) -> None:
    reacted.add(value)


@agent.on("hops/")
async def hop(ctx: Context, value: int) -> None:
    await ctx.board.put(f"landed/{value}", value)
    reacted.add(value)


def _react(local, prefix, number):
    reacted.clear()
    local.client.board.put(f"{prefix}/{number}", number)
    local.run_until(lambda: number in reacted)


def _vote(local, number):
    assert local.client.decide("judge", {"fix": f"add index {number}"}).choice == "approved"


def _chain(local, number):
    posted = local.client.board.post({f"incidents/{number}": f"database {number} is slow"})
    assert posted.wait().state == "done"
    assert local.client.board.get(f"verdicts/{number}") == "add an index: approved"


def _readme_swarm():
    (source,) = [it.text for it in blocks(ROOT / "README.md") if it.file == "swarm.py"]
    exec(source, names := {"__name__": "swarm"})  # It is our own README.
    return [each for each in names.values() if isinstance(each, Agent)]


def _keyed(local, skill, key, **inputs):
    local.client.options(key=f"{skill}-{key}").call(skill, **inputs)


OF_THREE = {
    "call": lambda local, n: local.client.call("plain", number=n),
    "step": lambda local, n: _keyed(local, "steps", n),
    "actor call": lambda local, n: local.client.call("add", name=str(n)),
    "quoted task": lambda local, n: _keyed(local, "quoted", n, number=n),
    "write": lambda local, n: local.client.board.put(f"plain/{n}", n),
    "reaction": lambda local, n: _react(local, "watched", n),
    "hop": lambda local, n: _react(local, "hops", n),
}
"""A step includes its share of its workflow's start and end, and a reaction its write. A hop is a
reaction that writes another entry."""
OF_FOUR = {"vote": _vote, "chain": _chain}
OPERATIONS = OF_THREE | OF_FOUR


class Cost(NamedTuple):
    """What one operation costs all peers together. Rows include the records of the journals."""

    calls: float
    messages: float
    rows: float
    entries: float
    ms: float


def measure(seed=SEED):
    """Return the cost of each operation, and its calls by function."""
    costs, functions = {}, {}
    meshes = (3, [agent], OF_THREE, REPEATS), (4, _readme_swarm(), OF_FOUR, REPEATS_OF_FOUR)
    for peers, agents, operations, repeats in meshes:
        with LocalMesh(peers=peers, agents=agents, seed=seed) as local:
            for name, operate in operations.items():
                share = STEPS if name == "step" else 1
                costs[name], functions[name] = _measure(local, operate, repeats, share)
            if "reaction" in operations:
                costs["reaction"] = _timed_again(local, operations["reaction"], costs["reaction"])
    return costs, functions


def _timed_again(local, operate, cost):
    """Time more runs of an operation that seldom meets no slow sync, without counting anything."""
    for number in range(2 * REPEATS, 5 * REPEATS):
        began = local.now
        operate(local, number)
        cost = cost._replace(ms=min(cost.ms, round((local.now - began) * 1000, 1)))
    return cost


def _measure(local, operate, repeats, share):
    for number in range(REPEATS, REPEATS + 3):  # These fetch specs and win slots.
        operate(local, number)
    local.run(SETTLE_S)
    seconds = []
    with _counting_calls() as calls, _counting_output() as output:
        for number in range(repeats):
            began = local.now
            operate(local, number)
            seconds.append(local.now - began)
        local.run(SETTLE_S)
    times = repeats * share
    totals = calls.total(), output["messages"], output["rows"], output["entries"]
    cost = Cost(*[round(it / times, 1) for it in totals], round(min(seconds) * 1000 / share, 1))
    return cost, [(each.co_qualname, n / times) for each, n in calls.most_common()]


@contextmanager
def _counting_calls():
    """Count within the cores' inputs and outputs, and so not what checkers ask of them."""
    calls, outermost = Counter(), None

    def see(frame, event, _):
        nonlocal outermost
        if event == "call":
            code = frame.f_code
            if outermost is None and code in INPUTS:
                outermost = frame
            if outermost is not None:
                calls[code] += 1
        elif event == "return" and frame is outermost:
            outermost = None

    before = sys.getprofile()
    sys.setprofile(see)
    try:
        yield calls
    finally:
        sys.setprofile(before)
    for code in list(calls):
        if code.co_name.startswith("<") or not code.co_filename.startswith(SOURCES):
            del calls[code]


@contextmanager
def _counting_output():
    counts = Counter()
    transmit, begin, take = SimulatedPeer.transmit, SimulatedStore.begin, PeerCore.take_records
    commit = CommitOutbox.commit

    def committing(self, partition, changes):
        counts["entries"] += bool(changes)  # Without any, a leader only confirms that it leads.
        commit(self, partition, changes)

    def transmitting(self, core, to, messages):
        counts["messages"] += len(messages)
        transmit(self, core, to, messages)

    def beginning(self, write):
        for operation in write.operations:
            counts["rows"] += len(operation.changes) if type(operation) is ChangeRows else 1
        begin(self, write)

    def taking(self):
        records = take(self)
        counts["rows"] += len(records)
        return records

    with (
        patch.object(SimulatedPeer, "transmit", transmitting),
        patch.object(SimulatedStore, "begin", beginning),
        patch.object(PeerCore, "take_records", taking),
        patch.object(CommitOutbox, "commit", committing),
    ):
        yield counts
