"""What a wrong clock does to conversations, keyed payments, events and timers."""

import pytest

from mesh import Agent, Context
from protocols import majority_clock
from protocols.machine import SECOND_NS
from protocols.partitions.routes import peer_of
from simulations.world import world
from simulations.world.clock import EPOCH_WALL_NS
from tests.support.local_mesh.token_mesh import TokenMesh

DAY_NS = 86400 * SECOND_NS
CUSTOMERS = range(12)


@pytest.fixture(autouse=True)
def old_credentials(monkeypatch):
    """Issue the credentials long ago, so that a clock that is behind accepts them."""
    monkeypatch.setattr(world, "EPOCH_WALL_NS", world.EPOCH_WALL_NS - 100 * DAY_NS)


class Desk:
    def __init__(self):
        self.agent, self.paid, self.woken = Agent("desk"), [], []

        @self.agent.actor("support", key="customer", expire="30d").handler
        async def chat(ctx: Context, customer: str) -> int:
            return await ctx.memory.append("messages", "hello")

        @self.agent.skill
        async def pay(n: int) -> None:
            self.paid.append(n)

        @self.agent.workflow
        async def remind(ctx: Context, n: int) -> None:
            await ctx.sleep(7 * 86400)
            self.woken.append(n)

    def serve(self, mesh):
        """Serve every customer once more, and return the lengths of their conversations."""
        for n in CUSTOMERS:
            mesh.client.options(key=f"pay-{n}").call("pay", n=n)
            mesh.client.options(key=f"remind-{n}").submit("remind", n=n)
            mesh.client.publish(f"topic{n}", {"n": n})
        return {mesh.client.call("chat", customer=f"u{n}") for n in CUSTOMERS}

    def assert_nothing_lost(self, mesh, rounds):
        assert self.serve(mesh) == {rounds}
        assert self.paid == list(CUSTOMERS)
        assert sum(topic["events"] for topic in mesh.client.topics()) == rounds * len(CUSTOMERS)


def leads(peer):
    partitions = peer.core.partitions
    return any(peer_of(partitions.route(n).leader) == peer.peer for n in range(partitions.count))


def set_clock(mesh, peer, days, restarts=False):
    if restarts:
        mesh.kill(peer.name)
    peer.clocks.jump(days * DAY_NS)
    if restarts:
        mesh.restart(peer.name)


