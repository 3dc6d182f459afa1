"""What a chain reports after the redrive of an actor's turn, which runs in another partition."""

import pytest

from mesh import Agent, Context
from mesh.testing import LocalMesh
from protocols.actors.calls import CALLERS_LIMIT


@pytest.fixture
def world():
    """Yield a mesh whose payments fail while `state["is_down"]`, and that state."""
    agent, state = Agent("books"), {"is_down": True, "paid": 0, "takes_s": 2}
    account = agent.actor("account", key="tenant")

    async def pay(ctx: Context) -> None:
        ctx.spend(usd=1)
        state["paid"] += 1
        await ctx.sleep(state["takes_s"])
        if state["is_down"]:
            raise ConnectionError("the bank is down")

    @agent.subscribe("invoices", name="billing")
    @account.handler(retries=0)
    async def bill(ctx: Context, tenant: str) -> None:
        await ctx.step(pay, ctx)

    @agent.on("delivered/")
    async def publish(ctx: Context, value: str) -> None:
        await ctx.publish("invoices", {"tenant": value})

    @agent.on("sent/")
    async def send(ctx: Context, value: str) -> None:
        await ctx.submit(bill, tenant=value)

    @agent.on("called/", retries=0)
    async def call(ctx: Context, value: str) -> None:
        await ctx.call(bill, tenant=value)

    @account.handler(retries=0, busy="steer")
    async def chat(ctx: Context, tenant: str) -> None:
        await ctx.sleep(2)
        await ctx.actor.steering()
        await ctx.step(pay, ctx)

    @agent.on("awaited/", retries=0)
    async def await_chat(ctx: Context, value: str) -> None:
        await ctx.call(chat, tenant=value)

    @agent.on("steered/")
    async def steer(ctx: Context, value: str) -> None:
        await ctx.submit(chat, tenant=value)

    @agent.on("keyed/")
    async def join(ctx: Context, value: str) -> None:
        await ctx.options(key=value).submit(bill, tenant=value)

    with LocalMesh(agents=[agent], peers=3) as mesh:
        yield mesh, state


def redriven(mesh, chain):
    """Redrive all that a chain's report lists as failed, and return the next report."""
    for each in chain.wait().failed:
        assert mesh.client.redrive(each.task)["redriven"] == [each.task]
    return chain.wait()


def assert_billed(mesh, report, state):
    turns = [task for task in mesh.client.tasks() if task["actor"]]
    assert report.spent["usd"] == state["paid"]
    assert 0 <= report.spent["seconds"] - sum(it["spent"]["seconds"] for it in turns) < 1


@pytest.mark.parametrize("budget", [None, {"usd": 1000}])
@pytest.mark.parametrize("prefix", ["delivered", "sent", "called"])
def test_a_chain_is_done_and_billed_after_its_failed_turns_are_redriven(world, prefix, budget):
    mesh, state = world
    entries = {f"{prefix}/{number}": f"tenant {number}" for number in range(3)}
    chain = mesh.client.board.post(entries, budget=budget)
    report = redriven(mesh, chain)
    assert (report.state, len(report.failed)) == ("failed", 3)
    assert_billed(mesh, report, state)
    state["is_down"] = False
    report = redriven(mesh, chain)
    assert (report.state, report.failed, report.tasks) == ("done", [], 6)
    assert_billed(mesh, report, state)


