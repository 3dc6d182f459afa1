"""Reactions and their traces, in the web UI, the command line and the metrics."""

import re

import pytest
from playwright.sync_api import expect

from mesh.telemetry.prometheus import MeshCollector
from tests.support.processes.rig import local_mesh, start_cli, until
from tests.support.web.chromium import rows, visit

AGENT = """
from mesh import Agent, Context

agent = Agent("desk")

@agent.on("incidents/")
def triage(ctx: Context) -> None:
    ctx.board_sync.put("findings/<b>disk", 1)
    ctx.publish_sync("alerts")

@agent.on("findings/")
async def review(ctx: Context) -> None:
    await ctx.board.put("verdicts/disk", 1)
    await ctx.ask("Go on?")

@agent.on("verdicts/", hops=2)
async def appeal() -> None: ...

@agent.subscribe("alerts", name="page")
async def page(ctx: Context) -> None:
    await ctx.board.put("pages/ada", 1)
"""
TRACE = """\
entry incidents/7
→ run triage (hop 1, done)
├─ entry findings/<b>disk
│  → run review (hop 2, waiting)
│  → entry verdicts/disk
│  → run appeal (hop 3, dead, TooManyHops)
└─ topic alerts
   → run page (hop 2, done)
   → entry pages/ada
"""


@pytest.fixture(scope="module")
def mesh(tmp_path_factory):
    file = tmp_path_factory.mktemp("reactions") / "desk.py"
    file.write_text(AGENT)
    with local_mesh(file.parent, 1, [str(file)]) as made, made.client() as client:

        def states():
            return [node["state"] for node in client.trace("incidents/7") if "state" in node]

        client.board.put("incidents/7", 1)
        until(lambda: states() == ["done", "waiting", "dead", "done"], "the end of the chain")
        yield made


def printed(mesh, *words):
    return start_cli(*words, "--dir", str(mesh.path)).communicate()[0]


def test_the_commands_and_the_metrics_show_what_is_pending_and_what_failed(mesh):
    assert re.search(r"appeal +verdicts/ +0 +0 +0 +1", printed(mesh, "reactions"))
    assert "declares" in mesh.cli("reactions", "rm", "appeal", expect=1).err
    lines = printed(mesh, "trace", "incidents/7").splitlines(keepends=True)
    tree = "".join(line for line in lines if re.match(r"entry |.*[→─] ", line))
    assert re.sub(r" \S+ \(", " (", tree) == TRACE
    assert "no stored run" in mesh.cli("trace", "incidents/8", expect=1).err
    collector = MeshCollector(mesh.path)
    samples = [sample for each in collector.collect() for sample in each.samples]
    collector.close()
    values = {(each.name, each.labels.get("reaction")): each.value for each in samples}
    assert values["mesh_reaction_pending", "review"] == 1
    assert values["mesh_reaction_failed", "appeal"] == 1


def test_a_failed_reaction_and_an_entry_lead_to_their_trace(page):
    nodes = page.get_by_role("group", name="Trace").get_by_role("link")
    visit(page, "/reactions")
    rows(page, "Reactions").get_by_role("link", name="1").click()
    rows(page, "Runs").get_by_role("link", name="appeal").click()
    page.get_by_role("link", name="entry verdicts/disk").click()
    expect(nodes).to_have_count(9)
    expect(nodes.nth(2)).to_contain_text("findings/<b>disk")
    visit(page, "/blackboard?prefix=pages/")
    rows(page, "Entries").get_by_role("link", name="Trace").click()
    expect(nodes).to_contain_text(["incidents/7", "triage", "alerts", "page", "pages/ada"])
    expect(nodes).to_have_count(5)
