"""What a chain with a vote leaves behind once a short retention has passed."""

import pytest

from mesh import Agent, Context
from mesh.core.settings import CoreSettings
from protocols.chains import expiry
from protocols.machine import SECOND_NS
from protocols.tasks.limits.spending_reports import SpendingReports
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
def mesh(monkeypatch, request):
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


def test_a_free_voter_that_repeats_its_report_is_counted_once(mesh, monkeypatch):
    usual = try_case(mesh.client, "usual")
    mesh.run(1)
    monkeypatch.setattr(SpendingReports, "acknowledged", lambda *_: None)
    repeated = try_case(mesh.client, "repeated")
    mesh.run(5)
    assert repeated.status().spent["calls"] == usual.status().spent["calls"] > 1


@pytest.mark.parametrize("lost", ["received", "acknowledged"])
def test_voters_are_billed_once_after_an_outage_that_outlasts_their_chain(mesh, monkeypatch, lost):
    with monkeypatch.context() as patch:
        patch.setattr(SpendingReports, lost, lambda *_: None)
        try_case(as_ada(mesh), "late", tokens=10)
        mesh.run(GONE_S)
    mesh.run(10)
    assert mesh.client.budget("ada")["spent"]["tokens"] == 41
