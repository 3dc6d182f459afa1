"""A task that waits for something of its own keeps no permit from the tasks that could run."""

from itertools import accumulate

import pytest

from mesh import Agent, Bid, Context
from mesh.testing import LocalMesh


async def work(ctx: Context, name: str, takes: float = 0.5) -> None:
    ctx.log("begin", name=name)
    await ctx.sleep(takes)
    ctx.log("end", name=name)


async def book(ctx: Context, lends: bool) -> None:
    await ctx.sleep(2)
    await (ctx.options(exclusive="ledger") if lends else ctx).call("work", name="child")


def limited(**options):
    agent = Agent("limited")
    agent.skill(slots=8, **{"concurrency": 1, **options})(work)
    agent.workflow(book)
    return agent


def peak(mesh):
    return max(accumulate(1 if line.text == "begin" else -1 for line in mesh.logs))


def finish(handles):
    for handle in handles:
        handle.result(timeout=90)


@pytest.mark.parametrize("peers", [1, 3])
def test_the_backlog_of_one_exclusive_key_leaves_permits_to_other_keys(peers):
    with LocalMesh(peers=peers, agents=limited(concurrency=2), seed=3) as mesh:
        hot = mesh.client.options(exclusive="hot")
        handles = [hot.options(key=f"{n}").submit("work", name="hot", takes=3) for n in range(8)]
        mesh.run(2)
        mesh.client.options(exclusive="cold", deadline=8).call("work", name="cold")
        finish(handles)
        assert peak(mesh) <= 2


@pytest.mark.parametrize("lends", [False, True])
@pytest.mark.parametrize("rate", [None, "5/s"])
def test_the_holder_of_a_key_gets_the_permit_of_a_task_that_waits_for_that_key(lends, rate):
    with LocalMesh(peers=1, agents=limited(rate=rate), seed=3) as mesh:
        client = mesh.client.options(exclusive="ledger")
        finish([client.submit("book", lends=lends), client.submit("work", name="rival")])
        assert peak(mesh) == 1


def test_tasks_for_a_host_that_has_gone_hold_no_permits():
    with LocalMesh(peers=3, agents=limited(), seed=3) as mesh:
        client = mesh.client.options(to="peer-3", deadline=600)
        mesh.client.submit("work", name="first", takes=0).result()
        handles = [client.options(delay=2).submit("work", name="bound") for _ in range(6)]
        mesh.kill("peer-3")
        mesh.run(20)
        mesh.client.options(deadline=10).call("work", name="free")
        mesh.restart("peer-3")
        finish(handles)
        assert peak(mesh) == 1


def test_a_task_without_a_bid_holds_no_permit():
    agents = {"peer-1": limited(), "peer-2": limited(), "peer-3": limited()}
    for peer, agent in agents.items():
        agent.quote("work")(picky if peer != "peer-3" else lambda: Bid(cost=1))
    with LocalMesh(agents=agents, seed=3) as mesh:
        mesh.kill("peer-3")
        mesh.run(15)
        hard = mesh.client.submit("work", name="hard")
        mesh.run(2)
        mesh.client.options(deadline=10).call("work", name="easy")
        mesh.restart("peer-3")
        finish([hard])


def picky(name: str) -> Bid | None:
    return Bid(cost=1) if name == "easy" else None


@pytest.mark.parametrize("principal", ["", "ann"])
def test_a_task_that_waits_for_people_to_raise_its_budget_holds_no_permit(principal):
    with LocalMesh(peers=1, agents=limited(reserve={"usd": 3}), seed=3) as mesh:
        client = mesh.client.options(budget={"usd": 2, "ask": True}, principal=principal)
        poor = client.submit("work", name="poor")
        mesh.run(1)
        other = mesh.client.options(deadline=4).submit("work", name="other", takes=3)
        mesh.run(1)
        (question,) = mesh.client.questions()
        mesh.client.answer(question["id"], "yes")
        finish([other, poor])
        assert peak(mesh) == 1
