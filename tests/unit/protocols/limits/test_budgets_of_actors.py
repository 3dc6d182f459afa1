"""A budget holds for the turns that its run calls, although they are in other partitions."""

import pytest

from mesh import Agent, BudgetExceeded, Context, TaskFailed
from mesh.testing import LocalMesh

agent = Agent("spending")
shop = agent.actor("shop", key="name")


@shop.handler(retries=0)
async def buy(ctx: Context, name: str, most: int = 40, seconds: float = 0.1) -> None:
    async with ctx.reserve(tokens=most):
        ctx.log("bought")
        await ctx.sleep(seconds)
        ctx.spend(tokens=30)


@shop.handler
async def haggle(ctx: Context, name: str) -> None:
    try:
        async with ctx.reserve(tokens=500):
            ctx.log("dear")
    except BudgetExceeded:
        async with ctx.reserve(tokens=50):
            ctx.log("cheap")


@shop.handler(retries=0)
async def order(ctx: Context, name: str) -> None:
    await ctx.call("buy", name=f"supplier of {name}")


@shop.handler(retries=0)
async def fumble(ctx: Context, name: str) -> None:
    if ctx.attempt == 1:
        raise BudgetExceeded("it fails until it is redriven")
    await buy(ctx, name)


@agent.workflow(retries=0)
async def splurge(ctx: Context) -> None:
    await ctx.call("buy", name="dear", most=150)


@agent.workflow(retries=0)
async def spree(ctx: Context, skill: str, count: int, at_once: bool = False) -> int:
    async def attempt(number):
        try:
            await ctx.call(skill, name=str(number))
        except TaskFailed as error:
            if error.kind != "BudgetExceeded":
                raise
            return 0
        return 1

    if at_once:
        return sum(await ctx.gather(*map(attempt, range(count))))
    return sum([await attempt(number) for number in range(count)])


@agent.workflow(retries=0)
async def impatient(ctx: Context) -> None:
    await ctx.first(ctx.call("buy", name="slow", most=70, seconds=4), ctx.sleep(2))
    await ctx.call("buy", name="next")


@pytest.mark.parametrize("principal", ["", "anna"])
@pytest.mark.parametrize(("skill", "at_once"), [("buy", False), ("buy", True), ("order", True)])
def test_turns_spend_what_the_budget_has_and_no_more(skill, at_once, principal):
    with LocalMesh(agents=agent) as mesh:
        client = mesh.client.options(budget={"tokens": 100}, principal=principal)
        assert client.call("spree", skill=skill, count=5, at_once=at_once) == 3
        assert len(mesh.logs) == 3


def test_a_turn_can_catch_a_refusal_and_ask_for_less():
    with LocalMesh(agents=agent) as mesh:
        assert mesh.client.options(budget={"tokens": 100}).call("spree", skill="haggle", count=1)
        assert [line.text for line in mesh.logs] == ["cheap"]


def test_a_turn_counts_as_one_call():
    with LocalMesh(agents=agent) as mesh:
        assert mesh.client.options(budget={"calls": 3}).call("spree", skill="buy", count=4) == 2


def test_what_a_cancelled_turn_had_reserved_counts_as_spent():
    with LocalMesh(agents=agent) as mesh, pytest.raises(TaskFailed, match="70 tokens spent"):
        mesh.client.options(budget={"tokens": 100}).call("impatient")


def test_a_reservation_does_not_chase_the_seconds_that_pass_while_it_waits():
    with LocalMesh(agents=agent) as mesh:
        mesh.delay(0.02)
        assert mesh.client.options(budget={"tokens": 200}).call("spree", skill="buy", count=4) == 4


def test_turns_that_are_redriven_on_their_own_share_what_is_left_of_the_budget():
    def redriven(turn, **how):
        mesh.client.redrive(turn, **how)
        return mesh.client.handle(turn).outcome().state

    with LocalMesh(agents=agent) as mesh:
        mesh.client.options(budget={"tokens": 100}).call("spree", skill="fumble", count=3)
        turns = [each["task"] for each in mesh.client.tasks(skill="fumble") if not each["parent"]]
        assert list(map(redriven, turns)) == ["done", "done", "failed"]
        assert redriven(turns[-1], raise_budget=True) == "done"


def test_raising_the_budget_of_a_caller_lets_its_turn_go_on():
    with LocalMesh(agents=agent) as mesh:
        run = mesh.client.options(budget={"tokens": 100}).submit("splurge")
        assert run.outcome().state == "failed"
        mesh.client.redrive(run.id, raise_budget=True)
        assert mesh.client.handle(run.id).outcome().state == "done"
