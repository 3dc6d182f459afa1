"""A peer that has left, died or been revoked leaves only what `KEPT` lists at the other peers.

These tests search everything that a core refers to, its journal and its store for the ids and
names of departed peers, so they also cover a table that is added later.
"""

import random

import msgspec
import pytest

from mesh.core.records import decode_records
from mesh.core.routing import RECORD_KINDS
from mesh.core.settings import CoreSettings
from protocols.blackboard.commands import Edit, WriteBoard
from protocols.gossip.commands import Leave
from protocols.gossip.parameters import GossipParameters
from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.partitions.parameters import PartitionParameters
from protocols.tasks.commands import Drain, LookUpTask, SubmitTasks, TaskSpec
from protocols.tasks.events import TaskLookedUp
from protocols.voting.ledger import Transact
from simulations.checkers.cluster.blame import NobodyHonestIsBlamed
from simulations.clients.voting import VotingClients, VotingLoad
from simulations.faults.evacuations import Evacuations
from simulations.world.modelled_agents import Behaviour, ModelledSkill
from simulations.world.world import Layout, World
from tests.support.simulation.object_graph import mentions, texts_in
from tests.support.tasks.founded_mesh import keeping

STAYING = 3
STEP_NS = 250 * MILLISECOND_NS
FORGET_NS = 10 * SECOND_NS
"""Stands in for all periods of retention, which are between half an hour and a week."""
SETTINGS = CoreSettings(
    gossip=GossipParameters(forget_after_ns=FORGET_NS),
    tasks=keeping(FORGET_NS, results_age_ns=FORGET_NS),
    partitions=PartitionParameters(replace_ns=3 * SECOND_NS, balance_ns=SECOND_NS, log_entries=8),
)
SKILL = ModelledSkill("work", 2, behaviour=Behaviour(duration_ms=20))

KEPT = {
    # The latest auctions, ballots and blocks are kept, up to a number, whoever took part.
    *("Issuer.history", "journal LotRecord"),
    *("BallotHistory._past", "journal BallotRecord", "journal DecidedRecord"),
    *("Chain._blocks", "OrderReplies._kept", "journal BlockRecord"),
    # The number of a peer's last order is what keeps that order from being applied again.
    *("Ledger._applied", "journal LogStateRecord"),
    # The deaths of one minute tell a poison task from bad luck.
    "Suspicions._deaths",
}
"""The places that may mention any departed peer."""
CREDENTIALS = {"Blackboard._writers", "journal WriterKnown"}
KEPT_OF_THE_LOST = {
    # Its disk may hold tasks, so these are reported as unavailable and not as unknown.
    "Catalogue._names",
    # An address that was given at the start is tried for as long as the peer may return there.
    "Contacts.given",
    # Dials to that address are refused, so the peer is known to be down.
    *("Ballots._down", "Log._down"),
    # It counts in the majority that may discard tombstones, until its credential ends.
    *("Blackboard._roster", "journal MemberMet", "journal MemberAbsent", *CREDENTIALS),
}
"""The places that may mention a peer that could still return."""
DRAINS = {
    "Gossip._drains",
    "Leaders._drained",
    "Placement.drained",
    "Roster._drained",
    "journal DrainsKept",
}
"""The table of the latest drained peers. `gossip/test_drains.py` shows that it is bounded."""
REVOCATIONS = {
    *("PeerCore.trust", "journal StatementKept", "TaskOutbox.forsaken"),
    # A revocation is heard again from other peers after it has emptied this cache.
    "Admission._opened",
}
LATEST_ONLY = {
    # One credential stays; see `Writers.forget`.
    *CREDENTIALS,
    # Each replica knows who led it last.
    *("RunningReplica._last_leader", "SnapshotReceiver._leader"),
}
"""The places that may mention one departed peer, which the next one replaces."""


class Lookups:
    hears = (TaskLookedUp,)

    def __init__(self):
        self.answers = []

    def event(self, world, peer, event):
        self.answers.append(event)


