"""What a chain with a vote leaves behind once a short retention has passed."""

from functools import wraps

import pytest

from mesh import Agent, Context
from mesh.core.settings import CoreSettings
from protocols.chains import expiry
from protocols.limits.money.spending_reports import SpendingReports
from protocols.machine import SECOND_NS
from protocols.tasks.parameters import TaskParameters
from simulations.world.replica_disks import image_of, replicas_in
from tests.support.local_mesh.token_mesh import TokenMesh

RETENTION_NS, GONE_S = 10 * SECOND_NS, 75

agent = Agent("court")


@agent.skill
async def judge(ctx: Context, tokens: int) -> bool:
    if tokens:
        await ctx.spend(tokens=tokens)
    return True


@agent.on("cases/", strict=True)
async def review(ctx: Context, key: str, value: int) -> None:
    await ctx.spend(tokens=1)
    vote = await ctx.decide(judge, {"tokens": value})
    await ctx.board.put(key.replace("cases/", "verdicts/"), vote.choice, ttl=5)


@pytest.fixture
def dropped(monkeypatch):
    """While a handler of `SpendingReports` is named here, it counts its messages and drops them."""
    counts = {}

    def dropping(handle):
        @wraps(handle)
        def drop_or_handle(*arguments):
            if handle.__name__ in counts:
                counts[handle.__name__] += 1
            else:
                handle(*arguments)

        return drop_or_handle

    for handle in (SpendingReports.received, SpendingReports.acknowledged):
        monkeypatch.setattr(SpendingReports, handle.__name__, dropping(handle))
    return counts


@pytest.fixture
def mesh(monkeypatch, request, dropped):  # A peer looks up its handlers when it starts.
    takes = {"judge": getattr(request, "param", 0)}
    monkeypatch.setattr(expiry, "SWEEP_NS", 2 * SECOND_NS)
    tasks = TaskParameters(runs_age_ns=RETENTION_NS, least_age_ns=RETENTION_NS)
    with TokenMesh(peers=4, agents=agent, takes=takes, settings=CoreSettings(tasks=tasks)) as mesh:
        yield mesh


def as_ada(mesh):
    made = mesh.client.tokens.create(
        "ada", board_write=["cases/"], budget={"tokens": 1000}, skills="*"
    )
    return mesh.connect(token=made.token)


def try_case(client, name, tokens=0, **options):
    chain = client.board.post({f"cases/{name}": tokens}, **options)
    assert chain.wait().state == "done"
    client.board.delete(f"cases/{name}")
    return chain


def rows(mesh):
    replicas = [each for peer in mesh.world.peers for each in replicas_in(image_of(peer))]
    return {key for each in replicas for key in each.rows}


@pytest.mark.parametrize("mesh", [0, 3], ids=["quick voters", "replicated voters"], indirect=True)
@pytest.mark.parametrize("has_token", [False, True])
def test_a_chain_without_a_budget_leaves_no_row_and_no_task(mesh, has_token):
    client = as_ada(mesh) if has_token else mesh.client
    try_case(client, "first")
    mesh.run(GONE_S)
    before = rows(mesh)
    for name in range(3):
        try_case(client, name)
    voters = {each["task"] for each in mesh.client.tasks(skill="judge")}
    assert len(voters) >= 12
    mesh.run(GONE_S)
    # A register has one receipt for each peer, however many chains there are.
    assert {key for key in rows(mesh) - before if b"receipts/" not in key} == set()
    try_case(client, "last")  # An idle peer does not wake up only to forget its local tasks.
    mesh.run(2)
    assert voters.isdisjoint(each["task"] for each in mesh.client.tasks())


def test_the_account_of_a_chain_with_a_budget_outlives_its_tasks(mesh):
    chain = try_case(mesh.client, "limited", tokens=10, budget={"tokens": 100})
    mesh.run(GONE_S)
    assert mesh.client.tasks(skill="review") == []
    assert mesh.client.budget(f"mesh.chain/{chain.id}")["counted"]["tokens"] == 41


def test_a_free_voter_that_repeats_its_report_is_counted_once(mesh, dropped):
    usual = try_case(mesh.client, "usual")
    mesh.run(1)
    dropped["acknowledged"] = 0
    repeated = try_case(mesh.client, "repeated")
    mesh.run(5)
    assert dropped["acknowledged"] > 1
    assert repeated.status().spent["calls"] == usual.status().spent["calls"] > 1


@pytest.mark.parametrize("lost", ["received", "acknowledged"])
def test_voters_are_billed_once_after_an_outage_that_outlasts_their_chain(mesh, dropped, lost):
    dropped[lost] = 0
    try_case(as_ada(mesh), "late", tokens=10)
    mesh.run(GONE_S)
    assert dropped.pop(lost)
    mesh.run(10)
    assert mesh.client.budget("ada")["spent"]["tokens"] == 41
