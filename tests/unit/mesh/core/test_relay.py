"""Whole cores in virtual time, with a link between two of them that stays cut."""

from collections.abc import Callable
from functools import partial
from typing import Any

import msgspec
import pytest

from mesh.core.admission import ENVELOPES_PER_SECOND
from mesh.core.commands import LinkClosed, LinkUnanswered
from mesh.core.events import DetourChanged
from mesh.core.framing import FrameWriter
from mesh.core.outward import Accuse, Transmit
from mesh.core.relay import TICKET_NS
from mesh.core.relay_messages import (
    BATCH_BYTES,
    ENVELOPE_LIMIT,
    Batch,
    DetourEnded,
    PathAnswer,
    PathProbe,
    Relayed,
    Stamp,
    envelope_for,
    in_batches,
)
from mesh.core.settings import CoreSettings
from protocols.gossip.messages import Ack, Ping
from protocols.gossip.parameters import GossipParameters
from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.partitions.messages import SurveyAnswered, SurveyWanted
from protocols.partitions.routes import peer_of
from protocols.signals import MemberDown
from protocols.tasks.commands import SubmitTasks, TaskSpec
from protocols.tasks.events import ChildrenSettled, TasksSettled
from protocols.tasks.ids import keyed_id, partition_of
from protocols.wire import MESSAGE_LIMIT, MESSAGES_PER_FRAME_LIMIT, Codec, encode
from simulations.world.keyrings import keyrings_of
from simulations.world.modelled_agents import Behaviour, ModelledSkill
from simulations.world.network import NetworkConditions
from simulations.world.peer import SimulatedPeer
from simulations.world.world import Layout, World

SKILL = ModelledSkill("work", 8, timeout_ms=9000, behaviour=Behaviour(duration_ms=20))
PARTITIONS = 4
CODEC = Codec((Relayed, PathAnswer, SurveyAnswered, Ack))


class Mesh:
    """A world whose peers have met, and the events that they have told since."""

    hears = (TasksSettled, ChildrenSettled, DetourChanged, MemberDown, Accuse)

    def __init__(
        self, peers: int = 3, signatures: str = "stand-in", settings: CoreSettings | None = None
    ) -> None:
        self.events: list[tuple[SimulatedPeer, Any]] = []
        self.world = World(
            1,
            peers,
            settings,
            layout=Layout(count=PARTITIONS),
            checkers=(self,),
            keyrings=keyrings_of(signatures),
        )
        for peer in self.world.peers:
            peer.start((SKILL,))
        self.world.run(4 * SECOND_NS)
        self.leader = self.world.by_id[self.leader_of(0)]
        self.home, *self.others = [peer for peer in self.world.peers if peer is not self.leader]

    def event(self, world: World, peer: SimulatedPeer, event: Any) -> None:
        self.events.append((peer, event))

    def finish(self, world: World) -> None:
        """Nothing is left to say."""

    def told(self, *kinds: type) -> list[Any]:
        return [event for _, event in self.events if isinstance(event, kinds)]

    def leader_of(self, partition: int) -> bytes:
        return peer_of(self.world.peers[0].core.partitions.route(partition).leader)

    def cut(self, one: SimulatedPeer, other: SimulatedPeer) -> None:
        self.world.network.cut(one.peer, other.peer)
        self.world.network.cut(other.peer, one.peer)

    def until(self, condition: Callable[[], object]) -> None:
        assert self.world.run_until(lambda: bool(condition()), 30 * SECOND_NS, 50 * MILLISECOND_NS)

    def relays(self) -> tuple[bytes, bytes]:
        """Return the relay of the home for the leader, and that of the leader for the home."""
        home, leader = self.home, self.leader
        return home.core.relay_for(leader.peer), leader.core.relay_for(home.peer)

    def call(self, name: str, padding: int = 0) -> None:
        """Submit a task of the first partition at the home, and wait until it is told the end."""
        keys = (f"{name}-{number}" for number in range(1000))
        key = next(key for key in keys if partition_of(keyed_id("default", key), PARTITIONS) == 0)
        value = msgspec.Raw(encode({"index": 1, "padding": "x" * padding}))
        spec = TaskSpec("work", value, key=key, space="default")
        assert self.world.submit(self.home, SubmitTasks(0, (spec,)), lambda request: None) is None
        self.until(lambda: self._state_at_home(keyed_id("default", key)) == "done")

    def _state_at_home(self, task: str) -> str:
        for peer, event in self.events:
            if peer is self.home and isinstance(event, TasksSettled | ChildrenSettled):
                for settled in event.settled:
                    if settled.task == task:
                        return settled.state
        return ""


