"""Each dialog acts on what its person saw, also if a colleague in another tab is quicker."""

import re

import pytest
from playwright.sync_api import expect

from mesh import Edits
from mesh.web.board_search import PAGE
from protocols.blackboard.keys import TYPES
from tests.support.processes.rig import PATIENCE_S, local_mesh, until
from tests.support.web.chromium import choose, group, press, rows, visit
from tests.system.browser import counter

EDITS = {
    "register": (Edits().put("types/register", 1), {"value": "2"}, "Save", 2),
    "multivalue": (
        Edits().put("types/multivalue", 1, type="multivalue"), {"value": "2"}, "Save", [2],
    ),
    "counter": (Edits().increment("types/counter", 1), {"by": "2"}, "Increment", 3),
    "set": (Edits().add("types/set", 1), {"element": "2"}, "Add", [1, 2]),
    "map": (Edits().set("types/map", "a", 1), {"field": "a", "value": "2"}, "Set", {"a": 2}),
    "log": (Edits().append("types/log", 1), {"item": "2"}, "Append", [1, 2]),
    "pheromone": (
        Edits().deposit("types/pheromone", 3, half_life=86_400), {"amount": "2"}, "Deposit",
        pytest.approx(5, 0.01),
    ),
}  # fmt: skip
"""For each type: its first write, what is typed, the button, and the value after that."""


@pytest.fixture(scope="module")
def mesh(browser, tmp_path_factory):
    with local_mesh(tmp_path_factory.mktemp("dialogs"), 4, [counter.__file__]) as made:
        yield made


@pytest.fixture
def both(page):
    """Opens a view in two tabs, and presses a button in each. Gives the two dialogs."""
    other = page.context.new_page()

    def both(path, button):
        for tab in (page, other):
            visit(tab, path)
            press(tab, button)
            expect(tab.get_by_role("dialog")).to_be_visible()
        return page.get_by_role("dialog"), other.get_by_role("dialog")

    return both


def done(dialog, button):
    press(dialog, button)
    expect(dialog).to_have_count(0)


def refused(dialog, button, why):
    press(dialog, button)
    expect(dialog.get_by_role("alert").filter(has_text=why)).to_be_visible()


def waiting(client, run):
    until(lambda: client.task(run.id)["state"] == "waiting", "it to wait")
    return f"/runs/{run.id}"


def test_an_entry_of_each_type_is_opened_edited_and_deleted(page, client):
    dialog = page.get_by_role("dialog")
    visit(page, "/blackboard?prefix=types/")
    for kind in TYPES:
        key, (first, typed, button, value) = f"types/{kind}", EDITS[kind]
        client.board.write(first)
        press(page, f"Edit {key}")
        expect(dialog).to_contain_text(f"A {kind}, last written by")
        form = dialog.locator("form").first
        for label, text in typed.items():
            form.get_by_label(label).fill(text)
        done(dialog, button)
        assert client.board.get(key) == value
        press(page, f"Delete {key}")
        done(dialog, "Delete this entry")
        assert client.board.entry(key) is None


def test_two_people_create_edit_and_delete_an_entry(both, page, client):
    mine, theirs = both("/blackboard?prefix=raced/a", "New entry…")
    for dialog, text in ((mine, '"mine"'), (theirs, '"theirs"')):
        dialog.get_by_label("value").fill(text)
    done(theirs, "Save")
    refused(mine, "Save", "exists already")
    expect(mine.get_by_label("value")).to_have_value('"mine"')

    mine, theirs = both("/blackboard?prefix=raced/a", "Edit raced/a")
    for dialog, text in ((mine, "my edit"), (theirs, "their edit")):
        dialog.get_by_label("value").fill(text)
    done(theirs, "Save")
    refused(mine, "Save", "Its value is now: their edit")
    expect(mine.get_by_label("value")).to_have_value("my edit")

    mine, theirs = both("/blackboard?prefix=raced/a", "Delete raced/a")
    done(theirs, "Delete this entry")
    client.board.put("raced/a", "written anew")
    refused(mine, "Delete this entry", "Its value is now: written anew")
    assert client.board.get("raced/a") == "written anew"


def test_deleting_the_only_entry_of_a_page_leads_to_the_page_before(page, client):
    client.board.put_many({f"paged/{number:02}": number for number in range(PAGE + 1)})
    visit(page, "/blackboard?prefix=paged/")
    press(page, "Next")
    press(page, f"Delete paged/{PAGE}")
    done(page.get_by_role("dialog"), "Delete this entry")
    expect(rows(page, "Entries")).to_have_count(PAGE)


def test_a_message_does_not_answer_a_later_wait(both, client):
    run = client.submit("listen")
    mine, theirs = both(waiting(client, run), "Send a message…")
    for dialog, text in ((mine, '"mine"'), (theirs, '"theirs"')):
        dialog.get_by_label("value").fill(text)
    done(theirs, "Send")
    until(lambda: len(client.why(run.id)["journal"]) == 2, "the second wait")
    refused(mine, "Send", "The wait for “note” that you saw has ended")
    expect(mine.get_by_label("value")).to_have_value('"mine"')
    client.send(run.id, "note", "last")
    assert run.result(PATIENCE_S) == ["theirs", "last"]


