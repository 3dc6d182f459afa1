"""Every bill equals what the handlers have paid, and a budget limits only what it should."""

import asyncio
from contextlib import contextmanager, suppress
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from mesh import Agent, Context, TaskFailed
from mesh.testing import LocalMesh
from protocols.chains import answers
from protocols.limits.money.budgets import Budgets
from protocols.tasks import causes
from protocols.tasks.bounds import VOTE_ACCOUNTS, Budget
from protocols.tasks.chain_messages import ChainHead
from protocols.tasks.options import VoterTerms
from tests.support.local_mesh.token_mesh import TokenMesh

agent, paid = Agent("service"), []
talks = agent.actor("talk", key="user")


@agent.skill(slots=64)
async def ask(ctx: Context, usd: float = 1, seconds: float = 0) -> str:
    async with ctx.reserve(usd=usd):
        paid.append(usd)
        await ctx.sleep(seconds)
        ctx.spend(usd=usd)
    return "yes"


@agent.skill
def free() -> str:
    return "yes"


@talks.handler
async def chat(ctx: Context, user: str, skill: str = "ask") -> str:
    return await ctx.call(skill)


@agent.workflow
async def poll(ctx: Context, skill: str = "ask", seconds: float = 0) -> None:
    await ctx.decide(skill, {"seconds": seconds} if seconds else {})


@agent.workflow
async def everything(ctx: Context) -> None:
    await ctx.call(ask)
    await ctx.call(chat, user="u")
    await ctx.options(key=f"poll/{ctx.task}").call(poll)
    await ctx.call(poll, seconds=1)
    await ctx.board.put("docs/1", 1)


@agent.on("docs/")
async def digest(ctx: Context) -> None:
    with suppress(TaskFailed):
        await ctx.call(ask, seconds=1)


@agent.on("jobs/")
async def job(ctx: Context, value: str) -> None:
    await ctx.call(value)


@pytest.fixture
def mesh():
    paid.clear()
    with LocalMesh(peers=4, agents=agent) as started:
        yield started


def as_ada(mesh, name="ada", **grant):
    return mesh.connect(
        token=mesh.client.tokens.create(name, principal="ada", **{"skills": "*"} | grant).token
    )


def bill(mesh, **how):
    return mesh.client.budget("ada", **how)["spent"]["usd"]


@pytest.mark.parametrize("budget", [None, {"usd": 100}])
@pytest.mark.parametrize("has_token", [False, True])
def test_the_run_the_owner_and_the_lines_agree_with_the_provider(mesh, has_token, budget):
    named = mesh.client.options(principal="ada", budget=budget)
    ada = as_ada(mesh, budget=budget) if has_token else named
    run = ada.submit("everything")
    run.result()
    assert mesh.client.task(run.id)["spent"]["usd"] == 10
    ada.call("ask")  # This one begins in a local store.
    mesh.run(5)
    lines = [task["ledger"] for task in mesh.client.tasks(limit=100)]
    assert sum(it["usd"] for it in lines if it["owner"] == "ada") == bill(mesh) == sum(paid) == 12
    counted = 0 if budget is None else 12
    assert mesh.client.budget("ada")["counted"]["usd"] == counted


def test_a_bill_outlives_its_runs_and_only_a_reset_lowers_it(mesh):
    ada = as_ada(mesh)
    run = ada.submit("ask", usd=3)
    run.result()
    mesh.client.erase(run.id)
    assert (bill(mesh, reset=True), bill(mesh)) == (3, 0)
    ada.submit("ask").result()
    assert (bill(mesh, reset=True), bill(mesh)) == (1, 0)


def test_a_chain_without_a_budget_has_its_whole_bill_and_no_register(mesh):
    chain = mesh.client.board.post({"jobs/1": "everything"})
    assert chain.wait().spent["usd"] == sum(paid) == 11
    assert mesh.client.board.strong.get(f"mesh/budgets/mesh.chain/{chain.id}") is None
    assert mesh.client.budget(f"mesh.chain/{chain.id}")["spent"]["usd"] == 11


def test_voters_are_billed_once_when_the_leader_of_their_run_is_back(mesh):
    run = as_ada(mesh).submit("poll", seconds=2)
    mesh.run_until(lambda: len(paid) == 4)
    mesh.run(1)
    mesh.pause(mesh.client.task(run.id)["custodian"], 3)
    run.result()
    mesh.run(20)
    assert mesh.client.task(run.id)["spent"]["usd"] == bill(mesh) == sum(paid)


@agent.workflow
async def at_once(ctx: Context, way: str) -> None:
    if way == "vote":
        other = ctx.decide(ask, {"seconds": 2})
    else:
        key = "key" if way == "keyed post" else None
        other = (await ctx.board.post({f"docs/{n}": n for n in range(4)}, key=key)).wait()

    async def own() -> None:
        await ctx.sleep(0.5)
        await asyncio.gather(*[ctx.call(ask) for _ in range(5)], return_exceptions=True)

    await asyncio.gather(other, own())


