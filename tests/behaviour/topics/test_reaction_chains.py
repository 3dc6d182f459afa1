"""Chains of reactions and deliveries: their limits, and their traces."""

import random

import pytest

from mesh import Agent, Context, Refused
from mesh.testing import LocalMesh
from protocols.limits import register_rows
from tests.behaviour.topics.subscribers import dead_letters


def outline(nodes):
    return [f"{' ' * node['depth']}{node['name']}" for node in nodes]


def test_a_reaction_that_triggers_itself_ends_after_32_hops_and_a_new_write_starts_again():
    agent = Agent("loop")

    @agent.on("count/")
    async def again(ctx: Context, key: str, value: int) -> None:
        if value < 102:
            await ctx.board.put(key, value + 1)

    with LocalMesh(agents=agent) as mesh:
        mesh.client.board.put("count/a", 0)
        (dead,) = dead_letters(mesh)
        assert "entry 'count/a' → again → (25 more) → entry" in dead["error"]["message"]
        assert mesh.client.board.get("count/a") == 32
        assert [(row["pending"], row["failed"]) for row in mesh.client.reactions()] == [(0, 1)]
        mesh.client.board.put("count/a", 100)
        mesh.run(5)
        assert mesh.client.board.get("count/a") == 102
        assert len(mesh.client.trace("count/a")) == 2 * 3
        assert len(mesh.client.trace(chain=dead["cause"]["chain"])) == 2 * 33


@pytest.mark.parametrize("action", ["put", "increment", "append", "add"])
def test_deletes_and_all_types_carry_the_hop_count(action):
    agent = Agent("switch")

    @agent.on("lamp/", deletes=True, hops=4)
    async def toggle(ctx: Context, key: str, value: object) -> None:
        await (getattr(ctx.board, action)(key, 1) if value is None else ctx.board.delete(key))

    with LocalMesh(agents=agent) as mesh:
        getattr(mesh.client.board, action)("lamp/a", 1)
        assert dead_letters(mesh)[0]["cause"]["hop"] == 5


def test_a_trace_leads_through_children_topics_and_actors_also_after_a_restart():
    agent = Agent("desk")

    @agent.on("incidents/")
    async def triage(ctx: Context) -> None:
        await ctx.board.put("note", 1)
        await ctx.call("alert")

    @agent.skill
    async def alert(ctx: Context) -> None:
        await ctx.publish("alerts", {"team": "db"})

    @agent.subscribe("alerts", name="page")
    @agent.actor("team", key="team").handler
    async def page(ctx: Context, team: str) -> None:
        await ctx.board.put("pages/db", 1)

    @agent.on("pages/", hops=2)
    async def escalate() -> None:
        pass

    whole = [
        "incidents/1", " triage", "  default/note", "  alerts", "   page", "    pages/db",
        "     escalate",
    ]  # fmt: skip
    with LocalMesh(agents=agent) as mesh:
        mesh.client.board.put("incidents/1", 1)
        dead_letters(mesh)
        mesh.run(120)  # Ended tasks leave memory, and have to be found through the index.
        for peer in mesh.peers:
            mesh.kill(peer)
            mesh.restart(peer)
        mesh.run(20)
        nodes = mesh.client.trace("incidents/1")
        assert outline(nodes) == whole
        assert [node["state"] for node in nodes if "hop" in node] == ["done", "done", "dead"]
        assert outline(mesh.client.trace("note")) == whole[:3]
        assert mesh.client.trace("incidents/2") == []
        with pytest.raises(Refused, match="not a valid key"):
            mesh.client.trace("incidents/")


def spreading(paid, first, second):
    """Return an agent whose entries double at every other hop, in a loop through a topic."""
    agent = Agent("swarm")

    @agent.on("leads/", chain_budget={"tokens": first})
    async def follow(ctx: Context, key: str) -> None:
        for side in "ab":
            await ctx.publish("found", {"lead": key + side})

    @agent.subscribe("found", name="check", chain_budget={"tokens": second})
    async def check(ctx: Context, lead: str) -> None:
        await ctx.call("pay", lead=lead)

    @agent.skill(reserve={"tokens": 10})
    async def pay(ctx: Context, lead: str) -> None:
        paid.append(lead)
        ctx.spend(tokens=10)
        await ctx.board.put(lead, 1)

    return agent


@pytest.mark.parametrize(("first", "second", "count"), [(50, 1000, 5), (1000, 30, 6)])
def test_nested_budgets_both_cover_a_chain_that_spreads(first, second, count):
    paid = []
    with LocalMesh(agents=spreading(paid, first, second)) as mesh:
        mesh.client.board.put("leads/x", 1)
        mesh.run(30)
        assert len(paid) == count


def test_a_chain_stays_within_its_budget_while_peers_are_killed():
    paid = []
    with LocalMesh(agents=spreading(paid, 120, 1000)) as mesh:
        mesh.client.board.put("leads/x", 1)
        for count, peer in enumerate(random.Random(mesh.seed).sample(mesh.peers, 3), 1):
            mesh.run_until(lambda least=2 * count - 1: len(paid) >= least)
            mesh.kill(peer)
            mesh.run(8)
            mesh.restart(peer)
        mesh.run(120)
        assert len(paid) <= 12
        assert "the chain" in dead_letters(mesh)[0]["error"]["message"]


def test_reactions_to_one_entry_share_an_account_that_people_can_raise_and_that_expires(
    monkeypatch,
):
    monkeypatch.setattr(register_rows, "CHAIN_NS", 30 * 10**9)
    agent, ran = Agent("pair"), []
    for name in ("one", "other"):

        @agent.on("jobs/", name=name, chain_budget={"calls": 1, "ask": True})
        async def react(ctx: Context) -> None:
            ran.append(ctx.task)

    with LocalMesh(agents=agent) as mesh:
        mesh.client.board.put("jobs/1", 1)
        mesh.run(10)
        assert len(ran) == 1
        mesh.answer(mesh.questions()[0]["id"], "yes")
        mesh.run(5)
        (account,) = mesh.client.tasks(skill="one")[0]["cause"]["budgets"]
        assert len(ran) == mesh.client.budget(account)["spent"]["calls"] == 2
        mesh.run(30)
        assert mesh.client.budget(account)["spent"]["calls"] == 0
