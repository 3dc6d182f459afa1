"""Budgets of runs and principals, with real handlers on production's core."""

import pytest

from mesh import Agent, BudgetExceeded, Context, TaskFailed
from mesh.testing import LocalMesh
from protocols.limits.money import balances, principals
from protocols.limits.money.budgets import Budgets
from tests.support.local_mesh.tables import table_of_rules

agent = Agent("spenders")
paid = []
"""What a provider would bill."""


@agent.skill(slots=20)
async def think(ctx: Context, most: int, used: int, takes: float = 0.3) -> int:
    async with ctx.reserve(tokens=most):
        paid.append(used)
        await ctx.sleep(takes)
        ctx.spend(tokens=used, usd=0.1)
    return used


@agent.skill(slots=20, reserve={"tokens": 100})
def priced(ctx: Context, used: int | None) -> None:
    paid.append(used)
    ctx.sleep_sync(0.2)
    if used is not None:
        with ctx.reserve(tokens=100):  # out of its skill's
            ctx.spend(tokens=used)


@agent.workflow
async def fan(ctx: Context, skill: str, count: int, inputs: dict) -> list:
    ends = await ctx.map(skill, [inputs] * count, return_exceptions=True)
    return [end.kind if isinstance(end, TaskFailed) else end for end in ends]


@agent.skill
async def capped(ctx: Context, cap: int, most: int) -> int:
    return await ctx.options(budget={"tokens": cap}).call(think, most=most, used=most)


@agent.skill
async def careless(ctx: Context, awaits: bool, pause: float = 1) -> None:
    while True:
        paid.append(30)
        told = ctx.spend(tokens=30)
        await (told if awaits else ctx.sleep(pause))


@agent.skill
def careless_in_a_thread(ctx: Context) -> str:
    try:
        while True:
            ctx.spend(tokens=30)
    except BudgetExceeded as error:
        return error.message


@agent.skill
async def grouped(ctx: Context) -> None:
    try:
        await ctx.spend(tokens=2)
    except BudgetExceeded as error:
        raise ExceptionGroup("as of a task group", [error]) from None


@agent.skill
async def nested(ctx: Context) -> int:
    async with ctx.reserve(tokens=80):
        return await ctx.call(think, most=80, used=1)


@agent.workflow
async def frugal(ctx: Context) -> int:
    rounds = 0
    try:
        while True:
            async with ctx.reserve(tokens=40):
                rounds += await ctx.step(int, 1)
                ctx.spend(tokens=30)
            await ctx.sleep(10)  # it is put away, and replayed
    except BudgetExceeded:
        await ctx.sleep(10)
        return rounds


@agent.skill(reserve={"usd": 1})
async def careless_of_tokens(ctx: Context) -> None:
    await careless(ctx, awaits=False)


@agent.skill
async def careless_within(ctx: Context) -> None:
    async with ctx.reserve(tokens=50):
        await careless(ctx, awaits=False)


@agent.skill
async def branches(ctx: Context, count: int, takes: float) -> None:
    await ctx.gather(*[think(ctx, 100, 1, takes) for _ in range(count)])


@pytest.fixture
def mesh(peers):
    paid.clear()
    with LocalMesh(peers=peers, agents=agent, seed=1) as mesh:
        yield mesh


def run(mesh, budget, skill, /, **inputs):
    handle = mesh.client.options(budget=budget).submit(skill, **inputs)
    handle.outcome()
    return mesh.client.task(handle.id)


def test_fifty_calls_at_once_never_end_above_the_budget(mesh):
    task = run(
        mesh, {"tokens": 1000}, fan, skill="think", count=50, inputs={"most": 100, "used": 40}
    )
    # Those that wait for others to settle get their share: 22 × 40 + 100 still fit.
    assert task["result"].count(40) == 23
    assert task["result"].count("BudgetExceeded") == 27
    assert sum(paid) == task["spent"]["tokens"] == task["spent_by"]["think"]["tokens"] == 920
    assert (task["spent"]["usd"], task["spent"]["calls"]) == (2.3, 51)


@pytest.mark.parametrize(("used", "begun", "spent"), [(50, 9, 450), (None, 5, 500)])
def test_what_a_skill_reserves_is_there_before_it_begins(mesh, used, begun, spent):
    task = run(mesh, {"tokens": 500}, fan, skill="priced", count=20, inputs={"used": used})
    assert (len(paid), task["spent"]["tokens"]) == (begun, spent)


def test_without_a_budget_what_is_spent_is_counted_all_the_same(mesh):
    task = run(mesh, None, fan, skill="think", count=3, inputs={"most": 100, "used": 7})
    assert (task["budget"], task["spent"]["tokens"]) == (None, 21)


