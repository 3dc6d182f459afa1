"""Whole cores in a mesh where only some members are neighbours."""

from collections import Counter
from types import SimpleNamespace

import msgspec
import pytest

from mesh.core.bulk.repeats import REMEMBERED_LIMIT, Repeats
from mesh.core.commands import JoinTogether, LinkUnanswered
from mesh.core.outward import Accuse
from protocols.blackboard.messages import AskDigest
from protocols.effects import Send
from protocols.gossip.commands import Join
from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.signals import NeighboursChanged
from protocols.wire import decode_frame
from simulations.world.peer import SimulatedPeer
from simulations.world.world import World

PEERS = 30


class Watcher:
    """Keeps some events, and counts the messages that arrive by their kinds."""

    hears = (NeighboursChanged, Accuse)

    def __init__(self):
        self.world = World(1, PEERS, checkers=(self,))
        self.events, self.kinds, self.sent = [], Counter(), Counter()
        for peer in self.world.peers:
            peer.wiretap = self._count

    def _count(self, sender, frame):
        for data in map(bytes, decode_frame(frame).messages):
            kind = data[2 : 2 + (data[1] & 31)].decode()
            self.kinds[kind] += 1
            self.sent[sender, kind] += 1

    def event(self, world, peer, event):
        self.events.append((peer, event))

    def finish(self, world):
        pass


def started_together(monkeypatch, spoil=lambda records: records):
    mesh, joins, submit = Watcher(), {}, SimulatedPeer.submit

    def held_back(peer, command):
        if isinstance(command, Join):
            return joins.update({peer: command.contacts})
        return submit(peer, command)

    monkeypatch.setattr(SimulatedPeer, "submit", held_back)
    for peer in mesh.world.peers:
        peer.start(())
    records = spoil(tuple(peer.core.gossip.signed_record for peer in mesh.world.peers))
    for peer, contacts in joins.items():
        peer.submit(JoinTogether(contacts, records))
    return mesh


def test_peers_that_start_together_choose_their_neighbours_once_and_send_no_record(monkeypatch):
    mesh = started_together(monkeypatch)
    mesh.world.run(5 * SECOND_NS)
    assert {len(peer.core.gossip.alive()) for peer in mesh.world.peers} == {PEERS - 1}
    assert Counter(peer for peer, _ in mesh.events) == Counter(mesh.world.peers)
    assert mesh.kinds["signed"] == mesh.kinds["gossip.digest"] == 0
    assert not any(peer.core.board.freshness.why_stale for peer in mesh.world.peers)


def test_a_record_that_is_handed_over_is_verified_and_gossip_brings_the_true_one(monkeypatch):
    def spoil(records):
        return (msgspec.structs.replace(records[0], signature=bytes(64)), *records[1:])

    mesh = started_together(monkeypatch, spoil)
    first, *others = mesh.world.peers
    assert not any(peer.core.gossip.is_alive(first.peer) for peer in others)
    mesh.world.run(5 * SECOND_NS)
    assert all(peer.core.gossip.is_alive(first.peer) for peer in others)


@pytest.mark.parametrize(("was_late", "searches"), [(False, 5), (True, 1)])
def test_an_overloaded_peer_looks_for_one_relay_at_a_time(monkeypatch, was_late, searches):
    mesh = started_together(monkeypatch)
    world, (peer, *others) = mesh.world, mesh.world.peers
    world.run(5 * SECOND_NS)
    if was_late:
        peer.paused_until = world.now + 3 * SECOND_NS // 2
        world.run(2 * SECOND_NS)
    for other in others[:5]:
        peer.submit(LinkUnanswered(other.peer))
    world.run(SECOND_NS)
    assert mesh.sent[peer.peer, "core.path-probe"] == searches


def test_a_slow_peer_drops_copies_of_a_request_while_its_patience_lasts():
    overlay = SimpleNamespace(patience_ns=0)
    repeats, ask = Repeats(overlay), Send(b"anna", AskDigest(1))
    assert [repeats.is_too_soon(ask, at) for at in (0, 1)] == [False, False]
    overlay.patience_ns = 10
    assert [repeats.is_too_soon(ask, at) for at in (2, 11, 12)] == [False, True, False]
    assert not repeats.is_too_soon(Send(b"bert", AskDigest(1)), 13)
    for number in range(2, REMEMBERED_LIMIT + 2):
        assert not repeats.is_too_soon(Send(b"anna", AskDigest(number)), 13)
    assert not repeats.is_too_soon(ask, 13)


def test_a_peer_that_is_cut_off_alone_soon_calls_its_copy_stale(monkeypatch):
    world = started_together(monkeypatch).world
    *others, peer = world.peers
    world.run(5 * SECOND_NS)
    for other in others:
        world.network.cut(peer.peer, other.peer)
        world.network.cut(other.peer, peer.peer)
    world.run(10 * SECOND_NS)
    assert [each for each in world.peers if each.core.board.freshness.why_stale] == [peer]
    world.network.heal()
    world.run(20 * SECOND_NS)
    assert not peer.core.board.freshness.why_stale


def wake_late(world, peer, late_ms, times):
    for _ in range(times):
        due = max(world.now, peer.clocks.when(peer.core.deadline()))
        world.run(max(0, due - world.now - MILLISECOND_NS))
        peer.paused_until = due + late_ms * MILLISECOND_NS
        world.run(peer.paused_until + MILLISECOND_NS - world.now)


@pytest.mark.parametrize(
    ("late_ms", "times", "scores"), [(2, 60, {0}), (100, 60, range(2, 9)), (200, 1, {0, 1})]
)
def test_a_peer_whose_timers_are_all_a_little_late_is_patient_until_they_are_not(
    monkeypatch, late_ms, times, scores
):
    world = started_together(monkeypatch).world
    gossip = world.peers[0].core.gossip
    world.run(5 * SECOND_NS)
    wake_late(world, world.peers[0], late_ms, times)
    assert (score := gossip.local_health) in scores
    assert gossip.overlay.patience_ns == score * SECOND_NS
    world.run(20 * SECOND_NS)
    assert gossip.local_health == 0


def test_a_little_lateness_slows_nothing_in_a_small_mesh():
    world = World(1, 3)
    for peer in world.peers:
        peer.start(())
    world.run(5 * SECOND_NS)
    wake_late(world, world.peers[0], 100, 60)
    assert world.peers[0].core.gossip.local_health == 0
