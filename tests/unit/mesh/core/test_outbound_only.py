"""Whole cores in virtual time, some of them behind routers that let no connection in."""

from collections.abc import Callable
from typing import Any

import msgspec
import pytest

from mesh.core.commands import LinkClosed, MeasurePaths
from mesh.core.events import DetourChanged
from mesh.core.outward import Accuse
from mesh.core.relay import HELD_LIMIT, Detour
from mesh.core.settings import CoreSettings
from protocols.gossip.messages import RELAYS_LIMIT
from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.signals import REPLICAS_LABEL, MemberDown, MemberSuspected
from protocols.tasks.commands import SubmitTasks, TaskSpec
from protocols.tasks.events import TasksSettled
from protocols.wire import encode
from simulations.world.modelled_agents import Behaviour, ModelledSkill
from simulations.world.peer import SimulatedPeer
from simulations.world.world import Layout, World


class Mesh:
    """Servers that have founded the partitions, and laptops. Each peer has a skill of its name."""

    hears = (TasksSettled, DetourChanged, MemberSuspected, MemberDown, Accuse)

    def __init__(self, servers: int, laptops: int = 1, settings: CoreSettings | None = None):
        self.events: list[Any] = []
        layout = Layout(count=2, founders=servers)
        self.world = World(1, servers + laptops, settings, layout=layout, checkers=(self,))
        self.servers, self.laptops = self.world.peers[:servers], self.world.peers[servers:]
        self.laptop = self.laptops[0]
        for laptop in self.laptops:
            self.world.nat.move(laptop, laptop.name)

    def start(self) -> "Mesh":
        for peer in self.world.peers:
            behaviour = Behaviour(duration_ms=20)
            peer.start((ModelledSkill(peer.name, 8, timeout_ms=9000, behaviour=behaviour),))
        self.world.run(8 * SECOND_NS)
        return self

    def event(self, world: World, peer: SimulatedPeer, event: Any) -> None:
        self.events.append(event)

    def finish(self, world: World) -> None:
        """Nothing is left to say."""

    def told(self, *kinds: type) -> list[Any]:
        return [event for event in self.events if isinstance(event, kinds)]

    def until(self, condition: Callable[[], object], seconds: int = 40) -> None:
        step_ns = 100 * MILLISECOND_NS
        assert self.world.run_until(lambda: bool(condition()), seconds * SECOND_NS, step_ns)

    def relays(self, peer: SimulatedPeer) -> list[SimulatedPeer]:
        return [self.world.by_id[relay] for relay in peer.core.gossip.relays_of(peer.peer)]

    def is_whole(self) -> bool:
        running = [peer for peer in self.world.peers if peer.core is not None]
        return all(
            {member.peer for member in peer.core.gossip.members() if member.state == "alive"}
            == {other.peer for other in running if other is not peer}
            for peer in running
        )

    def call(self, home: SimulatedPeer, host: SimulatedPeer, padding: int = 0) -> None:
        before = len(self.told(TasksSettled))
        spec = TaskSpec(host.name, msgspec.Raw(encode({"index": 1, "padding": "x" * padding})))
        assert self.world.submit(home, SubmitTasks(0, (spec,)), lambda request: None) is None
        self.until(lambda: self.told(TasksSettled)[before:])
        assert [each.state for each in self.told(TasksSettled)[before].settled] == ["done"]

    def paths(self, peer: SimulatedPeer) -> dict[SimulatedPeer, bytes]:
        """Return the relay on the path to each member that answers."""
        since = peer.clock().monotonic_ns
        peer.submit(MeasurePaths())
        self.world.run(SECOND_NS)
        paths = peer.core.paths.items()
        return {self.world.by_id[to]: path.relay for to, path in paths if path.asked_at >= since}


@pytest.mark.parametrize("servers", [1, 5])
def test_a_peer_behind_nat_works_with_every_member_and_gets_no_replicas(servers: int) -> None:
    mesh = Mesh(servers).start()
    assert len(mesh.relays(mesh.laptop)) == min(servers, RELAYS_LIMIT)
    assert not any(map(mesh.relays, mesh.servers))
    assert not mesh.told(MemberDown, Accuse)
    mesh.events.clear()
    for server in mesh.servers:
        mesh.call(server, mesh.laptop, padding=300_000)
        mesh.call(mesh.laptop, server)
    mesh.world.run(30 * SECOND_NS)
    assert not mesh.told(MemberSuspected, DetourChanged, Accuse)
    assert not mesh.laptop.core.partitions.status()


def test_a_peer_behind_nat_gets_replicas_if_it_asks_for_them() -> None:
    mesh = Mesh(2)
    mesh.laptop.labels = (REPLICAS_LABEL,)
    mesh.start().until(mesh.laptop.core.partitions.status)


def test_two_peers_behind_nat_reach_each_other_without_a_common_relay() -> None:
    mesh = Mesh(2, laptops=2)
    (anna, bert), (east, west) = mesh.laptops, mesh.servers
    for laptop, server in ((anna, west), (bert, east)):
        mesh.world.network.cut(laptop.peer, server.peer)
    mesh.start().world.network.heal()
    assert (mesh.relays(anna), mesh.relays(bert)) == ([east], [west])
    assert mesh.paths(anna)[bert] == west.peer
    mesh.call(anna, bert)
    mesh.call(bert, anna)