@pytest.mark.parametrize("lost", ["requests", "answers", "both"])
@pytest.mark.parametrize("peers", [3, 5])
def test_a_home_is_served_by_a_leader_that_it_has_no_link_to(peers: int, lost: str) -> None:
    mesh = Mesh(peers)
    if lost != "answers":
        mesh.world.network.cut(mesh.home.peer, mesh.leader.peer)
    if lost != "requests":
        mesh.world.network.cut(mesh.leader.peer, mesh.home.peer)
    mesh.call("at once")
    mesh.world.run(15 * SECOND_NS)
    mesh.call("later")
    assert mesh.leader_of(0) == mesh.leader.peer
    assert all(mesh.relays())
    assert len(mesh.told(DetourChanged)) == 2
    assert not mesh.told(MemberDown, Accuse)


def relaying(peers: int = 3, signatures: str = "stand-in") -> Mesh:
    mesh = Mesh(peers, signatures=signatures)
    mesh.cut(mesh.home, mesh.leader)
    mesh.until(lambda: all(mesh.relays()))
    return mesh


def test_a_long_message_passes_a_relay_in_chunks() -> None:
    relaying(signatures="ed25519").call("long", padding=900_000)


def test_a_healthy_mesh_uses_no_relay() -> None:
    mesh = Mesh()
    mesh.call("direct")
    mesh.world.run(10 * SECOND_NS)
    assert not mesh.told(DetourChanged)


def test_the_direct_link_is_used_again_when_it_has_healed() -> None:
    mesh = relaying()
    mesh.world.network.heal()
    mesh.until(lambda: not any(mesh.relays()))
    mesh.call("direct")
    mesh.world.run(3 * TICKET_NS)
    assert len(mesh.told(DetourChanged)) == 4


def test_another_relay_takes_over_from_one_that_is_lost() -> None:
    mesh = relaying(peers=5)
    lost = mesh.world.by_id[mesh.relays()[0]]
    lost.stop()
    mesh.until(lambda: all(mesh.relays()) and lost.peer not in mesh.relays())
    mesh.call("afterwards")


def test_a_relay_is_found_if_only_one_member_reaches_both_sides() -> None:
    mesh = Mesh(peers=5)
    near, far, bridge = mesh.others
    for one in (mesh.home, near):
        for other in (mesh.leader, far):
            mesh.cut(one, other)
    mesh.until(lambda: mesh.relays() == (bridge.peer, bridge.peer))
    mesh.call("across")


NO_PROBES = CoreSettings(gossip=GossipParameters(probe_interval_ns=10**6 * SECOND_NS))
"""On an overloaded host, gossip stretches its intervals and discards its probes."""


@pytest.mark.parametrize("news", [partial(LinkClosed, refused=False), LinkUnanswered])
def test_news_of_a_link_starts_a_search_without_gossip(news: Callable[[bytes], Any]) -> None:
    mesh = Mesh(peers=5, settings=NO_PROBES)
    mesh.cut(mesh.home, mesh.leader)
    mesh.home.submit(news(mesh.leader.peer))
    mesh.until(lambda: all(mesh.relays()))
    mesh.call("afterwards")


def test_a_link_that_breaks_and_opens_again_needs_no_relay() -> None:
    mesh = Mesh()
    mesh.home.submit(LinkClosed(mesh.leader.peer, refused=False))
    mesh.world.run(5 * SECOND_NS)
    assert not mesh.told(DetourChanged)


def test_slow_answers_neither_replace_a_relay_nor_keep_it_after_the_cut() -> None:
    mesh = Mesh(peers=5, settings=NO_PROBES)
    slow = NetworkConditions(300 * MILLISECOND_NS, 700 * MILLISECOND_NS)
    mesh.world.network.impose(slow)
    mesh.cut(mesh.home, mesh.leader)
    mesh.home.submit(LinkUnanswered(mesh.leader.peer))
    mesh.world.run(30 * SECOND_NS)
    assert len(mesh.told(DetourChanged)) == 2
    mesh.world.network.heal()
    mesh.world.network.impose(NetworkConditions(600 * MILLISECOND_NS, 700 * MILLISECOND_NS))
    mesh.until(lambda: not any(mesh.relays()))


