"""What voters may still do after their vote, and what a decision and a bill say is missing."""

import asyncio
import warnings

import pytest

from mesh import Agent, Context
from mesh.client.served_votes import result_of
from mesh.testing import LocalMesh

agent = Agent("jury")
runs, undone = [], []


@agent.skill(slots=8)
async def paid(ctx: Context, takes: float = 3) -> str:
    async with ctx.reserve(usd=0.1):
        runs.append(ctx.peer)
        await asyncio.sleep(takes)
        ctx.spend(usd=0.1)
    return "yes"


@agent.workflow(strict=True)
async def careful(ctx: Context, takes: float = 3) -> str:
    ctx.compensate(undone.append, "booking")
    return await ctx.call(paid, takes=takes)


@agent.skill(retries=20)
async def flaky(ctx: Context, takes: float) -> str:
    if ctx.peer == "peer-3":
        runs.append(ctx.attempt)
        await asyncio.sleep(takes)
        raise ValueError("not yet")
    return "yes"


@agent.skill(retries=0)
def says(ctx: Context, answers: list) -> str | None:
    if (answer := answers[int(ctx.peer[-1]) - 1]) == "fails":
        raise ValueError("out of ideas")
    return answer


@agent.workflow(strict=True)
async def release(ctx: Context, voter: str, takes: float = 3) -> str:
    return (await ctx.decide(voter, {"takes": takes}, close=600)).status


@agent.on("fixes/", strict=True)
async def review(ctx: Context) -> None:
    await ctx.decide(paid)


@pytest.fixture
def mesh():
    runs.clear()
    undone.clear()
    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", module="mesh$")
        with LocalMesh(peers=4, agents=agent, seed=1, dead_letters=["says"]) as made:
            yield made


def killed_elector(mesh, run=None):
    """Kills an elector once all voters are at work, but not that of a run. Returns its name."""
    mesh.run_until(lambda: len(runs) == 4)
    mesh.run(1)
    busy = [] if run is None else [*mesh.running(run), mesh.client.task(run.id)["custodian"]]
    elector = next(peer for peer in reversed(mesh.peers) if peer not in busy)
    mesh.kill(elector)
    return elector


@pytest.mark.parametrize("voter", ["paid", "careful"])
def test_an_elector_that_returns_after_the_vote_only_undoes_and_reports(mesh, voter):
    run = mesh.client.options(principal="ada", budget={"usd": 5}).submit(release, voter=voter)
    elector = killed_elector(mesh, run)
    assert run.result() == "certified"
    mesh.run(60)
    for bill in (mesh.client.task(run.id), mesh.client.budget("ada")):
        assert (bill["spent"]["usd"], bill["absent_electors"]) == (0.3, [elector])
    mesh.restart(elector)
    mesh.run(60)
    assert (len(runs), undone) == (4, ["booking"] * (voter == "careful"))
    for bill in (mesh.client.task(run.id), mesh.client.budget("ada")):
        assert (bill["spent"]["usd"], "absent_electors" in bill) == (0.4, False)


def test_a_chains_report_names_the_elector_that_its_bill_may_lack(mesh):
    chain = mesh.client.board.post({"fixes/1": 1})
    elector = killed_elector(mesh)
    assert chain.wait(timeout=300).absent_electors == [elector]


def test_no_bill_is_doubted_in_a_mesh_that_has_never_voted(mesh):
    mesh.kill("peer-4")
    mesh.run(30)
    assert "absent_electors" not in mesh.client.budget("ada")


@pytest.mark.parametrize("voter", ["paid", "careful"])
def test_a_voter_that_a_restart_interrupts_runs_once_more(mesh, voter):
    run = mesh.client.submit(release, voter=voter, takes=50)
    elector = killed_elector(mesh, run)
    mesh.run(1)
    mesh.restart(elector)
    assert run.result() == "certified"
    mesh.run(100)
    assert (len(runs), runs.count(elector)) == (5, 2)


@pytest.mark.parametrize("takes", [0, 10])
def test_a_voter_is_not_retried_after_its_vote(mesh, takes):
    assert mesh.client.decide(flaky, {"takes": takes}).is_certified
    mesh.run(0.5)
    before = len(runs)
    mesh.run(120)
    assert len(runs) == before


@pytest.mark.parametrize(
    ("answers", "cause"),
    [
        (["a", "a", "a", "a"], None),
        (["a", "a", "b", "b"], "the voters disagree by 2 to 2"),
        (["a", None, None, None], "peer-2, peer-3, peer-4 abstained"),
        (["a", "a", "c", "c"], "peer-3, peer-4 gave no valid answer"),
        (["fails"] * 4, "out of ideas"),
    ],
)
def test_an_uncertified_decision_says_why(mesh, answers, cause):
    decision = mesh.client.decide(says, {"answers": answers}, options=["a", "b"])
    assert decision.why == result_of(decision).why
    assert cause in decision.why if cause else not decision.why
