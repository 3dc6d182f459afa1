"""Votes whose voters have lost their provider, their agent or their peer."""

from contextlib import contextmanager

import pytest

from mesh import Agent, Context
from mesh.agent.failures.outages import mark, outage_at
from mesh.definitions.limits import OUTAGE_S
from tests.support.local_mesh.token_mesh import TokenMesh
from tests.support.local_mesh.watchers import deploy, settled

PEERS = [f"peer-{number}" for number in range(1, 5)]


@contextmanager
def jury(*manners, **options):
    """Yields a mesh, its agent, and what each voter does if it does not say yes."""
    agent, does = Agent("jury"), dict(zip(PEERS, manners, strict=False))

    @agent.skill
    async def judge(ctx: Context) -> str:
        manner = does.get(ctx.peer, "yes")
        if manner in ("503", "bug"):
            error = ConnectionError(manner * 2000)
            mark(error, outage_at("acme", "large") if manner == "503" else None)
            raise error
        if manner == "hangs":
            await ctx.sleep(1000)
        return manner

    @agent.workflow(**options)
    async def vote(ctx: Context, choices: dict) -> str:
        return (await ctx.decide(judge, **choices)).status

    @agent.on("orders/", retries=0)
    async def approve(ctx: Context, value: str) -> None:
        if not (await ctx.decide(judge)).is_certified:
            if value == "acts":
                await ctx.board.increment("counts/refunds")
            raise RuntimeError("undecided")

    with TokenMesh(peers=4, agents=agent, seed=1) as mesh:
        yield mesh, agent, does


def dead_letters(mesh):
    return [task for task in mesh.client.tasks(limit=1000) if task["state"] == "dead"]


@pytest.mark.parametrize(("voters", "votes"), [(2, 1), (4, 6)])
def test_a_vote_outlasts_an_outage_and_leaves_no_dead_letters(voters, votes):
    with jury(*["503"] * voters) as (mesh, _, does):
        runs = [mesh.client.submit("vote", choices={}) for _ in range(votes)]
        mesh.run(30)
        does.clear()
        assert [run.result() for run in runs] == ["certified"] * votes
        assert not dead_letters(mesh)


@pytest.mark.parametrize(
    ("options", "choices", "least", "most"),
    [
        ({"provider_wait": 0}, {}, 0, 5),
        ({"provider_wait": 8}, {}, 8, 25),
        ({"timeout": 16}, {}, 5, 13),
        ({"retries": 1}, {}, 5, 15),
        ({}, {"deadline": 14}, 5, 15),
        ({}, {"close": 6}, 0, 6),
    ],
)
def test_explicit_settings_end_the_wait_with_the_last_decision(options, choices, least, most):
    with jury(*["503"] * 4, **options) as (mesh, _, _):
        began = mesh.now
        assert mesh.client.call("vote", choices=choices) == "undecided"
        assert least <= mesh.now - began <= most


@pytest.mark.parametrize("manners", [["bug"] * 4, ["no", "503"]])
def test_nobody_waits_unless_the_outage_is_the_reason(manners):
    with jury(*manners) as (mesh, _, _):
        began = mesh.now
        assert mesh.client.call("vote", choices={"rule": "unanimous"}) == "undecided"
        assert mesh.now - began < 5
        assert bool(dead_letters(mesh)) == ("bug" in manners)


def test_an_escalation_does_not_wait():
    with jury(*["503"] * 4) as (mesh, _, _):
        mesh.client.submit("vote", choices={"escalate": True})
        mesh.run(5)
        assert mesh.client.questions()


@pytest.mark.parametrize(
    ("manner", "value", "failed"), [("bug", "", 0), ("bug", "acts", 1), ("no", "", 1)]
)
def test_a_retry_votes_again_unless_there_was_a_verdict_or_an_effect(manner, value, failed):
    with jury(manner, manner) as (mesh, _, does):
        mesh.client.board.put("orders/1", value)
        assert settled(mesh)["failed_entries"] == 1
        does.clear()
        assert not mesh.client.retry_reaction("approve")[0]["refused"]
        assert settled(mesh)["failed_entries"] == failed


def test_only_an_elector_that_has_not_hosted_the_skill_abstains():
    with jury() as (mesh, agent, _):
        deploy(mesh, Agent("other"), *PEERS[2:])
        decision = mesh.client.decide("judge", rule="unanimous")
        assert (decision.status, sorted(decision.unanswered)) == ("leaning", PEERS[2:])

        run = mesh.client.submit("vote", choices={"rule": "unanimous"})
        mesh.run(3)
        deploy(mesh, agent)
        assert run.result() == "certified"

        agent.skill(name="new")(lambda: "yes")
        deploy(mesh, agent, *PEERS[:2])
        mesh.run(2)
        decision = mesh.client.decide("new", rule="unanimous")
        assert (decision.status, decision.unanswered) == ("certified", [])


def test_an_elector_that_restarts_with_its_agent_down_does_not_abstain():
    with jury() as (mesh, _, _):
        mesh.run(2)
        for peer in PEERS[2:]:
            mesh.kill(peer)
            deploy(mesh, Agent("other"), peer)
            mesh.restart(peer)
            mesh.run(10)
        decision = mesh.client.decide("judge", rule="unanimous")
        assert (decision.status, sorted(decision.unanswered)) == ("leaning", PEERS[2:])


@pytest.mark.parametrize("options", [(), ("yes", "no")])
def test_blank_answers_prevent_unanimity(options):
    with jury("", " \n") as (mesh, _, _):
        decision = mesh.client.decide("judge", rule="unanimous", options=options)
        assert (decision.status, len(decision.invalid)) == ("undecided", 2)


def test_a_killed_voter_leaves_no_dead_letter():
    with jury("yes", "yes", "yes", "hangs") as (mesh, _, _):
        assert mesh.client.decide("judge").is_certified
        mesh.kill("peer-4")
        mesh.run(OUTAGE_S + 70)  # Until then, it might only be cut off.
        assert [task["state"] for task in mesh.client.tasks()] == ["done"] * 3
        mesh.restart("peer-4")  # Its voter's task has stayed on its own disk.
        mesh.run(30)
        assert "dead" not in [task["state"] for task in mesh.client.tasks()]