@pytest.mark.parametrize(
    ("whole", "cap", "named"),
    [(1000, 50, "50 tokens for think"), (60, 500, "60 tokens for capped")],
)
def test_the_error_names_the_budget_that_is_at_its_end(mesh, whole, cap, named):
    task = run(mesh, {"tokens": whole}, capped, cap=cap, most=100)
    assert (task["state"], task["attempts"], paid) == ("failed", 1, [])
    assert task["error"]["kind"] == "BudgetExceeded"
    assert f"the budget of {named}" in task["error"]["message"]


def test_calls_are_counted_with_the_first(mesh):
    task = run(mesh, {"calls": 4}, fan, skill="think", count=5, inputs={"most": 1, "used": 1})
    assert task["result"] == [1, 1, 1, "BudgetExceeded", "BudgetExceeded"]


def test_attempts_are_stopped_when_their_seconds_are_used_up(mesh):
    inputs = {"most": 1, "used": 1, "takes": 30}
    task = run(mesh, {"seconds": 8}, fan, skill="think", count=4, inputs=inputs)
    assert 8 <= task["spent"]["seconds"] < 8.2
    assert mesh.now < 4


@pytest.mark.parametrize(("awaits", "spent"), [(True, 120), (False, 150)])
def test_a_handler_that_reserves_nothing_is_ended_once_it_is_over(mesh, awaits, spent):
    task = run(mesh, {"tokens": 100}, careless, awaits=awaits)
    assert task["error"]["kind"] == "BudgetExceeded"
    assert sum(paid) == task["spent"]["tokens"] == spent


def test_a_plain_handler_can_catch_the_end(mesh):
    assert "120 tokens spent" in run(mesh, {"tokens": 100}, careless_in_a_thread)["result"]


def test_a_child_does_not_wait_for_ever_for_what_its_parent_has_reserved(mesh):
    assert "80 tokens reserved" in run(mesh, {"tokens": 100}, nested)["error"]["message"]


def test_a_replay_spends_nothing_and_is_refused_where_it_was(mesh):
    task = run(mesh, {"tokens": 100}, frugal)
    assert (task["result"], task["spent"]["tokens"]) == (3, 90)


@pytest.mark.parametrize("principal", [None, "acme"])
def test_what_was_under_way_at_a_peer_that_died_counts_as_spent(mesh, principal):
    client = mesh.client.options(budget={"tokens": 1000}, principal=principal)
    handle = client.submit(think, most=100, used=10, takes=5)
    mesh.run(3)
    mesh.kill(mesh.running(handle)[0])
    assert handle.result() == 10
    mesh.run(1)
    told = client.budget(principal) if principal else client.task(handle.id)
    assert told["spent"]["tokens"] == 110


def test_an_account_outlives_a_restart_of_all(mesh):
    handle = mesh.client.options(budget={"tokens": 100}).submit(frugal)
    mesh.run(15)
    for peer in mesh.peers:
        mesh.kill(peer)
    for peer in mesh.peers:
        mesh.restart(peer)
    assert handle.result() == 3


@pytest.mark.parametrize("principal", [None, "acme"])
def test_at_its_end_people_are_asked_once_for_all_who_wait(mesh, principal):
    client = mesh.client.options(budget={"tokens": 250, "ask": True}, principal=principal)
    handle = client.submit(fan, skill="think", count=9, inputs={"most": 100, "used": 100})
    for spent, answer in ((200, "yes"), (500, "no")):
        mesh.run(15)
        (question,) = mesh.questions()
        assert question["question"].endswith("Allow 250 tokens more?")
        assert (question["run"], sum(paid)) == (handle.id, spent)
        mesh.answer(question["id"], answer)
    assert handle.result().count("BudgetExceeded") == 4


def test_the_question_ends_with_its_run(mesh):
    handle = mesh.client.options(budget={"tokens": 5, "ask": True}).submit(think, most=9, used=9)
    mesh.run_until(mesh.questions)
    handle.cancel()
    mesh.run(1)
    assert mesh.questions() == []


def test_a_principals_runs_share_one_budget_at_all_peers_until_it_is_reset(mesh):
    terms = {"principal": "acme", "budget": {"tokens": 1000}}
    clients = [mesh.connect(peer).options(**terms) for peer in mesh.peers]
    handles = [each.submit(think, most=100, used=40) for each in clients for _ in range(15)]
    errors = [each.outcome().error for each in handles]
    assert errors.count(None) == 23
    assert all("principal 'acme'" in error.message for error in errors if error)
    mesh.run(1)
    told = mesh.client.budget("acme", reset=True)
    assert (told["spent"]["tokens"], told["reserved"]["tokens"]) == (920, 0)
    assert clients[1].call(think, most=1000, used=1) == 1


@table_of_rules
@pytest.mark.parametrize(
    ("budget", "said"),
    [
        (20, "expected a dict"),
        ({}, "at least one of tokens"),
        ({"token": 5}, "not a budget unit"),
        ({"usd": -1}, "from 0 to"),
        ({"usd": float("nan")}, "from 0 to"),
        ({"tokens": "5"}, "expected a number"),
        ({"tokens": 5, "ask": "yes"}, "True or False"),
    ],
)
def test_what_is_no_budget_is_refused_with_the_cause(mesh, budget, said):
    with pytest.raises((TypeError, ValueError), match=said):
        mesh.client.options(budget=budget)


