"""A settlement reaches a principal's budget exactly once, whichever leader fails meanwhile."""

import random

import pytest

from mesh import Agent, Context
from protocols.limits.money.balances import Balance, Change, Demand, Statement
from protocols.limits.money.statements import applied_with_statements
from protocols.limits.money.subtotals import SUBTOTALS, Subtotal
from protocols.limits.money.sums import HALF, Sums
from protocols.tasks.bounds import UNLIMITED, Budget
from simulations.world.replica_disks import image_of, replicas_in
from tests.support.local_mesh.token_mesh import TokenMesh

agent = Agent("settling")
PEERS = ["peer-1", "peer-2", "peer-3"]


@agent.skill(slots=20)
async def think(ctx: Context, takes: float) -> None:
    await ctx.sleep(takes)
    ctx.log("reserves")
    async with ctx.reserve(tokens=100):
        await ctx.sleep(takes)
        ctx.spend(tokens=30)
        ctx.log("settles")
    ctx.spend(tokens=7)


def submit(mesh, label, count=6):
    acme = mesh.client.options(principal="acme", budget={"tokens": 100_000})
    return [acme.options(key=f"{label}/{n}").submit(think, takes=0.5).id for n in range(count)]


def run_to(mesh, text):
    seen = len(mesh.logs)
    while not any(line.text == text for line in mesh.logs[seen:]):
        mesh.run(0.001)


def assert_counted_once(mesh, tasks):
    """The tasks' own accounts are the witness, because they are not kept with the budget."""
    client = mesh.connect("peer-1")
    for task in tasks:
        client.handle(task).outcome()
    mesh.run(8)
    spent = sum(client.task(task)["spent"]["tokens"] for task in tasks)
    told = client.budget("acme")
    assert spent >= 37 * len(tasks)
    assert (told["counted"]["tokens"], told["counted"]["calls"]) == (spent, len(tasks))
    assert not any(told["reserved"].values())


@pytest.mark.parametrize("seed", [1, 2, 3, 4])
def test_each_amount_counts_once_though_leaders_fail_as_they_reserve_and_settle(seed):
    rng, tasks = random.Random(seed), []
    with TokenMesh(agents=agent, seed=seed) as mesh:
        for number, moment in enumerate(("settles", "reserves", "settles")):
            tasks += submit(mesh, number)
            run_to(mesh, moment)
            mesh.run(rng.uniform(0, 0.006))
            victim, fault = rng.choice(PEERS), rng.choice(("kill", "kill", "pause", "cut"))
            if fault == "kill":
                mesh.kill(victim)
            elif fault == "pause":
                mesh.pause(victim, 7)
            else:
                mesh.partition([victim], [peer for peer in PEERS if peer != victim])
            mesh.run(8)
            mesh.heal()
            if fault == "kill":
                mesh.restart(victim)
            mesh.run(8)
        assert_counted_once(mesh, tasks)


@pytest.mark.parametrize("moment", ["reserves", "settles"])
def test_a_leader_that_wakes_after_the_receipts_are_gone_changes_nothing(moment):
    with TokenMesh(agents=agent, seed=5) as mesh:
        tasks = submit(mesh, "early", 12)
        run_to(mesh, moment)
        mesh.run(0.003)
        mesh.pause("peer-2", 250)
        mesh.run(260)
        assert_counted_once(mesh, tasks)


def test_an_awaited_call_reserves_and_settles_through_its_partition(monkeypatch):
    stated, statement = [], Subtotal.statement
    monkeypatch.setattr(
        Subtotal, "statement", lambda it: stated.append(statement(it)) or stated[-1]
    )
    with TokenMesh(agents=agent, seed=1) as mesh:
        mesh.client.options(principal="acme", budget={"tokens": 1000}).call(think, takes=0)
        mesh.run(2)
    assert (stated[-1].sums.spent[0], stated[-1].sums.held[0]) == (37, 0)


def subtotals_in(mesh):
    replicas = [each for peer in mesh.world.peers for each in replicas_in(image_of(peer))]
    return {key for each in replicas for key in each.rows if key.startswith(SUBTOTALS)}


def test_idle_subtotals_are_deleted_and_counting_goes_on_after_that_and_a_reset():
    with TokenMesh(agents=agent, seed=1) as mesh:
        tasks = submit(mesh, "first")
        mesh.run(2)
        assert subtotals_in(mesh)
        mesh.run(25)
        assert not subtotals_in(mesh)
        assert_counted_once(mesh, tasks + submit(mesh, "second"))
        mesh.client.budget("acme", reset=True)
        assert_counted_once(mesh, submit(mesh, "second again"))


def tokens(count):
    return (count, 0, 0, 0)


class Register:
    def __init__(self):
        self.balance, self.last = Balance(), {}

    def state(self, term, number, revision, spent, held, need=0, opened=(1, 1)):
        """Return the tokens that are spent, held and granted after a statement of partition 3."""
        statement = Statement(3, term, opened, number, revision, Sums(tokens(spent), tokens(held)))
        demand = Demand(Budget(UNLIMITED, False, "acme"), tokens(need), False, False, 0)
        change = Change(demands=((demand, 1),), statements=(statement,), sources=(3,))
        self.balance, (verdict,) = applied_with_statements(self.balance, change, self.last, 1)
        return self.balance.spent[0], self.balance.held[0], verdict.granted * need


def test_the_next_leader_gives_back_what_no_account_has_and_the_last_one_gets_nothing():
    register = Register()
    assert register.state(1, 1, 1, spent=0, held=0, need=100) == (0, 100, 100)
    assert register.state(1, 1, 1, spent=0, held=0, need=100) == (0, 100, 0)
    assert register.state(1, 2, 2, spent=0, held=100, need=50) == (0, 150, 50)
    assert register.state(2, 1, 3, spent=30, held=0) == (30, 0, 0)
    assert register.state(1, 3, 3, spent=30, held=50, need=100) == (30, 0, 0)
    assert register.state(2, 1, 1, spent=5, held=0, opened=(2, 1)) == (35, 0, 0)


def test_a_recovery_that_has_lost_settlements_refunds_nothing():
    register = Register()
    register.state(1, 9, 9, spent=500, held=0)
    assert register.state(2, 1, 4, spent=200, held=0) == (500, 0, 0)
    assert register.state(2, 2, 5, spent=210, held=0) == (510, 0, 0)


def test_sums_that_wrap_around_keep_their_differences():
    before = Sums(tokens(HALF - 1))
    after = before.plus(Sums(tokens(10)))
    assert after.spent[0] < 0
    assert after.minus(before) == Sums(tokens(10))