def wait(mesh, seconds):
    for _ in range(seconds // 10):  # A long wait would be skipped.
        mesh.run(10)


@pytest.mark.sweep(6)
@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("days", [40, -40])
@pytest.mark.parametrize("peers", [1, 2, 3])
def test_one_wrong_clock_loses_and_repeats_nothing(peers, days, restarts):
    desk = Desk()
    with TokenMesh(peers=peers, agents=desk.agent) as mesh:
        desk.serve(mesh)
        wrong = next(filter(leads, reversed(mesh.world.peers)))
        set_clock(mesh, wrong, days, restarts)
        assert desk.serve(mesh) == {2}
        wait(mesh, 80)
        assert leads(wrong) == (peers < 3)
        set_clock(mesh, wrong, -days)
        wait(mesh, 80)
        assert leads(wrong)
        desk.assert_nothing_lost(mesh, 3)
        may_have_slept = days > 0 and (peers == 1 or (peers == 2 and restarts))
        assert bool(desk.woken) == may_have_slept


@pytest.mark.sweep(3)
@pytest.mark.parametrize("seconds", [6, 40])
@pytest.mark.parametrize(("peers", "which"), [(3, 0), (3, 1), (3, 2), (4, 0), (4, 3)])
def test_exclusive_tasks_run_once_although_a_clock_is_ahead(peers, which, seconds, monkeypatch):
    monkeypatch.setattr(world, "EPOCH_WALL_NS", EPOCH_WALL_NS)  # The other clocks are then right.
    agent, begun = Agent("books"), []

    @agent.skill
    async def close(ctx: Context, n: int) -> None:
        begun.append(n)
        await ctx.sleep(15)

    with TokenMesh(peers=peers, agents=agent) as mesh:
        wrong = mesh.world.peers[which]
        mesh.kill(wrong.name)
        wrong.clocks.jump(seconds * SECOND_NS)
        mesh.restart(wrong.name)
        wait(mesh, 30)
        handles = [mesh.client.options(exclusive=f"{n}").submit(close, n=n) for n in CUSTOMERS]
        for handle in handles:
            handle.result()
        assert sorted(begun) == list(CUSTOMERS)


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("days", [40, -40])
def test_one_clock_does_not_outvote_another_while_the_third_peer_is_down(days, restarts):
    desk = Desk()
    with TokenMesh(peers=3, agents=desk.agent) as mesh:
        desk.serve(mesh)
        right, wrong, absent = mesh.world.peers
        mesh.kill(absent.name)
        set_clock(mesh, wrong, days, restarts)
        wait(mesh, 30)
        assert desk.serve(mesh) == {2}
        assert (leads(right), leads(wrong)) == (True, not restarts)
        mesh.restart(absent.name)
        wait(mesh, 40)
        desk.assert_nothing_lost(mesh, 3)
        assert not desk.woken


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("peers", [1, 2, 3])
def test_a_mesh_that_was_off_or_asleep_for_months_resumes_unaided(peers, restarts, monkeypatch):
    monkeypatch.setattr(majority_clock, "DOUBT_NS", 60 * SECOND_NS)
    desk = Desk()
    with TokenMesh(peers=peers, agents=desk.agent) as mesh:
        desk.serve(mesh)
        mesh.run(2)
        for peer in mesh.world.peers:
            set_clock(mesh, peer, 90, restarts)
        wait(mesh, 40)
        assert sorted(desk.woken) == list(CUSTOMERS)
        assert any(topic["events"] for topic in mesh.client.topics()) == (peers < 3)
        wait(mesh, 70)
        assert not any(topic["events"] for topic in mesh.client.topics())
        assert {mesh.client.call("chat", customer=f"u{n}") for n in CUSTOMERS} == {1}


@pytest.mark.parametrize("days", [40, -40])
def test_two_peers_that_start_with_different_dates_store_nothing_that_expires_early(days):
    desk = Desk()
    with TokenMesh(peers=3, agents=desk.agent) as mesh:
        right, wrong, absent = mesh.world.peers
        for peer in mesh.world.peers:
            mesh.kill(peer.name)
        wrong.clocks.jump(days * DAY_NS)
        for peer in (right, wrong):
            mesh.restart(peer.name)
        wait(mesh, 30)
        assert desk.serve(mesh) == {1}
        mesh.restart(absent.name)
        wait(mesh, 150)
        desk.assert_nothing_lost(mesh, 2)


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("missed", ["once", "skip"])
def test_a_schedule_goes_on_when_a_lone_peers_jump_is_taken_back(missed, restarts):
    desk = Desk()
    with TokenMesh(peers=1, agents=desk.agent) as mesh:
        mesh.client.schedule("*/10 * * * * *", "pay", {"n": 1}, missed=missed)
        for days in (40, -40):
            wait(mesh, 30)
            set_clock(mesh, mesh.world.peers[0], days, restarts)
        wait(mesh, 20)
        desk.paid.clear()
        wait(mesh, 60)
        assert len(desk.paid) == 6


def test_a_schedule_repeats_nothing_when_a_clock_is_set_back_for_long(monkeypatch):
    monkeypatch.setattr(majority_clock, "DOUBT_NS", 10 * SECOND_NS)
    desk = Desk()
    with TokenMesh(peers=1, agents=desk.agent) as mesh:
        mesh.client.schedule("*/10 * * * * *", "pay", {"n": 1})
        wait(mesh, 30)
        set_clock(mesh, mesh.world.peers[0], -40)
        wait(mesh, 30)
        desk.paid.clear()
        wait(mesh, 60)
        assert not desk.paid
