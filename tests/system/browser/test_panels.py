"""Real peers ask agents with standing prices, and the page and `mesh why` show who said what."""

import pytest
from playwright.sync_api import expect

from tests.support.processes.rig import local_mesh, start_cli
from tests.support.web.chromium import rows, visit
from tests.system.browser.markup import MARKUP

JUROR = """
from mesh import Agent, Bid, NoRetry

agent = Agent("{name}")
agent.bid(lambda offer: Bid(cost={cost}))


@agent.skill
def assess(claim: str) -> str:
    if agent.name == "broken":
        raise NoRetry("no credit")
    return f"{name} on {{claim}}"
"""
CLERK = """
from mesh import Agent, Context

clerk = Agent("clerk")


@clerk.workflow
async def settle(ctx: Context, claim: str, best: int | None = None) -> dict:
    answers = await ctx.options(best=best).consult_all("assess", claim=claim)
    await ctx.feedback(answers["cheap"], score=0.25)
    return {name: each.value for name, each in answers.items()}
"""


@pytest.fixture(scope="module")
def mesh(browser, tmp_path_factory):
    folder = tmp_path_factory.mktemp("panels")
    (folder / "clerk.py").write_text(CLERK)
    for name, cost in {"dear": 90, "broken": 50, "cheap": 1}.items():
        (folder / f"{name}.py").write_text(JUROR.format(name=name, cost=cost))
    with local_mesh(folder, 1, sorted(map(str, folder.glob("*.py")))) as made:
        yield made


def test_a_run_shows_which_agent_said_what(page, client, mesh):
    handle = client.submit("settle", claim=MARKUP)
    assert handle.result() == {name: f"{name} on {MARKUP}" for name in ("cheap", "dear")}
    visit(page, f"/runs/{handle.id}")
    expect(rows(page, "Answers", "cheap on")).to_contain_text("scored 0.25")
    expect(rows(page, "Answers", "dear on")).to_contain_text(MARKUP[:20])
    expect(rows(page, "Answers", "broken")).to_contain_text("no credit")
    printed = start_cli("why", handle.id, "--dir", str(mesh.path)).communicate()[0]
    for fact in ('cheap (assess): "cheap on', "scored 0.25", "broken (assess): failed: NoRetry"):
        assert fact in printed


def test_agents_of_one_peer_are_chosen_by_their_own_standing_prices(client):
    assert client.call("settle", claim="a dent", best=2) == {"cheap": "cheap on a dent"}