@pytest.mark.parametrize(("skill", "spent"), [(careless_of_tokens, 150), (careless_within, 210)])
def test_a_reservation_does_not_hide_a_handler_that_spends_on_and_on(mesh, skill, spent):
    handle = mesh.client.options(budget={"tokens": 100}, deadline=30).submit(skill)
    assert (handle.outcome().error.kind, sum(paid)) == ("BudgetExceeded", spent)
    assert mesh.client.task(handle.id)["spent"]["tokens"] == spent


def test_a_principals_budget_stops_a_handler_that_spends_seldom(mesh):
    client = mesh.client.options(budget={"tokens": 100}, principal="acme", deadline=100)
    assert client.submit(careless, awaits=False, pause=8).outcome().error.kind == "BudgetExceeded"


def test_branches_wait_as_long_as_others_settle(mesh):
    task = run(mesh, {"tokens": 150}, branches, count=6, takes=20)
    assert (task["state"], task["spent"]["tokens"]) == ("done", 6)


def test_those_who_wait_for_a_principals_budget_do_not_block_those_who_hold_it(mesh, monkeypatch):
    monkeypatch.setattr(principals, "DRAWS_LIMIT", 3)
    client = mesh.client.options(budget={"tokens": 150}, principal="acme")
    assert client.call(fan, skill="priced", count=8, inputs={"used": 1}) == [None] * 8


def test_cancelled_tasks_draw_nothing_from_a_principals_budget(mesh):
    client = mesh.client.options(budget={"tokens": 550}, principal="acme")
    holder = client.submit(think, most=500, used=400, takes=3)
    mesh.run(1)
    handle = client.submit(fan, skill="priced", count=300, inputs={"used": 0})
    mesh.run(1)
    handle.cancel()
    holder.result()
    client.options(deadline=1).call(think, most=100, used=1)
    mesh.run(0.5)
    assert client.budget("acme")["reserved"]["tokens"] == 0


def test_a_yes_allows_what_was_asked_and_only_to_those_who_ask(mesh):
    limits, client = {"tokens": 100, "usd": 5}, mesh.client.options(principal="acme")
    handle = client.options(budget={**limits, "ask": True}).submit(think, most=150, used=150)
    mesh.run_until(mesh.questions)
    (question,) = mesh.questions()
    assert question["question"] == (
        "The budget of 100 tokens for principal 'acme' is at its end. "
        "Allow 100 tokens and 5 usd more?"
    ), "an open question is found by its text after an upgrade"
    mesh.answer(question["id"], "yes")
    handle.result()
    with pytest.raises(TaskFailed, match="the budget of 1,000 tokens"):
        client.options(budget={"tokens": 1000}).call(think, most=900, used=900)


@pytest.mark.parametrize("principal", [None, "acme"])
def test_waiting_behind_others_at_a_peer_costs_no_seconds(mesh, principal):
    client = mesh.client.options(budget={"seconds": 100}, principal=principal, to="peer-2")
    handles = [client.submit(branches, count=1, takes=2) for _ in range(4)]
    for handle in handles:
        handle.result()
    mesh.run(1)
    told = [client.budget(principal)] if principal else [client.task(each.id) for each in handles]
    assert sum(each["spent"]["seconds"] for each in told) == pytest.approx(8, abs=0.3)


def test_the_end_keeps_its_kind_in_a_group_of_errors(mesh):
    task = run(mesh, {"tokens": 1}, grouped)
    assert (task["error"]["kind"], task["attempts"]) == ("BudgetExceeded", 1)


@pytest.mark.parametrize("is_abandoned", [False, True])
def test_a_request_waits_for_a_long_reservation_but_not_for_ever(mesh, monkeypatch, is_abandoned):
    if is_abandoned:
        monkeypatch.setattr(balances, "ABANDONED_MS", 70_000)
    client = mesh.client.options(budget={"tokens": 100}, principal="acme")
    client.submit(think, most=80, used=1, takes=100)
    mesh.run(1)
    waiting = client.submit(think, most=80, used=1)
    for _ in range(4):  # Calls that settle in another unit are no progress.
        client.call(think, most=0, used=0, takes=20)
    error = waiting.outcome().error
    assert "is held by other reservations" in error.message if is_abandoned else error is None


def test_a_request_gives_up_soon_on_a_reservation_whose_settlement_was_lost(mesh, monkeypatch):
    client = mesh.client.options(budget={"tokens": 100}, principal="lost")
    with monkeypatch.context() as patch:
        patch.setattr(Budgets, "_settle", lambda *_: None)
        client.call(think, most=80, used=1, takes=20)
        mesh.run(1)
    waiting = client.submit(think, most=80, used=1)
    mesh.run(70)
    assert waiting.state == "failed"
    assert "is held by other reservations" in waiting.outcome().error.message
