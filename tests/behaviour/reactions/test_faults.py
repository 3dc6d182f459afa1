"""Reactions while leaders change, copies lag, agents are away, and backlogs are long."""

from collections import Counter
from functools import partial

import pytest

from mesh import Agent, Context, NoRetry, Refused
from mesh.runtime.workers.hosted_skills import with_agents
from mesh.testing import local_mesh
from protocols.blackboard.blackboard import Blackboard
from protocols.blackboard.key_versions import KeyVersions
from protocols.blackboard.messages import Delta, Push
from protocols.machine import SECOND_NS
from protocols.reactions import reactions, share
from protocols.tasks.commands import HostSkills
from protocols.tasks.lifecycle import feeder
from protocols.tasks.routing.leaders import Leaders
from simulations.world.replica_disks import image_of, replicas_in
from simulations.world.world import World
from tests.support.local_mesh.token_mesh import TokenMesh
from tests.support.local_mesh.watchers import settled, watching

KEYS = "abcdefghijkl"


def put(mesh, value, peer="peer-2", keys=KEYS):
    mesh.connect(peer).board.put_many({f"jobs/{key}": value for key in keys})


def values(seen):
    return Counter(value for _, value in seen)


def rows(mesh, table=b""):
    keys = [key for each in replicas_in(image_of(mesh.world.peers[0])) for key in each.rows]
    return sum(key.startswith(share.SHARES) and key[18:].startswith(table) for key in keys)


@pytest.fixture
def dropped(monkeypatch):
    """The kinds of messages that no blackboard receives."""
    kinds, receive = set(), Blackboard.receive

    def filtered(self, link, author, message, now):
        return () if type(message) in kinds else receive(self, link, author, message, now)

    monkeypatch.setattr(Blackboard, "receive", filtered)
    return kinds


def test_a_reaction_and_its_open_question_outlive_many_crashes():
    agent = Agent("a")

    @agent.on("jobs/", strict=True)
    async def approve(ctx: Context, key: str) -> str:
        return await ctx.ask(f"Go on with {key}?")

    with TokenMesh(agents=agent) as mesh:
        put(mesh, 1, keys="a")
        for peer in mesh.peers * 4:
            mesh.kill(peer)
            mesh.run(4)
            mesh.restart(peer)
            mesh.run(3)
        put(mesh, 1, keys="b")
        settled(mesh, pending=2)
        for question in mesh.questions():
            mesh.answer(question["id"], "yes")
        assert settled(mesh)["done"] == 2


def test_what_happened_while_no_agent_ran_is_handled_even_after_tombstones_are_gone():
    agent, seen = watching(deletes=True)
    with TokenMesh(agents={"peer-3": agent}) as mesh:
        put(mesh, 1, keys="abc")
        settled(mesh)
        mesh.kill("peer-3")
        mesh.run(10)
        mesh.client.pause(reaction="watch", force=True)
        put(mesh, 2, keys="bd")
        mesh.client.board.delete("jobs/a")
        settled(mesh, pending=3)
        mesh.restart("peer-3")
        copies = [peer.core.board.replica for peer in mesh.world.peers]
        mesh.run_until(lambda: all(each.state("jobs/a") is None for each in copies), 600)
        mesh.client.resume(reaction="watch")
        settled(mesh)
        assert rows(mesh, b"k") == 3
    assert sorted(seen[3:]) == [("a", None), ("b", 2), ("d", 2)]


def test_a_lagging_leader_neither_goes_back_nor_sees_deletes_nor_waits_for_ever(
    dropped, monkeypatch
):
    monkeypatch.setattr(reactions, "AWAY_NS", 60 * SECOND_NS)
    agent, seen = watching(deletes=True)
    with TokenMesh(agents=agent) as mesh:
        put(mesh, 1, keys=KEYS)
        settled(mesh)
        dropped.update((Push, Delta))
        put(mesh, 2, "peer-3", KEYS + KEYS.upper())
        settled(mesh)
        ahead = [key for key, value in seen if value == 2]
        assert {key.isupper() for key in ahead} == {True, False}
        mesh.kill("peer-3")
        dropped.clear()
        assert "lacks writes" in settled(mesh, pending=len(ahead))["stalled"]
        put(mesh, 3, keys=ahead[:1])
        settled(mesh, pending=len(ahead) - 1)
        settled(mesh)
        assert values(seen) == {1: 12, 2: len(ahead), 3: 1}
        mesh.restart("peer-3")
        mesh.run(30)
    assert values(seen) == {1: 12, 2: 24, 3: 1}


@pytest.mark.parametrize("is_lost", [False, True])
def test_a_handler_waits_for_its_entry_unless_that_is_lost(dropped, monkeypatch, is_lost):
    monkeypatch.setattr(reactions, "AWAY_NS", 30 * SECOND_NS)
    agent, seen = Agent("a"), []

    @agent.on("jobs/", retries=0)
    async def read(ctx: Context, key: str, value: int) -> None:
        seen.append((value, await ctx.board.get(key)))

    with TokenMesh(agents={"peer-1": agent}) as mesh:
        dropped.update((Push, Delta))
        put(mesh, 1, "peer-3")
        mesh.run(20)
        assert not seen
        if is_lost:
            mesh.kill("peer-3")
        dropped.clear()
        assert settled(mesh)["failed"] == 0
        assert set(seen) == {(1, None if is_lost else 1)}


