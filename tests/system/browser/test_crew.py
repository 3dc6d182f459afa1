"""A crew's pages, as plain `mesh ui` serves them in a repository whose run has ended."""

import re
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from playwright.sync_api import expect

from mesh import Client
from mesh.crew import records
from mesh.crew.board import ITEMS, PROGRESS, CrewBoard
from mesh.crew.records import Item, Names, Progress
from mesh.crew.reports import headers
from mesh.local.ipc.discovery import is_running
from tests.support.crews.project import Project, until
from tests.support.processes import breaking_proxy
from tests.support.processes.rig import PATIENCE_S
from tests.support.web.chromium import group, press, visit
from tests.support.web.serving import SECRET, served, with_token
from tests.system.browser.markup import MARKUP

AGENT = """cat > "$NOTES/$MESH_ITEM"; cat "$NOTES/markup"; cat "$NOTES/markup" >&2
case $MESH_ITEM in
    menu) echo tea >> menu.txt;;
    curious) case $(grep -c "The team's answer" "$NOTES/curious") in
        0) echo "BLOCKED: May I add a log file?";;
        *) echo "BLOCKED: May I drop the customers table?";;
    esac;;
    noisy) seq 2500 >&2; printf 'is\\342\\200\\213admin\\n' > noisy.locked;;
    huge) seq 1000000 > huge.locked;;
    *) cat "$NOTES/markup" >> "$MESH_ITEM.locked";;
esac"""
WAITING = ("plain", "moving", "huge", "guarded", "curious", "contested", "noisy")
NOTE = "What the agent should do"


@pytest.fixture(scope="module")
def project(browser, tmp_path_factory):
    with Project(tmp_path_factory.mktemp("crew")) as made:
        (made.notes / "markup").write_text(f"{MARKUP}\n")
        made.configure({"coder": AGENT}, protected=["*.locked"], test='cat "$NOTES/markup"')
        made.backlog(f"{MARKUP}\nid: menu\n\n{MARKUP}", *WAITING, "later\nafter: huge")
        made.run().ends(1)
        yield made


@pytest.fixture(scope="module")
def folder(project):
    return Path(project.started[0].events[0]["dir"])


@pytest.fixture(scope="module")
def server(project, folder):
    until(lambda: not is_running(folder), "the run's mesh to stop")
    with served(None, SECRET, project.top, project.env) as made:
        yield made
    until(lambda: not is_running(folder), "the mesh to stop with the UI")


@pytest.fixture
def board(server, folder):
    with Client(folder) as client:
        yield CrewBoard(client, Names(headers(client)[0].crew))


def cards(page, column):
    return group(page, column).locator("article")


def test_it_opens_on_the_stages_and_what_others_wrote_stays_text(page):
    visit(page, f"/?token={SECRET}")
    expect(page.get_by_text("No run is going")).to_be_visible()
    expect(cards(page, "Waiting")).to_contain_text(["It comes after huge"])
    expect(cards(page, "Needs a person").filter(has_text="huge.locked")).to_be_visible()
    cards(page, "Done").get_by_role("link", name=MARKUP).click()
    expect(page.get_by_role("heading", level=1)).to_have_text(MARKUP)
    for part in ("Task", "Change", "Tests", "Transcript"):
        expect(page.get_by_role("region", name=part)).to_contain_text(MARKUP)
    expect(group(page, "Diff").locator(".added")).to_have_text("+tea")
    expect(page.locator(".steady")).to_have_text(["Revise…"])
    assert page.evaluate("window.hit") is None


def test_an_accepted_item_lands_in_the_next_run(page, project, board):
    visit(page, f"/crew?item=plain&token={SECRET}")
    expect(group(page, "Diff").locator(".added")).to_have_text(f"+{MARKUP}")
    expect(page.locator(".primary")).to_have_text("Accept…")
    press(page, "Accept…")
    expect(page.get_by_role("dialog")).to_contain_text("has not been tested")
    press(page, "Accept")
    expect(page.get_by_text("Accepted by")).to_have_count(2)  # as its note, and in its history
    expect(page.get_by_role("button", name="Accept…")).to_have_count(0)
    assert [order.tree for order in board.orders("plain")] == [board.progress("plain").tree]
    project.run().ends(1)
    expect(group(page, "About the item")).to_contain_text("landed")
    assert project.landed() == ["menu", "plain"]


def test_a_change_that_was_replaced_meanwhile_is_not_accepted(page, project, board):
    first = board.progress("moving").tree
    visit(page, f"/crew?item=moving&token={SECRET}")
    press(page, "Accept…")
    expect(page.get_by_role("dialog")).to_contain_text(first[:10])
    with page.context.new_page() as other:
        visit(other, "/crew?item=moving")
        press(other, "Revise…")
        press(other, "Revise")
        expect(other.get_by_role("dialog").get_by_role("alert")).not_to_be_empty()
        other.get_by_label("What the agent should do").fill(MARKUP)
        press(other, "Revise")
        expect(other.get_by_text("Revised by").first).to_be_visible()
        project.run().ends(1)
        expect(group(other, "Diff").locator(".added")).to_have_text(f"+{MARKUP}\n+{MARKUP}")
        expect(other.get_by_text("The change has been replaced")).to_have_count(0)
    expect(page.get_by_text("The change has been replaced")).to_be_attached()
    press(page, "Accept")
    expect(page.get_by_role("dialog")).to_contain_text("another change than the one that was shown")
    assert [order.note for order in board.orders("moving")] == [MARKUP]
    press(page, "Close")
    press(page, "Accept…")
    press(page, "Accept")
    expect(page.get_by_text("Accepted by").first).to_be_visible()
    assert board.orders("moving")[-1].tree == board.progress("moving").tree != first


