"""Typed text survives a lost connection, and an unexpected error shows on the page."""

import re
import time
from urllib.parse import urlsplit

import pytest
from playwright.sync_api import expect

from tests.support.processes import breaking_proxy
from tests.support.processes.rig import PATIENCE_S, local_mesh
from tests.support.web.chromium import group, press, visit
from tests.support.web.serving import served, with_token
from tests.system.browser import counter

OUTAGE_S = 60
TIME = "2027-01-01T10:00"
FIELDS = "textarea:visible, input:visible:enabled:not([type=checkbox], [role=combobox])"
SEARCHES = {
    "/runs": 5, "/skills": 1, "/actors?type=customer": 2, "/blackboard": 4, "/map": 1,
}  # fmt: skip
"""The views that have fields for searching, and how many."""


@pytest.fixture(scope="module")
def mesh(browser, tmp_path_factory):
    with local_mesh(tmp_path_factory.mktemp("lost"), 1, [counter.__file__]) as made:
        yield made


@pytest.fixture
def proxied(browser, server):
    """Gives a function that opens a tab, the link that all tabs use, and its outage."""

    def tab(path, *buttons):
        page = context.new_page()
        page.on("pageerror", lambda error: errors.append(error))
        visit(page, with_token(path))
        for name in buttons:
            press(page, name)
        return page

    errors = []
    with (
        breaking_proxy.in_front_of(urlsplit(server.url).port) as (link, outage),
        browser.new_context(base_url=f"http://127.0.0.1:{link.port}") as context,
    ):
        context.set_default_timeout(PATIENCE_S * 1000)
        yield tab, link, outage
    assert errors == []


def dialog_of(page):
    return page.get_by_role("dialog")


def test_every_field_keeps_its_text_through_a_minute_without_a_connection(proxied, client):
    tab, _, outage = proxied
    listener, wondering, done = map(client.submit, ("listen", "wonder", "repeat"))
    done.result(PATIENCE_S)
    client.board.put_many({"kept/a": "old", "raced/a": "old"})
    start, answer = tab("/start?skill=repeat"), tab("/questions")
    chat = tab("/chat?skill=talk&key=1")
    message = tab(f"/runs/{listener.id}", "Send a message…")
    again = tab(f"/runs/{done.id}", "Run again…")
    fork = tab(f"/runs/{done.id}?step=1", "Fork from here…")
    edit, raced = tab("/blackboard", "Edit kept/a"), tab("/blackboard", "Edit raced/a")
    new = tab("/blackboard", "New entry…")
    composer = chat.get_by_role("textbox", name="Message", exact=True)
    composer.fill("unsent")
    typed = {
        start.get_by_label("text"): "started",
        answer.get_by_label("Your answer"): "answered",
        chat.get_by_label("tone"): "warm",
        dialog_of(message).get_by_label("name"): "note",
        dialog_of(message).get_by_label("value"): '"sent"',
        dialog_of(again).get_by_label("text"): "again",
        dialog_of(again).get_by_label("n (optional)"): "23",
        dialog_of(fork).get_by_label("version"): "latest",
        dialog_of(edit).get_by_label("value"): "edited",
        dialog_of(raced).get_by_label("value"): "too late",
        dialog_of(new).get_by_label("key"): "new/a",
        dialog_of(new).get_by_label("value"): "[1, 2]",
    }
    searches = {path: tab(path) for path in SEARCHES}
    for path, page in searches.items():
        expect(page.locator(FIELDS)).to_have_count(SEARCHES[path])
        for field in page.locator(FIELDS).all():
            typed[field] = "sought" if field.get_attribute("type") == "search" else TIME
    for field, text in typed.items():
        if text != TIME:
            field.fill(text[:1])

    with outage():
        began = time.monotonic()
        composer.press("Enter")  # It is sent into the void, because the loss is not noticed yet.
        press(dialog_of(message), "Send")
        for field, text in typed.items():
            field.fill(text)
        client.board.put("raced/a", "a colleague's")
        expect(new.get_by_text("Connection lost")).to_be_visible()
        press(dialog_of(new), "Save")
        start.wait_for_timeout(max(0, OUTAGE_S - (time.monotonic() - began)) * 1000)

    for page in start.context.pages:
        page.wait_for_function("window.socket.connected")
    for field, text in typed.items():
        expect(field).to_have_value(text)
    for path in SEARCHES.keys() - {"/map"}:
        wanted = re.compile(f"(=(sought|\\d+).*){{{SEARCHES[path]}}}")
        expect(searches[path]).to_have_url(wanted)
    assert client.board.get("new/a") is None, "a click is not queued"

    press(start, "Start")
    expect(group(start, "Output")).to_have_text("7 started x1")
    press(answer, "Answer")
    assert wondering.result(PATIENCE_S) == "answered"
    expect(chat.get_by_text("your message was not sent")).to_be_visible()
    expect(composer).to_have_value("unsent")
    press(chat, "Send")
    expect(chat.get_by_role("article", name="assistant")).to_contain_text(["warm: unsent"])
    expect(chat.get_by_role("article", name="user")).to_have_count(1)
    press(dialog_of(message), "Send")
    expect(dialog_of(message)).to_have_count(0)
    client.send(listener.id, "note", "last")
    assert listener.result(PATIENCE_S) == ["sent", "last"]
    press(dialog_of(again), "Run")
    expect(group(again, "Output")).to_have_text("5 again x23")
    press(dialog_of(fork), "Continue")
    expect(fork.get_by_role("heading", name="Start the fork?")).to_be_visible()
    for page in (edit, new, raced):
        press(dialog_of(page), "Save")
    expect(dialog_of(raced).get_by_role("alert")).to_contain_text("now: a colleague's")
    for page in (edit, new):
        expect(dialog_of(page)).to_have_count(0)
    stored = [client.board.get(key) for key in ("kept/a", "new/a", "raced/a")]
    assert stored == ["edited", [1, 2], "a colleague's"]


def test_a_restart_of_the_server_reloads_only_tabs_without_typed_text(proxied, mesh):
    tab, link, outage = proxied
    writing, reading = tab("/blackboard", "New entry…"), tab("/runs")
    dialog_of(writing).get_by_label("key").fill("a draft")
    with served(mesh.path) as other:
        with reading.expect_event("load"), outage():
            link.target = urlsplit(other.url).port
        expect(writing.get_by_text("Copy what you have typed, and reload")).to_be_visible()
        expect(dialog_of(writing).get_by_label("key")).to_have_value("a draft")


def test_an_error_of_a_script_shows_on_the_page(browser, server):
    with browser.new_page() as page:
        visit(page, with_token(f"{server.url}/runs"))
        page.evaluate("setTimeout(() => { throw new Error('out of order') })")
        expect(page.get_by_role("alert").filter(has_text="out of order")).to_be_visible()