def test_a_delete_is_handled_even_if_it_is_collected_while_a_lost_write_is_awaited(
    dropped, monkeypatch
):
    monkeypatch.setattr(reactions, "LOST_NS", 60 * SECOND_NS)
    agent, seen = watching(deletes=True)
    with TokenMesh(agents=agent) as mesh:
        put(mesh, 1)
        settled(mesh)
        dropped.update((Push, Delta))
        put(mesh, 2, "peer-3")
        settled(mesh)
        assert values(seen)[2]
        mesh.kill("peer-3")
        dropped.clear()
        assert mesh.world.revoke(mesh.world.peers[0], mesh.world.peers[2])
        mesh.run(5)
        for key in KEYS:
            mesh.client.board.delete(f"jobs/{key}")
        mesh.run(200)
    assert values(seen)[None] == 12


def test_a_level_fires_again_if_the_writes_that_had_raised_it_are_lost(dropped):
    agent, seen = watching(above=2)
    with TokenMesh(agents=agent) as mesh:
        dropped.update((Push, Delta))
        for key in KEYS:
            mesh.connect("peer-3").board.increment(f"jobs/{key}", 3)
        settled(mesh)
        assert seen
        mesh.kill("peer-3")
        dropped.clear()
        for key in KEYS:
            mesh.client.board.increment(f"jobs/{key}", 5)
        settled(mesh)
    assert values(seen)[5] == len(KEYS)


def test_a_retry_under_a_leader_with_another_clock_gets_the_level_that_fired():
    agent, seen = Agent("a"), set()

    @agent.on("jobs/", above=2, retries=100)
    async def alarm(ctx: Context, key: str, value: float) -> None:
        seen.add((key, value))
        if is_down:
            raise ConnectionError

    with TokenMesh(agents={"peer-1": agent}) as mesh:
        mesh.world.peers[2].clocks.jump(SECOND_NS * 10)
        mesh.run(40)
        is_down = True
        for key in KEYS:
            mesh.client.board.deposit(f"jobs/{key}", 3, half_life=5)
        mesh.run(1)
        mesh.kill("peer-3")
        is_down = False
        assert settled(mesh)["done"] == len(KEYS) == len(seen)


def test_a_long_backlog_is_handled_once_in_portions_and_then_costs_nothing(monkeypatch):
    for name, value in {"NOTED_LIMIT": 2, "SCAN_KEYS": 7}.items():
        monkeypatch.setattr(share, name, value)
    for name, value in {"EVENTS_PER_WAKE": 4, "WINDOW": 2}.items():
        monkeypatch.setattr(feeder, name, value)
    agent, seen = watching(seconds=0.2)
    with TokenMesh(agents=agent) as mesh:
        put(mesh, 1, keys=range(120))
        mesh.run(0.5)
        assert 0 < len(seen) < 120
        mesh.kill("peer-3")
        assert settled(mesh)["done"] == 120
        mesh.restart("peer-3")
        mesh.run(60)
        assert (rows(mesh, b"k"), rows(mesh, b"q")) == (120, 0)
        monkeypatch.delattr(KeyVersions, "version")
        mesh.run(30)
    assert sorted(int(key) for key, _ in seen) == list(range(120))


def test_a_write_that_a_policy_hides_starts_nothing_until_it_shows(monkeypatch):
    monkeypatch.setattr(local_mesh, "World", partial(World, curators=3))
    agent, seen = watching()
    with TokenMesh(agents={"peer-1": agent}) as mesh:
        put(mesh, 1, keys="a")
        settled(mesh)
        mesh.client.pause(reaction="watch")
        put(mesh, 1, keys="b")
        mesh.client.board.put("mesh/policies/jobs", {"roles": ["auditor"]})
        mesh.run(1)
        mesh.client.resume(reaction="watch")
        assert settled(mesh)["done"] == 1
        mesh.client.board.delete("mesh/policies/jobs")
        settled(mesh)
    assert seen == [("a", 1), ("b", 1)]


def test_a_new_version_with_a_wider_filter_gets_only_what_was_not_handled():
    (old, before), (new, after) = watching(where={"$gt": 1}), watching(version="2")
    with TokenMesh(agents={"peer-2": old, "peer-3": new}) as mesh:
        mesh.kill("peer-3")
        mesh.run(10)
        mesh.client.board.put_many({"jobs/a": 1, "jobs/b": 2})
        settled(mesh)
        mesh.restart("peer-3")
        mesh.run(10)
    assert (before, after) == ([("b", 2)], [("a", 1)])


def test_agents_that_declare_one_reaction_differently_are_reported():
    agents = {"peer-1": watching()[0], "peer-2": watching(where={"$gt": 1})[0]}
    with TokenMesh(agents=agents) as mesh:
        assert "different ways" in settled(mesh)["stalled"]


