"""An agent's run on the page: nested lanes, and each request as a conversation."""

import pytest
from playwright.sync_api import expect

from tests.support.frameworks import forecasters
from tests.support.frameworks.scripted_model import Hold, Reply, ScriptedModel
from tests.support.processes.rig import local_mesh, until
from tests.support.web.chromium import group, press, rows, visit

MARKUP = "<img src=x onerror=hit=1>{{hit=2}} ![x](/x.png)"
LANES = "Tasks over time"


@pytest.fixture(scope="module")
def mesh(browser, tmp_path_factory):
    with local_mesh(tmp_path_factory.mktemp("page"), 1, [forecasters.__file__]) as made:
        yield made


def test_a_graphs_requests_and_tools_are_read_as_text(page, client):
    script = [Reply(calls=[("weather", {"city": it})]) for it in ("Oslo", "Bergen", MARKUP)]
    with ScriptedModel([*script, Reply(MARKUP, usage=(2000, 20))]) as model:
        run = client.submit("advise", framework="langgraph", url=model.url, question=MARKUP)
        run.result()
    visit(page, f"/runs/{run.id}")
    expect(rows(page, LANES, "gpt-4o")).to_have_count(4)
    press(rows(page, LANES, "gpt-4o").last, "gpt-4o")
    expect(group(page, "Answer")).to_contain_text(MARKUP)
    for fact in ("2,000 in, 20 out", "$0.0052", "think"):
        expect(group(page, "About the step")).to_contain_text(fact)
    expect(group(page, "Value")).to_be_hidden()
    visit(page, page.url)
    press(page, "Show 2 earlier messages")
    expect(group(page, "Prompt")).to_contain_text(forecasters.INSTRUCTIONS)
    assert page.evaluate("[window.hit, document.images.length]") == [None, 0]

    press(rows(page, LANES, "weather").first, "weather")
    expect(group(page, "Call and result")).to_contain_text("snow in Oslo")
    expect(page.get_by_role("button", name="Fork from here…")).to_be_hidden()
    press(rows(page, LANES, "read_station").first, "step: read_station")
    expect(group(page, "Value")).to_have_text("-3")

    expect(rows(page, LANES, "checkpoint")).to_have_count(0)
    page.get_by_role("checkbox", name="Internal steps").click()
    expect(rows(page, LANES, "checkpoint").first).to_be_visible()
    press(page, "adviser")
    expect(rows(page, LANES, "gpt-4o")).to_have_count(0)


def test_a_stopped_request_does_not_look_free(page, client):
    with ScriptedModel([Reply("Take a", pause=(pause := Hold(None)))]) as model:
        inputs = {"framework": "langgraph", "url": model.url, "question": "?", "is_streamed": True}
        run = client.submit("advise", **inputs)
        until(lambda: model.requests, "the request")
        client.cancel(run.id)
        visit(page, f"/runs/{run.id}")
        expect(rows(page, LANES, "gpt-4o")).to_contain_text("stopped, cost unknown")
        pause.release()
