"""What the readers of the tutorial and of the README see when they open the web UI."""

import re

import pytest
from playwright.sync_api import expect

from tests.support.paths import ROOT
from tests.support.processes.rig import local_mesh, start_cli, until
from tests.support.web.chromium import rows, visit

SWARMS = {
    "docs/start/first-swarm.md": ({"kind": "net", "text": "lost"}, "actions/1", "false"),
    "README.md": ("the network is down", "verdicts/1", "rejected"),
}
"""Each page's incident, the key of its result, and the outcome of its vote."""


@pytest.fixture(scope="module", params=SWARMS)
def source(request):
    return request.param


@pytest.fixture(scope="module")
def mesh(browser, source, tmp_path_factory):
    incident, result, _ = SWARMS[source]
    blocks = re.findall(r"(?s)```python\n(.*?)```", (ROOT / source).read_text("utf-8"))
    file = tmp_path_factory.mktemp("swarm") / "swarm.py"
    file.write_text(next(each for each in blocks if "ctx.decide(" in each))
    with local_mesh(file.parent, 4, [str(file)]) as made, made.client() as client:
        client.board.put("incidents/1", incident)
        until(lambda: client.board.get(result), "the vote")
        yield made


def test_the_page_opens_on_a_map_whose_vote_leads_to_the_decision(page, source):
    visit(page, "/")
    vote = page.locator(".map-card.vote")
    expect(vote).to_contain_text(re.compile("[34] voters asked"))
    expect(page.locator(".map-wires .wire.polls")).to_have_count(1)
    vote.click()
    expect(rows(page, "Decisions")).to_contain_text(f"{SWARMS[source][2]}certified")


def test_the_runs_keep_their_tab_and_their_links(page):
    for url in ("/?skill=diagnose", "/runs"):
        visit(page, url)
        expect(rows(page, "Runs", "diagnose")).to_have_count(1)
    expect(page.get_by_role("link", name="Runs", exact=True)).to_have_attribute("href", "/runs")


def test_a_trace_names_the_outcome_apart_from_its_status(page, mesh, source):
    outcome = SWARMS[source][2]
    visit(page, "/trace?key=incidents/1")
    expect(page.get_by_text(f"Outcome: {outcome}")).to_be_visible()
    printed = start_cli("trace", "incidents/1", "--dir", str(mesh.path)).communicate()[0]
    assert f"outcome {outcome} (certified)" in printed.replace('"', "")