def test_a_removed_reaction_leaves_no_rows_and_begins_anew_if_it_is_declared_again():
    agent, seen = watching()
    with TokenMesh(agents={"peer-3": agent}) as mesh:
        put(mesh, 1)
        settled(mesh)
        with pytest.raises(Refused, match="InUse"):
            mesh.client.remove_reaction("watch")
        mesh.kill("peer-3")
        mesh.run(10)
        assert "no live peer" in mesh.client.remove_reaction("watch")["stalled"]
        mesh.run(5)
        assert (mesh.client.reactions(), rows(mesh)) == ([], 0)
        with pytest.raises(Refused, match="UnknownReaction"):
            mesh.client.remove_reaction("watch")
        mesh.restart("peer-3")
        mesh.run(10)
    assert values(seen) == {1: 24}


def test_a_reaction_beyond_the_limit_says_so(monkeypatch):
    monkeypatch.setattr(reactions, "REACTIONS_LIMIT", 1)
    a, b = watching("a")[0], watching("b")[0]
    with pytest.raises(ValueError, match="would have 2 reactions, and its limit is 1"):
        TokenMesh(peers=1, agents=[a, b])
    with TokenMesh(peers=2, agents={"peer-1": a, "peer-2": b}) as mesh:  # They start together.
        first, second = mesh.client.reactions()
    assert first["stalled"] is None
    assert "reactions already" in second["stalled"]


@pytest.mark.parametrize(
    ("where", "is_revoked"), [(None, False), (None, True), ({"$gt": 1}, False)]
)
def test_a_version_that_returns_after_a_long_time_gets_no_second_task(
    dropped, monkeypatch, where, is_revoked
):
    monkeypatch.setattr(reactions, "LOST_NS", 10 * SECOND_NS)
    monkeypatch.setattr(reactions, "AWAY_NS", 10 * SECOND_NS)
    agent, seen = watching(where=where)
    with TokenMesh(agents=agent) as mesh:
        mesh.client.pause(reaction="watch")
        put(mesh, 1)
        mesh.run(1)
        dropped.update((Push, Delta))
        put(mesh, 2, "peer-3")
        mesh.client.resume(reaction="watch")
        settled(mesh)
        ahead = values(seen)[2]
        assert ahead
        mesh.kill("peer-3")
        dropped.clear()
        mesh.run(30)
        assert where or "mesh revoke" in settled(mesh, pending=ahead)["stalled"]
        if is_revoked:
            monkeypatch.setattr(Leaders, "away", lambda _: [])
            settled(mesh)
            assert values(seen)[1] == 12
        else:
            mesh.restart("peer-3")
            mesh.run(20)
            assert values(seen)[2] == 12


@pytest.mark.parametrize("skew", [-600, 600])
def test_a_wrong_clock_neither_repeats_nor_invents_an_expiry(skew):
    agent, seen = watching(deletes=True)
    with TokenMesh(agents=agent) as mesh:
        mesh.world.peers[2].clocks.jump(skew * SECOND_NS)
        mesh.run(30)
        for key in KEYS:
            mesh.client.board.put(f"jobs/{key}", 1, ttl=60)
        settled(mesh)
        for fault in (mesh.kill, mesh.restart):
            for peer in mesh.peers:
                fault(peer)
        settled(mesh)
        mesh.kill("peer-2")
        mesh.run(20)
        assert values(seen) == {1: 12}
        mesh.restart("peer-2")
        mesh.run(60)
    assert values(seen) == {1: 12, None: 12}


def test_a_redrive_is_superseded_even_after_the_entry_is_collected():
    agent, seen, broken = Agent("a"), [], {1}

    @agent.on("jobs/")
    async def pay(ctx: Context, key: str, value: int) -> None:
        if value in broken:
            raise NoRetry("a bug")
        seen.append((key, value))

    with TokenMesh(peers=1, agents=agent) as mesh:
        for value, keys in ((1, "ab"), (2, "b")):
            put(mesh, value, "peer-1", keys)
            settled(mesh)
        for key in "ab":
            mesh.client.board.delete(f"jobs/{key}")
        mesh.run_until(lambda: mesh.world.peers[0].core.board.replica.state("jobs/b") is None, 600)
        broken.clear()
        mesh.client.redrive(all=True)
        assert (settled(mesh)["failed"], rows(mesh, b"k")) == (0, 0)
    assert seen == [("jobs/b", 2)]


def test_a_full_mesh_has_room_only_for_the_reactions_that_it_knows(monkeypatch):
    def excess(peer, name, **options):
        agent = watching(name, **options)[0]
        offers = [(name, [skill.declaration() for skill in agent.skills.values()])]
        return peer.core.tasks.features.reactions.excess_with(with_agents(HostSkills(()), offers))

    monkeypatch.setattr(reactions, "REACTIONS_LIMIT", 1)
    with TokenMesh(peers=2, agents={"peer-1": watching("a")[0]}) as mesh:
        mesh.run(5)
        for peer in mesh.world.peers:
            assert excess(peer, "a") == excess(peer, "b", renamed_from="a") == ""
            assert "would have 2 reactions" in excess(peer, "b")