class Turnover:
    """A mesh in which three peers stay, while others join, work and go."""

    def __init__(self, passing):
        self.evacuations = Evacuations()
        self.voters = VotingClients(VotingLoad(), random.Random(1))
        self.lookups = Lookups()
        checkers = (self.evacuations, self.voters, self.lookups, NobodyHonestIsBlamed())
        self.world = world = World(
            1, STAYING + passing, SETTINGS, checkers=checkers, layout=Layout(2, founders=STAYING)
        )
        self.staying, self.passing = world.peers[:STAYING], world.peers[STAYING:]
        world.bundle = world.sign_roll(1, tuple(peer.peer for peer in self.staying))
        for peer in self.staying:
            peer.start((SKILL,))
        world.run(SECOND_NS)

    def submit(self, home, count, is_awaited=False, **options):
        value = msgspec.Raw(msgspec.msgpack.encode({"index": len(self.world.requests)}))
        specs = (TaskSpec(skill="work", input=value, **options),) * count
        command = SubmitTasks(0, specs, is_awaited=is_awaited)
        assert self.world.submit(home, command, lambda request: None) is None

    def join_and_work(self, peer):
        """Start a peer, let it use every protocol, and leave it with work under way."""
        peer.is_gone = False
        peer.start((SKILL,))
        self.world.run(2 * SECOND_NS)
        self.staying[0].submit(WriteBoard(1, (Edit("default/k", "put", b"\x01"),)))
        for home in (peer, self.staying[0]):
            self.submit(home, 8)
            self.submit(home, 1, key=f"key {len(self.world.requests)}")
            self.submit(home, 1, strategy="direct", to=peer.peer)
            self.submit(home, 4, strategy="least_loaded")
        self.submit(peer, 1, exclusive="lock")
        assert self.voters.ask(self.world, peer, "majority", (), 0, 1000, 5000)
        assert self.voters.put(self.world, peer, (Transact(writes=(("k", b"v"),)),))
        self.world.run(SECOND_NS)
        self.submit(peer, 8, is_awaited=True)
        self.submit(self.staying[0], 8)
        self.world.run(15 * MILLISECOND_NS)

    def drain(self, peer):
        self.evacuations.start(self.world, peer, lambda: peer.submit(Drain()))
        assert self.world.run_until(lambda: not self.evacuations.under_way, 60 * SECOND_NS, STEP_NS)
        self.world.run(STEP_NS)
        self.stop(peer, for_good=True)

    def stop(self, peer, for_good=False):
        peer.submit(Leave(for_good))
        self.world.run(100 * MILLISECOND_NS)
        self.kill(peer)

    def kill(self, peer):
        peer.is_gone = True
        peer.stop()

    def revoke(self, peer):
        assert self.world.revoke(self.staying[0], peer)
        self.world.run(STEP_NS)
        self.kill(peer)

    def pass_through(self, depart):
        """Let each passing peer join, work and depart, and wait until it has been forgotten."""
        for peer in self.passing:
            self.join_and_work(peer)
            depart(peer)
            self.world.run(5 * SECOND_NS)
        self.let_time_pass()

    def let_time_pass(self):
        """Work for a while, so that retention ends and the partitions' logs are compacted."""
        for _ in range(10):
            for home in self.staying:
                self.submit(home, 1, key=f"key {len(self.world.requests)}")
            self.world.run(4 * SECOND_NS)

    def left_behind(self, allowed):
        """Return the places that mention departed peers without a reason, with their names."""
        return {
            f"{peer.name}: {' '.join(place)}": sorted(names)
            for peer in self.staying
            for place, names in mentions(texts_of(self.world, peer), self.passing).items()
            if allowed.isdisjoint(place) and (len(names) > 1 or LATEST_ONLY.isdisjoint(place))
        }


def texts_of(world, peer):
    """Yield the strings in a peer's memory, journal and store, each with its place."""
    core, store = peer.core, peer.disk.store
    yield from texts_in(core, skipped=(world, store))
    for records in decode_records(core.snapshot(), RECORD_KINDS).values():
        for record in records:
            yield (f"journal {type(record).__name__}",), msgspec.msgpack.encode(record)
    for rows in store.copy().rows.values():
        for key, value in rows.items():
            yield (f"store {key[:1]}",), key + value


def test_drained_peers_leave_only_their_entries_in_the_table_of_drains():
    mesh = Turnover(3)
    mesh.pass_through(mesh.drain)
    assert mesh.left_behind(KEPT | DRAINS) == {}


def test_revoked_peers_leave_only_their_revocations():
    mesh = Turnover(3)
    mesh.pass_through(mesh.revoke)
    assert mesh.left_behind(KEPT | REVOCATIONS) == {}


def test_killed_peers_are_waited_for_until_they_are_revoked():
    mesh = Turnover(3)
    mesh.pass_through(mesh.kill)
    assert mesh.left_behind(KEPT | KEPT_OF_THE_LOST) == {}
    for peer in mesh.passing:
        assert mesh.world.revoke(mesh.staying[0], peer)
    mesh.world.run(5 * SECOND_NS)
    assert mesh.left_behind(KEPT | REVOCATIONS) == {}


@pytest.mark.parametrize("how", ["kill", "stop"])
def test_a_forgotten_peer_is_still_missed_and_can_return(how):
    mesh = Turnover(1)
    mesh.pass_through(getattr(mesh, how))
    (peer,), home = mesh.passing, mesh.staying[0]
    assert home.core.gossip.record_of(peer.peer) is None
    assert "Catalogue._names" in str(mesh.left_behind(KEPT))
    mesh.join_and_work(peer)
    mesh.world.run(5 * SECOND_NS)
    assert peer.peer in home.core.gossip.alive()
    assert not any(each.core.tasks.kept_undecided for each in mesh.world.peers)


def test_a_drained_peer_is_not_missed_by_a_peer_that_was_down_meanwhile():
    mesh = Turnover(1)
    (peer,), home = mesh.passing, mesh.staying[2]
    mesh.join_and_work(peer)
    mesh.world.run(2 * SECOND_NS)
    home.stop()
    mesh.drain(peer)
    mesh.world.run(4 * SECOND_NS)
    home.start((SKILL,))
    mesh.let_time_pass()
    assert mesh.left_behind(KEPT | DRAINS) == {}


def test_a_restarted_peer_misses_a_peer_that_has_stopped():
    mesh = Turnover(1)
    (peer,), home = mesh.passing, mesh.staying[2]
    mesh.join_and_work(peer)
    mesh.stop(peer)
    mesh.world.run(2 * SECOND_NS)
    home.stop()
    home.start((SKILL,))
    mesh.world.run(3 * SECOND_NS)
    assert peer.peer in home.core.tasks._leaders.away()  # noqa: SLF001


def test_a_peer_that_joins_later_does_not_wait_for_a_drained_keeper():
    mesh = Turnover(2)
    keeper, newcomer = mesh.passing
    mesh.join_and_work(keeper)
    task = "a" * 15 + keeper.core.tasks.local_hint()
    mesh.drain(keeper)
    mesh.let_time_pass()
    mesh.join_and_work(newcomer)
    for peer in (mesh.staying[0], newcomer):
        peer.submit(LookUpTask(1, task))
    mesh.world.run(2 * SECOND_NS)
    assert mesh.lookups.answers == [TaskLookedUp(1, None)] * 2