@pytest.mark.parametrize("way", ["vote", "post", "keyed post"])
def test_a_budget_holds_for_a_run_together_with_its_voters_and_posts(mesh, way):
    run = mesh.client.options(budget={"usd": 5}).submit(at_once, way=way)
    run.result()
    mesh.run(2)
    assert mesh.client.task(run.id)["spent"]["usd"] == sum(paid) == 5


@talks.handler
async def deliberate(ctx: Context, user: str) -> None:
    await ctx.call(at_once, way="vote")


@agent.workflow
async def consult(ctx: Context) -> None:
    await ctx.call(deliberate, user="u")


def test_a_bill_includes_the_voters_of_a_turn_that_the_run_has_called(mesh):
    run = mesh.client.options(budget={"usd": 5}).submit(consult)
    run.result()
    assert mesh.client.task(run.id)["spent"]["usd"] == sum(paid) == 5


@contextmanager
def posting_before_the_ledger():
    """Store posts as mesh version 10 did: outside the ledger, with a mirror of a run's budget."""
    checked = causes._checked  # noqa: SLF001

    def mirror(_, request, now):
        run = request.task
        name = f"{VOTE_ACCOUNTS}{run.id}/{run.accepted_wall}"
        budgets = [
            it if it.principal else Budget(it.limits, False, name) for it in run.bounds.budgets
        ]
        request.answer(VoterTerms(budgets=tuple(budgets)))

    with (
        patch.object(causes, "_checked", lambda origin: checked(replace(origin, in_ledger=0))),
        patch.object(answers, "ChainHead", lambda *fields, has_ledger: ChainHead(*fields)),
        patch.object(Budgets, "_share", mirror),
    ):
        yield


def test_a_run_is_charged_for_a_chain_that_it_has_posted_before_the_ledger():
    paid.clear()
    with LocalMesh(agents=agent) as mesh:
        ada = as_ada(mesh, budget={"usd": 50})
        with posting_before_the_ledger():
            run = ada.options(budget={"usd": 20}).submit(at_once, way="post")
            mesh.run_until(lambda: paid)
        run.result()
        assert mesh.client.task(run.id)["spent"]["usd"] == bill(mesh) == sum(paid) == 9


@agent.workflow
async def release(ctx: Context) -> str:
    await ctx.decide(free, {})
    await ctx.call(free)
    return (await ctx.decide(free, {})).outcome


def test_voters_are_not_among_the_calls_of_a_run_but_among_the_tasks_of_a_chain(mesh):
    assert mesh.client.options(budget={"calls": 2}).call(release) == "yes"
    chain = mesh.client.board.post({"jobs/1": "release"}, max_tasks=6)
    assert chain.wait(10).state == "running"
    assert "6 calls more" in mesh.questions()[0]["question"]
    chain.cancel()


@agent.workflow
async def order(ctx: Context, skill: str) -> str:
    await ctx.receive("approved")
    await ctx.call(skill)
    return await ctx.call(chat, user="u", skill=skill)


def test_a_spent_budget_stops_new_runs_and_spending_but_no_run_that_has_spent_nothing(mesh):
    ada = as_ada(mesh, budget={"usd": 2})
    runs = [ada.submit("order", skill=skill) for skill in ("free", "ask")]
    mesh.run(3)
    ada.call("ask", usd=2)
    mesh.run(1)
    for run in runs:
        mesh.client.send(run.id, "approved", True)
    assert runs[0].result() == "yes"
    for refused in (runs[1], ada.submit("free")):
        with pytest.raises(TaskFailed, match="is used up"):
            refused.result()


@agent.on("notes/", deletes=True)
async def index(ctx: Context, value: str | None) -> None:
    await ctx.board.put("index/1", [value, await ctx.call(ask)])


def test_a_reaction_to_a_delete_has_the_allowance_of_an_undo_step(mesh):
    board = as_ada(mesh, budget={"usd": 1}, board_write=["notes/"]).board
    board.put("notes/1", "private")
    mesh.run(3)
    board.delete("notes/1")
    mesh.run(3)
    assert (mesh.client.board.get("index/1"), bill(mesh)) == ([None, "yes"], 2)


def test_a_redrive_that_raises_the_budget_adopts_the_limit_of_a_newer_token(mesh):
    run = as_ada(mesh, "trial", budget={"usd": 1}).submit("order", skill="ask")
    mesh.client.send(run.id, "approved", True)
    as_ada(mesh, "revoked", budget={"usd": 50})
    mesh.client.tokens.revoke("revoked")
    as_ada(mesh, "plan", budget={"usd": 5})
    for is_raised in (False, True):
        mesh.run(15)
        assert "is used up" in mesh.client.task(run.id)["error"]["message"]
        assert "in a new token" in mesh.client.task(run.id)["error"]["message"]
        mesh.client.redrive(run.id, raise_budget=is_raised)
    assert mesh.client.handle(run.id).result() == "yes"
    assert mesh.client.task(run.id)["budget"] == {"usd": 5}


