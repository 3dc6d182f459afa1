"""Programs about which effe9f6c and 200ed6fa disagree, as docs/operate/upgrade.md lists them.

Each test has the program that is warned, and the same program with the line that restores it. The
tests of inner agents and of stated retries are beside those of replays and of fallbacks.
"""

from contextlib import nullcontext, suppress
from dataclasses import dataclass
from typing import Any

import pytest

from mesh import Agent, Context, MeshError
from mesh.local.changed_meanings import ChangedMeaning
from mesh.testing import LocalMesh


def ended(agent, skill, **options):
    """Return a run's state and its warnings."""
    with LocalMesh(peers=1, agents=agent, dead_letters=[skill]) as mesh:
        run = mesh.client.options(**options).submit(skill)
        with suppress(MeshError):
            run.result()
        told = mesh.client.task(run.id)
        return told["state"], " ".join(told["warnings"])


@pytest.mark.parametrize(
    ("reserves", "rounds", "reviews", "is_warned"),
    [(False, 8, 8, True), (True, 8, 3, False), (False, 4, 4, False)],
)
def test_voters_use_up_calls_only_in_a_reservation(reserves, rounds, reviews, is_warned):
    agent, reviewed = Agent("editor"), []

    @agent.skill
    def review(draft: int) -> str:
        reviewed.append(draft)
        return "reject"

    @agent.workflow(strict=True)
    async def polish(ctx: Context) -> None:
        for draft in range(rounds):
            async with ctx.reserve(calls=1) if reserves else nullcontext():
                await ctx.decide("review", {"draft": draft})

    _, warnings = ended(agent, "polish", budget={"calls": 4})
    assert (len(reviewed), "ctx.reserve(calls=" in warnings) == (reviews, is_warned)


@pytest.mark.parametrize(("unlimited", "limited"), [(2, 1), (0, 1), (2, 0)])
def test_a_bill_warns_if_a_limit_counts_only_a_part_of_it(unlimited, limited, recwarn):
    agent = Agent("shop")

    @agent.skill
    def job(ctx: Context) -> None:
        ctx.spend(usd=1)

    with LocalMesh(peers=1, agents=agent) as mesh:
        for budget in [None] * unlimited + [{"usd": 3}] * limited:
            mesh.client.options(principal="acme", budget=budget).call("job")
        mesh.run(2)
        told = mesh.client.budget("acme")
    assert (told["spent"]["usd"], told["counted"]["usd"]) == (unlimited + limited, limited)
    warned = [
        "read `counted`" in str(it.message) for it in recwarn if it.category is ChangedMeaning
    ]
    assert warned == [True] * bool(unlimited and limited)


@dataclass
class Order:
    total: int


@pytest.mark.parametrize(
    ("declared", "read", "state", "is_warned"),
    [
        (Order, lambda it: it["total"], "dead", True),
        (Order, lambda it: it.get("total"), "dead", True),
        (Any, lambda it: it["total"], "done", False),
        (Order, lambda it: it.total, "done", False),
        (Order, lambda it: it.total + "", "dead", False),
    ],
    ids=["item", "get", "restored", "attribute", "another error"],
)
def test_a_handler_that_takes_a_steps_object_for_a_dict_is_told(declared, read, state, is_warned):
    agent = Agent("shop")

    def load(db: "OnlyForTypeCheckers" = None) -> declared:  # noqa: F821
        return Order(7)

    @agent.workflow(strict=True)
    async def total(ctx: Context) -> int:
        return read(await ctx.step(load))

    found, warnings = ended(agent, "total")
    assert (found, "declare `-> Any`" in warnings) == (state, is_warned)


def test_a_list_that_is_not_narrowed_to_the_home_peer_warns():
    agent = Agent("a")

    @agent.skill
    def echo(number: int) -> int:
        return number

    with LocalMesh(peers=3, agents=agent, seed=4) as mesh:
        for name in ("peer-1", "peer-2"):
            mesh.connect(name).call(echo, number=1)
        assert len(mesh.client.tasks()) == 2
        with pytest.warns(ChangedMeaning, match="custodian"):
            rows = mesh.client.tasks(everywhere=False)
        assert len([row for row in rows if row["custodian"] == mesh.client.home]) == 1