def revise(page, text):
    press(page, "Revise…")
    page.get_by_label(NOTE).fill(text)
    press(page, "Revise")
    expect(page.get_by_role("dialog")).to_have_count(0)


def test_an_answer_is_refused_and_kept_if_a_colleague_has_answered_first(page, project, board):
    block = "    yes()\n    go_on()"
    visit(page, f"/questions?token={SECRET}")
    asked = page.get_by_role("region", name="curious")
    expect(asked).to_contain_text("Its agent asks: May I add a log file?")
    expect(page.get_by_text("No questions are waiting")).to_have_count(0)
    asked.get_by_role("link").click()
    page.wait_for_function("window.did_handshake")
    press(page, "Revise…")
    page.get_by_label(NOTE).fill(block)
    project.show("curious")
    with page.context.new_page() as other:
        visit(other, "/crew?item=curious")
        revise(other, "No.")
    project.run().ends(1)

    press(page, "Revise")

    refusal = page.get_by_role("dialog").get_by_role("alert")
    expect(refusal).to_contain_text('now asks "May I drop the customers table?"')
    expect(page.get_by_label(NOTE)).to_have_value(block)
    said = project.revise("curious", "Yes, do.", status=2).stderr
    assert ("customers table" in said, said.endswith("\nYes, do.\n")) == (True, True)
    assert [order.note for order in board.orders("curious")] == ["No."]
    press(page, "Close")
    press(page, "Revise…")
    expect(page.get_by_role("dialog")).to_contain_text("Its agent asks: May I drop")
    expect(page.get_by_label(NOTE)).to_have_value(block)
    expect(page.get_by_role("button", name="Accept…")).to_have_count(0)
    press(page, "Revise")
    expect(page.get_by_role("dialog")).to_have_count(0)
    last = board.orders("curious")[-1]
    assert (last.note, last.question) == (block, "May I drop the customers table?")


def test_each_dialog_loses_to_a_colleagues_order_of_the_other_kind(page, board):
    with page.context.new_page() as other, page.context.new_page() as third:
        for tab, name in ((page, "Accept…"), (third, "Accept…"), (other, "Revise…")):
            visit(tab, f"/crew?item=contested&token={SECRET}")
            press(tab, name)
        other.get_by_label(NOTE).fill("Do not land this")
        press(third, "Accept")
        expect(third.get_by_role("dialog")).to_have_count(0)
        press(other, "Revise")
        expect(other.get_by_role("dialog")).to_contain_text("has accepted it")
        press(other, "Close")
        expect(other.get_by_text("Accepted by").first).to_be_visible()
        press(other, "Revise…")
        press(other, "Revise")
        expect(other.get_by_role("heading", name="not carried out yet")).to_be_visible()

    press(page, "Accept")

    expect(page.get_by_role("dialog")).to_contain_text('has revised it with "Do not land this"')
    assert [order.note for order in board.orders("contested")] == ["", "Do not land this"]


def test_a_landed_item_that_was_revised_names_the_commit_that_its_diff_lacks(page, project, board):
    first = board.progress("menu").commit
    visit(page, f"/crew?item=menu&token={SECRET}")
    revise(page, "More tea.")
    project.run().ends(1)
    expect(page.get_by_text(f"had landed before, as {first[:10]}.")).to_be_visible()
    expect(page.get_by_role("heading", name="Further instructions", exact=True)).to_be_visible()
    expect(page.get_by_text("The change has been replaced")).to_have_count(0)


def test_the_end_of_a_long_output_and_an_invisible_character_are_shown(page, project):
    visit(page, f"/crew?item=noisy&token={SECRET}")
    expect(group(page, "Diff").locator(".added")).to_have_text("+is<U+200B>admin")
    expect(group(page, "Transcript")).to_contain_text("of stderr were left out")
    assert "\n2499\n2500" in group(page, "Transcript").inner_text()
    assert "+is<U+200B>admin" in project.start("show", "noisy").ends().stdout


def test_an_instruction_survives_a_lost_connection(browser, server, board):
    with (
        breaking_proxy.in_front_of(urlsplit(server.url).port) as (link, outage),
        browser.new_context(base_url=f"http://127.0.0.1:{link.port}") as context,
    ):
        context.set_default_timeout(PATIENCE_S * 1000)
        visit(page := context.new_page(), f"/crew?item=noisy&token={SECRET}")
        press(page, "Revise…")
        page.get_by_label(NOTE).fill("Be")
        with outage():
            page.get_by_label(NOTE).fill("Be quiet.")
            page.wait_for_timeout(60_000)
        page.wait_for_function("window.socket.connected")
        expect(page.get_by_label(NOTE)).to_have_value("Be quiet.")
        press(page, "Revise")
        expect(page.get_by_role("dialog")).to_have_count(0)
    assert [order.note for order in board.orders("noisy")] == ["Be quiet."]