def test_a_cancel_spares_a_run_that_was_redriven_meanwhile(both, client):
    run = client.submit("gamble")
    mine, theirs = both(waiting(client, run), "Cancel…")
    press(theirs, "Close")
    client.send(run.id, "go", None)
    assert run.outcome(PATIENCE_S).state == "failed"
    client.board.put("gamble/allowed", True)
    press(theirs.page, "Redrive")
    until(lambda: client.task(run.id)["redriven"], "the redrive")
    refused(mine, "Cancel this run", "The task was redriven")
    assert not client.task(run.id)["cancelled_by"]


def test_two_people_repeat_a_payment_once(both, client):
    run = client.submit("pay")
    assert run.outcome(PATIENCE_S).state == "dead"
    mine, theirs = both(f"/runs/{run.id}", "Redrive")
    for dialog in (mine, theirs):
        choose(dialog.page, "repeat", "Run it again")
    done(theirs, "Redrive")
    until(lambda: client.task(run.id)["state"] == "dead", "it to fail again")
    attempts = client.task(run.id)["attempts"]
    refused(mine, "Redrive", "The task was redriven")
    assert client.task(run.id)["attempts"] == attempts


def test_a_fork_repeats_no_payment_that_its_preview_did_not_name(both, client):
    run = client.submit("settle")
    mine, theirs = both(f"{waiting(client, run)}?step=1", "Fork from here…")
    press(mine, "Continue")
    expect(mine.page.get_by_role("heading", name="Start the fork?")).to_be_visible()
    expect(mine).to_have_count(1)
    press(theirs, "Close")
    press(theirs.page, "Send a message…")
    done(theirs, "Send")
    run.result(PATIENCE_S)
    refused(mine, "Fork", "It repeats steps that are not repeatable")


def test_run_again_never_puts_defaults_in_place_of_inputs_that_are_gone(both, client):
    run = client.options(key="long").submit("measure", text="x" * 6000, n=3)
    assert run.result(PATIENCE_S) == 18_000
    mine, theirs = both(f"/runs/{run.id}", "Run again…")
    expect(mine).to_contain_text("The inputs of that run are not stored")
    refused(mine, "Run", "text: this field is required")
    for dialog, text in ((theirs, "theirs"), (mine, "mine")):
        dialog.get_by_label("text").fill(text)
        dialog.get_by_label("n", exact=True).fill("3")
        press(dialog, "Run")
        expect(group(dialog.page, "Output")).to_have_text(str(3 * len(text)))


def test_two_people_trigger_a_schedule_once(both, client):
    client.schedule("@yearly", "measure", {}, name="yearly")
    mine, theirs = both("/schedules", "Trigger yearly")
    done(theirs, "Trigger yearly")
    refused(mine, "Trigger yearly", "has been triggered already")
    assert [each["fired"] for each in client.schedules()] == [1]


def test_two_people_cancel_a_chain(both, client):
    chain = client.board.post({"slow/1": 1})
    for dialog in both(f"/trace?chain={chain.id}", "Cancel…"):
        done(dialog, "Cancel this chain")
        expect(group(dialog.page, "About the chain")).to_contain_text("Statecancelled")


def test_an_actor_that_has_taken_another_turn_is_not_deleted(both, client):
    client.call("talk", id=1, text="first")
    mine, theirs = both("/actor?type=customer&key=1", "Delete…")
    done(theirs, "Delete this actor")
    client.call("talk", id=1, text="a new conversation")
    refused(mine, "Delete this actor", "has taken another turn")
    assert "1" in [actor["key"] for actor in client.actors("customer")]


def test_a_chat_finds_a_numeric_key_and_keeps_its_settings_after_a_reload(page):
    answers = page.get_by_role("article", name="assistant")
    message = page.get_by_role("textbox", name="Message", exact=True)
    visit(page, "/chat?skill=talk&key=007")
    page.get_by_label("tone").fill("warm")
    message.fill("one")
    press(page, "Send")
    expect(answers).to_contain_text(["warm: one"])
    visit(page, page.url)
    message.fill("two")
    press(page, "Send")
    expect(answers).to_contain_text(["warm: one", "warm: two"])


def test_a_form_refuses_a_misspelt_field_and_a_date_that_does_not_exist(page):
    form = page.locator("form")
    visit(page, "/start?skill=ship")
    page.get_by_label("parcel").fill('{"weight": 1, "is_fragil": true}')
    page.get_by_label("on", exact=True).fill("2027-02-30")
    refused(form, "Start", "is_fragil")
    page.get_by_label("parcel").fill('{"weight": 1, "is_fragile": true}')
    refused(form, "Start", 'is not a "date"')
    page.get_by_label("on", exact=True).fill("2027-02-28")
    press(form, "Start")
    expect(group(page, "Output")).to_contain_text("is_fragile=True")


def test_two_people_take_peers_away_and_see_one_figure(both, page, mesh):
    mesh.converge()
    mine, theirs = both("/mesh", "Pause peer-3")
    press(theirs, "Close")
    press(theirs.page, "Drain peer-4")
    done(theirs, "Drain peer-4")
    until(lambda: mesh.status("peer-4")["state"] == "left", "peer-4 to leave", 4 * PATIENCE_S)
    mesh.kill("peer-2")
    refused(mine, "Pause peer-3", "partitions have no majority")
    press(mine, "Close")
    expect(page.locator(".health")).to_contain_text("2 of 3 peers")
    expect(group(page, "The mesh in figures")).to_contain_text(re.compile(r"Peers alive\s*2 of 3"))
    mesh.up()