@pytest.mark.parametrize("prefix", ["steered", "keyed"])
def test_a_redriven_turn_clears_the_calls_that_had_joined_it(world, prefix):
    mesh, state = world
    chain = mesh.client.board.post({f"{prefix}/{number}": "ada" for number in range(5)})
    assert len(chain.wait().failed) == 5
    (turn,) = [
        task["task"] for task in mesh.client.tasks() if task["actor"] and task["spent"]["usd"]
    ]
    mesh.client.redrive(turn)
    assert len(chain.wait().failed) == 5
    state["is_down"] = False
    mesh.client.redrive(turn)
    report = chain.wait()
    assert (report.state, report.failed, report.spent["usd"]) == ("done", [], state["paid"])


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("tenant", ["ada", "bob", "cy"])
def test_callers_go_on_after_the_turn_that_read_their_calls_has_succeeded(world, tenant, restarts):
    mesh, state = world
    chain = mesh.client.board.post({f"awaited/{number}": tenant for number in range(8)})
    callers = [each.task for each in chain.wait().failed]
    assert len(callers) == 8
    state["is_down"], paid = False, state["paid"]
    mesh.client.redrive(*callers)
    left = [each.task for each in chain.wait().failed]
    assert len(left) == 7
    for peer in mesh.peers if restarts else ():
        mesh.kill(peer)
        mesh.restart(peer)
    assert sorted(mesh.client.redrive(*left)["redriven"]) == sorted(left)
    report = mesh.client.chain(chain.id).wait()
    assert (report.state, report.failed, state["paid"]) == ("done", [], paid + 1)
    assert report.spent["usd"] == state["paid"]


def test_a_redrive_clears_the_calls_that_had_joined_a_turn_of_no_chain(world):
    mesh, state = world
    state["takes_s"] = 20
    task = mesh.client.options(key="ada").submit("bill", tenant="ada").id
    chain = mesh.client.board.post({f"keyed/{number}": "ada" for number in range(5)})
    assert [each.task for each in chain.wait().failed] == [task] * 5
    mesh.client.redrive(task)
    mesh.run(300)
    assert len(chain.wait().failed) == 5
    state["is_down"] = False
    mesh.client.redrive(task)
    mesh.run(30)
    report = chain.status()
    assert (report.state, report.failed, report.failed_children) == ("done", [], [])


@pytest.mark.slow
def test_a_redriven_turn_clears_as_many_calls_as_can_wait_for_it(world):
    mesh, state = world
    state["takes_s"] = 120
    chain = mesh.client.board.post({f"keyed/{number}": "ada" for number in range(CALLERS_LIMIT)})
    (turn,) = {failed.task for failed in chain.wait().failed}
    state.update(is_down=False, takes_s=2, paid=0)
    mesh.client.redrive(turn)
    report = chain.wait()
    assert (report.state, report.failed, state["paid"]) == ("done", [], 1)


def test_a_report_names_a_turn_that_has_failed_before_its_first_attempt(world):
    mesh, state = world
    state["is_down"] = False
    chain = mesh.client.board.post({"sent/1": "ada"}, budget={"calls": 1})
    (failed,) = chain.wait().failed
    assert (failed.name, failed.kind) == ("bill", "BudgetExceeded")
    mesh.client.budget(f"mesh.chain/{chain.id}", reset=True)
    assert redriven(mesh, chain).state == "done"


def test_a_caller_stays_failed_if_only_its_turn_is_redriven(world):
    mesh, state = world
    chain = mesh.client.board.post({"called/1": "ada"})
    (caller,) = chain.wait().failed
    state["is_down"] = False
    mesh.client.redrive(next(task["task"] for task in mesh.client.tasks() if task["actor"]))
    report = chain.wait()
    assert report.failed == [caller]
    assert_billed(mesh, report, state)
    report = redriven(mesh, chain)
    assert report.state == "done"
    assert_billed(mesh, report, state)


@pytest.mark.parametrize("moment", [0.01, 1.99, 2.01, 2.03])
def test_the_end_of_a_redriven_turn_reaches_its_chain_across_a_restart(world, moment):
    mesh, state = world
    chain = mesh.client.board.post({"delivered/1": "ada"})
    (failed,) = chain.wait().failed
    state["is_down"] = False
    mesh.client.redrive(failed.task)
    mesh.run(moment)
    for peer in mesh.peers:
        mesh.kill(peer)
    for peer in mesh.peers:
        mesh.restart(peer)
    assert mesh.client.chain(chain.id).wait().state == "done"