def test_nobody_accepts_a_part_of_a_diff_unwarned(page, project):
    visit(page, f"/crew?item=huge&token={SECRET}")
    said = "leaves out the last 998,005 lines. “mesh crew show backlog/huge” prints all of it."
    expect(page.get_by_role("region", name="Change").locator(".notice:visible")).to_contain_text(
        said
    )
    assert len(group(page, "Diff").inner_text()) < 20_000
    press(page, "Accept…")
    expect(page.get_by_role("dialog")).to_contain_text(said)
    expect(page.get_by_role("button", name="Accept, including what is not shown")).to_be_visible()
    assert project.show("backlog/huge")["diff"].endswith("+1000000\n")


def test_only_a_token_that_may_write_the_orders_can_act(page, board):
    create, orders = board.client.tokens.create, [board.names.key("orders", "")]
    for rights in ({"read_only": True}, {}, {"board_write": ["other/"]}):
        visit(
            page,
            f"/crew?item=guarded&token={create('ada', skills='*', all_runs=True, **rights).token}",
        )
        expect(page.get_by_text("You do not have the right")).to_be_visible()
        expect(group(page, "Diff")).to_contain_text("guarded.locked")
        expect(page.get_by_role("button")).to_have_text(["Sign out"])
    token = create("max", skills="*", all_runs=True, board_write=orders).token
    visit(page, f"/crew?item=guarded&token={token}")
    press(page, "Accept…")
    press(page, "Accept")
    expect(page.get_by_text("Accepted by max").first).to_be_visible()


def test_a_card_says_how_its_item_stands_now(page, board):
    change, failed = board.progress("huge").change, records.Tested("", "")
    vote = board.put_blob("failing", b"no certificate")
    waiting = {"stage": "needs-person", "change": change, "runs": 1}
    stored = [
        Progress("killed", stage="working", workflow="gone", runs=1),
        Progress("asking", question="Which currency?", **waiting),
        Progress("failing", tested=failed, certificate=vote, **waiting),
    ]
    board.put(ITEMS, (Item(it.id, it.id, "", [], 8) for it in stored))
    board.put(PROGRESS, stored)
    visit(page, f"/crew?token={SECRET}")
    expect(cards(page, "Waiting").filter(has_text="killed")).to_contain_text("interrupted")
    needing = cards(page, "Needs a person")
    expect(needing.filter(has_text="asking")).to_contain_text("Which currency?")
    needing.filter(has_text="tests failed").get_by_role("link").click()
    expect(page.locator(".primary")).to_have_text("Revise…")
    expect(page.get_by_role("region", name="Certificate")).to_contain_text("is invalid")
    page.wait_for_function("window.did_handshake")
    press(page, "Accept…")
    expect(page.get_by_role("dialog")).to_contain_text("may not help: its tests have failed")
    press(page, "Accept, including what is not shown")
    expect(page.get_by_text("Accepted by").first).to_be_visible()
    visit(page, "/crew")
    expect(cards(page, "Waiting").filter(has_text="failing")).to_contain_text("answered")
    board.put(ITEMS, (Item(it.id, it.id, "", is_removed=True) for it in stored))


def test_a_long_backlog_is_cut_with_a_word_and_can_be_searched(page, board):
    board.put(ITEMS, (Item(f"n{it}", f"Number {it}", "", [], 10 + it) for it in range(1000)))
    visit(page, f"/crew?token={SECRET}")
    expect(cards(page, "Waiting")).to_have_count(40)
    expect(page.get_by_text(re.compile(r"and 9\d\d more"))).to_contain_text(
        "mesh crew show backlog/"
    )
    page.get_by_label("Find an item").fill("number 999")
    expect(cards(page, "Waiting")).to_contain_text(["Number 999"])
    expect(page.locator("article")).to_have_count(1)


@pytest.mark.parametrize(
    ("query", "said"), [("item=gone", "no item 'gone'"), ("name=gone", "no crew “gone”")]
)
def test_an_unknown_name_is_explained(page, query, said):
    visit(page, f"/crew?{query}&token={SECRET}")
    expect(page.get_by_text(said)).to_be_visible()


def test_a_mesh_that_is_named_or_runs_nearby_comes_before_the_crews(page, project):
    near = project.home / ".mesh"
    with project.peers(1) as other:
        for named, variables in ((Path(other), {}), (None, {"MESH_DIR": other}), (None, {})):
            if not (named or variables):
                near.symlink_to(other)
            with served(named, SECRET, project.top, project.env | variables) as server:
                until(lambda: "No runs yet" in page.request.get(server.url).text(), "the runs")
    until(lambda: not is_running(near), "the nearest mesh to stop")
    with served(None, cwd=project.top, environ=project.env) as server:
        until(lambda: "Lands on" in page.request.get(with_token(server.url)).text(), "the crew")
    near.unlink()
