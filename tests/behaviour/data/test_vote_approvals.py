"""A vote waits for people to raise its budget. They get one question, and may take their time."""

import pytest

from mesh import Agent, Context, Refused, TaskFailed
from mesh.testing import LocalMesh

agent = Agent("gate")
BUDGET = {"usd": 0.5, "ask": True}
"""It pays for five answers, so the second vote of four electors runs out of it."""
paid = []


@agent.skill(timeout=30)
async def reserves(ctx: Context, change: int) -> bool:
    async with ctx.reserve(usd=0.1):
        ctx.spend(usd=0.1)
        paid.append(change)
    return True


@agent.skill(reserve={"usd": 0.1})
async def declares(ctx: Context, change: int) -> bool:
    ctx.spend(usd=0.1)
    paid.append(change)
    return True


@agent.skill
async def calls(ctx: Context, change: int) -> bool:
    return await ctx.call(reserves, change=change)


@agent.workflow
async def review(ctx: Context, skill: str = "reserves", deadline: float | None = None) -> list[str]:
    votes = [await ctx.decide(skill, {"change": n}, deadline=deadline) for n in range(2)]
    return [each.status for each in votes]


@agent.skill
async def plainly(ctx: Context) -> list[str]:
    return [(await ctx.decide(reserves, {"change": n})).status for n in range(2)]


@agent.workflow
async def delegates(ctx: Context) -> list[str]:
    return await ctx.call(review)


@agent.on("changes/")
async def react(ctx: Context, key: str, value: int) -> None:
    decision = await ctx.decide(reserves, {"change": value})
    await ctx.board.put(f"verdicts/{value}", decision.status)


@pytest.fixture
def mesh():
    paid.clear()
    with LocalMesh(peers=4, agents=agent) as it:
        yield it


def question_after(mesh, seconds):
    mesh.run(seconds)
    (question,) = mesh.questions()
    return question["id"]


@pytest.mark.parametrize(
    ("skill", "inputs", "principal"),
    [
        ("review", {}, ""),
        ("review", {"skill": "declares"}, ""),
        ("review", {"skill": "calls"}, ""),
        ("plainly", {}, "acme"),
        ("delegates", {}, ""),
    ],
)
def test_a_vote_waits_for_one_approval(mesh, skill, inputs, principal):
    run = mesh.client.options(budget=BUDGET, principal=principal or None).submit(skill, **inputs)
    question = question_after(mesh, 70)
    assert len(paid) == 5
    mesh.answer(question, "yes")
    assert run.result(timeout=30) == ["certified"] * 2
    assert (len(paid), mesh.questions()) == (8, [])


def test_the_votes_of_a_chain_share_one_question(mesh):
    chain = mesh.client.board.post({f"changes/{n}": n for n in range(2)}, budget=BUDGET)
    mesh.answer(question_after(mesh, 70), "yes")
    assert chain.wait(timeout=60).state == "done"
    assert [it.value for it in mesh.client.board.ls("verdicts/")] == ["certified"] * 2
    assert len(paid) == 8


def test_a_vote_that_no_task_holds_asks_too(mesh):
    token = mesh.client.tokens.create("acme", skills="", votes="reserves", budget=BUDGET)
    client = mesh.connect(token=token.token)
    assert client.decide(reserves, {"change": 0}).is_certified
    with pytest.raises(Refused, match="still waited for more budget"):
        client.decide(reserves, {"change": 1}, deadline=100)
    question = question_after(mesh, 1)
    with pytest.raises(Refused):
        client.answer(question, "yes")
    mesh.answer(question, "yes")
    assert client.decide(reserves, {"change": 1}).is_certified


def test_a_refusal_ends_the_wait(mesh):
    run = mesh.client.options(budget=BUDGET).submit(review)
    mesh.answer(question_after(mesh, 5), "no")
    assert run.result(timeout=10) == ["certified", "undecided"]
    assert len(paid) == 5


@pytest.mark.slow
def test_a_vote_whose_deadline_passes_first_has_no_decision(mesh):
    run = mesh.client.options(budget=BUDGET, retries=0).submit(review, deadline=100)
    with pytest.raises(TaskFailed, match="still waited for more budget"):
        run.result(timeout=200)


@pytest.mark.slow
@pytest.mark.parametrize("peer", ["peer-2", "peer-3"])
def test_the_question_and_the_wait_outlast_a_restart(mesh, peer):
    run = mesh.client.options(budget=BUDGET).submit(review)
    question = question_after(mesh, 30)
    mesh.kill(peer)
    mesh.run(5)
    mesh.restart(peer)
    assert question_after(mesh, 40) == question
    mesh.answer(question, "yes")
    mesh.run(15)
    for further in mesh.questions():  # The vote is held again if its task's peer has gone.
        mesh.answer(further["id"], "yes")
    assert run.result(timeout=60) == ["certified"] * 2
