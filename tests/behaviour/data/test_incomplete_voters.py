"""A certificate cannot show a gap, so a voter whose result has one gives no answer."""

import pytest

from mesh import Agent, Context
from mesh.testing import LocalMesh

agent = Agent("auditor")


@agent.skill
def total(ctx: Context, short_at: list[str]) -> int:
    if ctx.peer in short_at:
        ctx.missing.append("the third source")
    return 20


@agent.skill
async def audit(ctx: Context, short_at: list[str], accepts: bool) -> int:
    if accepts:
        ctx.accept_gaps()
    return await ctx.call(total, short_at=short_at)


@pytest.fixture(scope="module")
def mesh():
    with LocalMesh(peers=4, agents=[agent]) as made:
        yield made


def test_the_others_decide_without_an_incomplete_voter(mesh):
    decision = mesh.client.decide(total, {"short_at": ["peer-1"]})
    assert (decision.status, decision.choice) == ("certified", 20)
    assert "peer-1" not in [vote.peer for vote in decision.votes if vote.answer == 20]


def test_a_short_sum_is_certified_only_if_the_voters_accept_its_gap(mesh):
    asked = {"short_at": list(mesh.peers)}
    assert mesh.client.decide(audit, asked | {"accepts": True}).choice == 20
    decision = mesh.client.decide(audit, asked | {"accepts": False})
    assert (decision.status, decision.outcome) == ("undecided", None)