@agent.workflow
async def twice(ctx: Context) -> str:
    await ctx.call(ask)
    return await ctx.call(ask)


def test_a_limit_that_no_redrive_raises_names_a_way_that_keeps_the_bill(mesh):
    run = mesh.client.options(principal="ada", budget={"usd": 1.5}).submit(twice)
    run.outcome()
    mesh.client.redrive(run.id, raise_budget=True)
    with pytest.raises(TaskFailed, match=r"does not raise that limit.*submit the work again"):
        mesh.client.handle(run.id).result()
    assert mesh.client.options(principal="ada", budget={"usd": 5}).call(twice) == "yes"
    assert bill(mesh) == sum(paid) == 3


def test_a_chain_goes_on_after_a_reset_and_not_by_raising_its_budget(mesh):
    chain = mesh.client.board.post({"jobs/1": "twice"}, budget={"usd": 1.5})
    task = chain.wait().failed[0].task
    mesh.client.redrive(task, raise_budget=True)
    with pytest.raises(TaskFailed, match=r"--reset.*does not raise that limit"):
        mesh.client.handle(task).result()
    mesh.client.budget(f"mesh.chain/{chain.id}", reset=True)
    mesh.client.redrive(task)
    mesh.client.handle(task).result()
    assert chain.wait().spent["usd"] == sum(paid) == 2


@agent.skill(timeout=600)
async def side_by_side(ctx: Context) -> None:
    async def request() -> None:
        async with ctx.reserve(usd=3):
            await ctx.sleep(70)
            ctx.spend(usd=0.5)

    await asyncio.gather(request(), request())


@pytest.mark.parametrize("principal", [None, "ada"])
def test_a_request_waits_for_a_slow_one_of_its_own_task(principal):
    with LocalMesh(peers=1, agents=agent) as mesh:
        mesh.client.options(principal=principal, budget={"usd": 5}).call(side_by_side)


@agent.skill(timeout=600)
async def careless(ctx: Context) -> None:
    for _ in range(40):
        await ctx.sleep(1)
        paid.append(1)
        ctx.spend(usd=1)


def test_a_cut_off_attempt_stops_near_its_limit_and_is_billed_when_it_returns(mesh):
    client = mesh.client.options(principal="ada", budget={"usd": 10})
    client.call(ask, usd=4)
    run = client.options(to="peer-4").submit(careless)
    mesh.run_until(lambda: len(paid) == 2)
    mesh.partition(["peer-4"], ["peer-1", "peer-2", "peer-3"])
    mesh.run(20)
    assert 10 < sum(paid) <= 13
    run.cancel()
    mesh.heal()
    mesh.run(20)
    assert bill(mesh) == sum(paid)


def test_a_connected_attempt_goes_on_after_a_reset(mesh):
    run = as_ada(mesh, budget={"usd": 30}).submit("careless")
    mesh.run(20)
    before = bill(mesh, reset=True)
    run.result()
    assert before + bill(mesh) == 40


@agent.skill
async def stream(ctx: Context, seconds: float = 0) -> str:
    """End a request without its usage, as the meter of model requests does."""
    reservation = ctx.reserve(usd=5)
    async with reservation:
        try:
            await ctx.sleep(seconds)
        finally:
            reservation.is_estimate = True
            ctx.spend(usd=1)
    return "yes"


@pytest.mark.parametrize("budget", [None, {"usd": 100}])
def test_the_bill_gets_an_estimate_while_the_limit_keeps_the_reservation(mesh, budget):
    ada = as_ada(mesh, budget=budget)
    runs = [ada.submit(name, skill="stream") for name in ("order", "poll")]
    runs.append(ada.submit("stream", seconds=20))
    mesh.client.send(runs[0].id, "approved", True)
    mesh.run(3)
    runs[2].cancel()
    mesh.run(3)
    assert [mesh.client.task(run.id)["spent"]["usd"] for run in runs] == [2, 4, 1]
    assert (bill(mesh), mesh.client.budget("ada")["counted"]["usd"]) == (7, 35 if budget else 0)


@agent.skill
async def ask_twice(ctx: Context) -> str:
    await ask(ctx)
    return await ask(ctx, seconds=4)


@agent.workflow
async def ask_around(ctx: Context) -> None:
    await ctx.gather(ctx.decide(ask_twice, {}), ctx.call(chat, user="u", skill="ask_twice"))
    await ctx.decide(ask, {})
    await (await ctx.board.post({"docs/1": 1})).wait()


def test_the_bill_of_a_chain_from_before_the_ledger_has_what_its_turns_and_voters_spend():
    paid.clear()
    with TokenMesh(agents=agent) as mesh:
        with posting_before_the_ledger():
            chain = mesh.client.board.post({"jobs/1": "ask_around"})
        assert chain.wait().spent["usd"] == sum(paid) == 12
