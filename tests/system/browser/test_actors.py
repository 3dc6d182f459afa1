"""The views of actors, and the links between a caller, a turn and its actor."""

import pytest
from playwright.sync_api import expect

from tests.support.processes.rig import local_mesh
from tests.support.web import conversations
from tests.support.web.chromium import group, press, rows, visit
from tests.system.browser.markup import MARKUP


@pytest.fixture(scope="module")
def mesh(browser, tmp_path_factory):
    with local_mesh(tmp_path_factory.mktemp("actors"), 1, [conversations.__file__]) as made:
        yield made


def test_an_actor_is_found_inspected_and_deleted(page, client):
    key = f"z/../{MARKUP}"
    for name in ("a", key):
        client.call("store", name=name, values={MARKUP: MARKUP})
    visit(page, "/actors?type=supporter")
    expect(rows(page, "Actors")).to_have_count(2)
    page.get_by_label("Keys from").fill(key)
    expect(rows(page, "Actors")).to_have_count(1)
    visit(page, page.get_by_role("link", name=key).get_attribute("href"))
    expect(rows(page, "Contents of the memory")).to_contain_text(MARKUP)
    assert page.evaluate("[window.hit, document.images.length]") == [None, 0]
    press(page, "Delete…")
    press(page, "Delete this actor")
    expect(page.get_by_text("This actor has no memory")).to_be_visible()
    expect(rows(page, "List of turns")).to_have_count(1)
    assert [actor["key"] for actor in client.actors("supporter")] == ["a"]


def test_a_call_links_to_its_turn_and_the_turn_to_its_actor(page, client):
    caller = client.submit("greet", customer=42)
    caller.result(60)
    (child,) = client.why(caller.id)["children"]
    turn = client.task(child)["stands_for"]
    visit(page, f"/runs/{child}")
    group(page, "About the task").get_by_role("link", name=turn).click()
    page.wait_for_url(f"**/runs/{turn}")
    group(page, "About the task").get_by_role("link", name="support 42").click()
    expect(rows(page, "Contents of the memory")).to_contain_text("hello")