def test_a_home_that_restarts_during_the_cut_is_served() -> None:
    mesh = relaying()
    mesh.home.stop()
    mesh.home.start()
    mesh.until(lambda: all(mesh.relays()) and mesh.home.core.partitions.route(0))
    mesh.call("afterwards")


def test_a_member_that_answers_through_a_relay_is_not_gone_when_its_link_is_refused() -> None:
    mesh = Mesh()
    mesh.cut(mesh.home, mesh.leader)
    mesh.home.submit(LinkClosed(mesh.leader.peer, refused=True))
    mesh.until(lambda: all(mesh.relays()))
    mesh.home.submit(LinkClosed(mesh.leader.peer, refused=True))
    assert mesh.leader.peer in mesh.home.core.partitions.members_up
    mesh.call("afterwards")


def test_a_detour_ends_when_its_member_has_died() -> None:
    mesh = relaying()
    mesh.leader.stop()
    mesh.until(lambda: not mesh.home.core.relay_for(mesh.leader.peer))
    mesh.until(lambda: mesh.leader.peer not in mesh.home.core.gossip.alive())


class Target:
    """One core of a mesh, to which the test speaks as an origin and as a relay."""

    def __init__(self) -> None:
        self.world = Mesh().world
        self.origin, self.relay, self.peer = self.world.peers
        self.blamed: list[bytes] = []
        self.ticket = self.new_ticket()

    def hear(self, link: SimulatedPeer, *messages: bytes) -> list[tuple[bytes, Any]]:
        """Give the core a frame, and return what it sends, of the kinds that the tests look at."""
        core = self.peer.core
        for frame in FrameWriter(self.world.rng.getrandbits(62)).frames(messages):
            core.receive(link.peer, frame, self.peer.clock())
        outward = core.take_outward()
        self.blamed += [each.peer for each in outward if isinstance(each, Accuse)]
        sent = [(t.to, m) for t in outward if isinstance(t, Transmit) for m in t.messages]
        return [(to, said) for to, data in sent if (said := CODEC.decode(data, ENVELOPE_LIMIT))]

    def new_ticket(self) -> Stamp:
        ((_, answer),) = self.hear(self.origin, encode(PathProbe(Stamp(1, 1))))
        return answer.ticket

    def envelope(self, sequence: int, to: SimulatedPeer | None = None, boot: int = 0) -> bytes:
        """Return an envelope with a request that is answered each time that it is taken."""
        request = msgspec.Raw(encode(SurveyWanted(sequence)))
        batch = Batch(boot or self.origin.core.boot, self.ticket, sequence, (request,))
        return envelope_for(self.origin.keyring, (to or self.peer).peer, batch)

    def takes(self, link: SimulatedPeer, *messages: bytes) -> list[int]:
        """Return the numbers of the requests that the core answers to their origin."""
        answers = [said for to, said in self.hear(link, *messages) if to == self.origin.peer]
        return [answer.request for answer in answers if isinstance(answer, SurveyAnswered)]


def test_a_batch_is_taken_once_and_never_after_a_later_one() -> None:
    target = Target()
    assert target.takes(target.relay, *map(target.envelope, (1, 1, 3, 2, 4))) == [1, 3, 4]
    assert not target.blamed


def test_a_batch_is_not_taken_again_when_its_origin_has_been_forgotten() -> None:
    target = Target()
    assert target.takes(target.relay, target.envelope(1)) == [1]
    target.world.run(2 * TICKET_NS)
    assert target.takes(target.relay, target.envelope(1)) == []
    target.ticket = target.new_ticket()
    assert target.takes(target.relay, target.envelope(2)) == [2]


def test_a_batch_for_an_earlier_process_is_not_taken() -> None:
    target = Target()
    target.peer.stop()
    target.peer.start()
    target.world.run(2 * SECOND_NS)
    assert target.takes(target.relay, target.envelope(1)) == []
    target.ticket = target.new_ticket()
    assert target.takes(target.relay, target.envelope(2)) == [2]