def test_peers_behind_one_router_talk_directly() -> None:
    mesh = Mesh(1, laptops=2)
    anna, bert = mesh.laptops
    mesh.world.nat.move(bert, anna.name)
    mesh.start()
    assert mesh.relays(anna) == mesh.relays(bert) == mesh.servers
    assert mesh.paths(anna) == {bert: b"", mesh.servers[0]: b""}


def test_a_lost_relay_is_replaced_and_nobody_suspects_the_peer() -> None:
    mesh = Mesh(5).start()
    mesh.events.clear()
    lost = mesh.relays(mesh.laptop)[0]
    lost.stop()
    mesh.until(lambda: lost not in mesh.relays(mesh.laptop) and mesh.is_whole())
    mesh.until(lambda: len(mesh.relays(mesh.laptop)) == RELAYS_LIMIT)
    for server in set(mesh.servers) - {lost}:
        assert mesh.laptop in mesh.paths(server)
    assert {event.peer for event in mesh.told(MemberSuspected)} == {lost.peer}


def test_a_peer_stays_outbound_only_while_its_only_relay_restarts() -> None:
    mesh = Mesh(1).start()
    (server,) = mesh.servers
    server.stop()
    mesh.world.run(20 * SECOND_NS)
    assert mesh.relays(mesh.laptop) == [server]
    server.start()
    mesh.until(mesh.is_whole)
    mesh.call(server, mesh.laptop)
    assert not mesh.laptop.core.partitions.status()


@pytest.mark.parametrize("relays_too", [False, True])
def test_everybody_notices_the_death_of_an_outbound_only_peer(relays_too: bool) -> None:
    mesh = Mesh(5).start()
    gone = [mesh.laptop, *(mesh.relays(mesh.laptop) if relays_too else ())]
    for peer in gone:
        peer.paused_until = mesh.world.now + 3600 * SECOND_NS
    others = [peer for peer in mesh.servers if peer not in gone]
    mesh.until(lambda: all(mesh.laptop.peer not in it.core.gossip.alive() for it in others), 180)


def test_a_holder_of_replicas_that_moves_behind_nat_and_back_keeps_them() -> None:
    mesh = Mesh(3).start()
    mover = mesh.servers[0]
    replicas = [each.replica for each in mover.core.partitions.status()]
    for router in ("hotel", "airport", ""):
        mesh.world.nat.move(mover, router)
        mesh.world.run(10 * SECOND_NS)
        mesh.until(lambda: mesh.is_whole() and bool(mesh.relays(mover)) == bool(router))  # noqa: B023
        mesh.call(mesh.laptop, mover)
    assert [each.replica for each in mover.core.partitions.status()] == replicas


def test_a_refused_dial_does_not_mark_an_outbound_only_peer_as_gone() -> None:
    mesh = Mesh(1).start()
    (server,) = mesh.servers
    server.submit(LinkClosed(mesh.laptop.peer, refused=True))
    assert mesh.laptop.peer in server.core.partitions.members_up


def test_the_messages_that_wait_for_a_relay_have_a_limit() -> None:
    detour = Detour(b"", 0, 0, 0)
    for _ in range(HELD_LIMIT + 1):
        detour.hold([b"m"])
    assert len(detour.held) == HELD_LIMIT


def test_an_idle_peer_exchanges_little_and_only_with_its_relays(monkeypatch) -> None:
    mesh = Mesh(6).start()
    mesh.world.run(40 * SECOND_NS)
    deliver, frames = mesh.world.deliver, []

    def count(sender: SimulatedPeer, target: SimulatedPeer, frame: bytes) -> None:
        if mesh.laptop in (sender, target):
            frames.append((target if sender is mesh.laptop else sender, len(frame)))
        deliver(sender, target, frame)

    monkeypatch.setattr(mesh.world, "deliver", count)
    mesh.world.run(120 * SECOND_NS)
    assert {other for other, _ in frames} == set(mesh.relays(mesh.laptop))
    headers = 35 + 2 * 66  # Of ZeroMQ, of the packet, and of its acknowledgement.
    assert sum(size + headers for _, size in frames) * 720 < 60e6, "bytes in a day"


def test_one_member_that_cannot_dial_the_servers_makes_none_of_them_outbound_only() -> None:
    mesh = Mesh(3)
    outsider, nat = mesh.laptop, mesh.world.nat
    nat.move(outsider, "")
    for server in mesh.servers:
        nat.move(server, "office")
    mesh.start().until(lambda: mesh.is_whole() and not any(map(mesh.relays, mesh.servers)))
    for _ in range(30):
        mesh.world.run(SECOND_NS)
        assert not any(map(mesh.relays, mesh.servers))
    for server in mesh.servers:
        mesh.call(outsider, server)
        mesh.call(server, outsider)
    gone, *others = mesh.servers
    gone.stop()
    mesh.world.run(SECOND_NS)
    assert all(gone.peer not in each.core.partitions.members_up for each in others)


def test_laptops_that_can_dial_only_each_other_are_outbound_only() -> None:
    mesh = Mesh(1, laptops=3)
    for laptop in mesh.laptops:
        mesh.world.nat.move(laptop, "office")
    mesh.start().world.run(20 * SECOND_NS)
    for laptop in mesh.laptops:
        assert (mesh.relays(laptop), laptop.core.partitions.status()) == (mesh.servers, [])