def test_a_batch_from_an_earlier_boot_is_not_taken() -> None:
    target = Target()
    late = target.envelope(1)
    target.origin.stop()
    target.origin.start()
    target.world.run(2 * SECOND_NS)
    assert target.takes(target.relay, late) == []


def test_messages_keep_their_order_when_the_path_changes() -> None:
    target = Target()
    assert target.takes(target.relay, target.envelope(2)) == [2]
    assert target.takes(target.origin, encode(SurveyWanted(1))) == []
    assert [type(said) for _, said in target.hear(target.origin, encode(Ping(7, 0)))] == [Ack]
    ended = encode(DetourEnded(target.ticket, 4))
    assert target.takes(target.origin, ended, encode(SurveyWanted(5))) == [5]
    assert target.takes(target.relay, target.envelope(3)) == []
    assert target.takes(target.relay, target.envelope(7)) == [7]
    assert target.takes(target.origin, ended, encode(SurveyWanted(6))) == []


def test_a_member_that_restarts_is_heard_directly_at_once() -> None:
    target = Target()
    assert target.takes(target.relay, target.envelope(1)) == [1]
    target.origin.stop()
    target.origin.start()
    target.world.run(SECOND_NS)
    assert target.takes(target.origin, encode(SurveyWanted(2))) == [2]


@pytest.mark.parametrize("field", ["body", "target", "signature"])
def test_a_relay_that_changes_an_envelope_is_blamed(field: str) -> None:
    target = Target()
    other = CODEC.decode(target.envelope(2))
    signed = target.envelope(1, target.relay if field == "target" else None)
    changed = msgspec.structs.replace(CODEC.decode(signed), **{field: getattr(other, field)})
    assert target.takes(target.relay, encode(changed)) == []
    assert target.blamed == [target.relay.peer]


def test_the_origin_is_blamed_for_what_it_has_signed() -> None:
    target = Target()
    target.hear(target.relay, envelope_for(target.origin.keyring, target.peer.peer, Stamp(1, 1)))
    assert target.blamed == [target.origin.peer]


def test_a_stranger_is_not_heard_through_a_relay() -> None:
    target = Target()
    stranger = target.world.stranger(bytes(32))
    probe = envelope_for(stranger, target.peer.peer, PathProbe(Stamp(1, 1)))
    assert target.hear(target.relay, probe) == []


def test_a_revoked_member_is_not_heard_through_a_relay() -> None:
    target = Target()
    assert target.world.revoke(target.peer, target.origin)
    target.world.run(SECOND_NS)
    assert target.takes(target.relay, target.envelope(1)) == []


def test_an_envelope_is_passed_on_only_for_its_origin_and_only_to_a_member() -> None:
    target = Target()
    envelope = target.envelope(1, to=target.relay)
    assert target.hear(target.origin, envelope) == [(target.relay.peer, CODEC.decode(envelope))]
    assert target.hear(target.relay, envelope) == []
    for_nobody = envelope_for(target.origin.keyring, bytes(32), PathProbe(Stamp(1, 1)))
    assert target.hear(target.origin, for_nobody) == []


def test_the_envelopes_of_one_link_have_a_budget() -> None:
    target = Target()
    envelopes = [target.envelope(1, to=target.relay)] * (ENVELOPES_PER_SECOND + 1)
    assert len(target.hear(target.origin, *envelopes)) == ENVELOPES_PER_SECOND


def test_the_longest_messages_fit_an_envelope_and_nothing_longer_is_admitted() -> None:
    target = Target()
    longest = encode(bytes(MESSAGE_LIMIT - 3))
    assert [len(group) for group in in_batches([longest] * 5)] == [2, 2, 1]
    many = in_batches([b"\x00"] * (MESSAGES_PER_FRAME_LIMIT + 1))
    assert [len(group) for group in many] == [MESSAGES_PER_FRAME_LIMIT, 1]
    for size, is_passed_on in ((BATCH_BYTES, True), (ENVELOPE_LIMIT, False)):
        batch = Batch(2**62, Stamp(2**62, 2**62), 2**62, (msgspec.Raw(bytes(size)),))
        envelope = envelope_for(target.origin.keyring, target.relay.peer, batch)
        assert bool(target.hear(target.origin, envelope)) == is_passed_on
    assert target.blamed == [target.origin.peer]
