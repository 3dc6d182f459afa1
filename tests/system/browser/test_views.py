"""What one sees and does on each view."""

import re
from datetime import datetime
from zoneinfo import ZoneInfo

import pytest
from playwright.sync_api import expect

from tests.support.processes.rig import until
from tests.support.web.chromium import choose, group, press, rows, visit
from tests.system.browser.markup import MARKUP, NAME

CONTROL_WITHOUT_NAME = re.compile(
    r"- (button|link|textbox|searchbox|combobox|checkbox|img)(:| \[|$)", re.M
)


def test_runs_come_live_and_are_filtered_and_paged(page, client):
    visit(page, "/?principal=lists")
    expect(page.get_by_text("No run matches")).to_be_visible()
    mine, listed = client.options(principal="lists"), rows(page, "Runs")
    failed = mine.submit("fetch_feed", feed="Ebb")
    failed.outcome()
    list(mine.map("fact_check", [{"claim": str(number)} for number in range(70)]))
    newest = mine.submit("dictate", words=["never"])
    client.call("fact_check", claim="of nobody")
    expect(listed.first).to_contain_text(newest.id)
    accepted = datetime.fromtimestamp(
        client.task(newest.id)["accepted"], ZoneInfo("Asia/Kathmandu")
    )
    expect(listed.first.locator("time")).to_contain_text(f"{accepted:%H:%M:%S}")
    first = listed.locator(".mono").all_inner_texts()
    press(page, "Older")
    expect(listed).to_have_count(22)
    assert len({*first, *listed.locator(".mono").all_inner_texts()}) == 72
    press(page, "Failed")
    expect(listed).to_have_text([re.compile(f"{failed.id}.*no feed is called Ebb")])
    visit(page, page.url)
    expect(listed).to_have_count(1)
    press(page, "All")
    choose(page, "Skill", "dictate")
    expect(listed).to_have_text([re.compile(newest.id)])
    choose(page, "Skill", "Any skill")
    choose(page, "Started", "Last hour")
    page.get_by_label("Search text").fill("called eBB")
    expect(listed).to_have_text([re.compile(failed.id)])
    listed.get_by_role("link").click()
    expect(page.get_by_role("heading", level=1)).to_have_text("fetch_feed")


def test_the_list_holds_still_under_the_keyboard(page, client):
    mine, listed = client.options(principal="still"), rows(page, "Runs")
    run = mine.submit("dictate", words=["never"])
    visit(page, "/?principal=still")
    expect(listed).to_have_count(1)
    page.get_by_role("checkbox", name="Include child").press("Tab")
    page.keyboard.press("Tab")  # past the table itself, which may scroll
    live = page.get_by_role("checkbox", name="Live")
    expect(live).not_to_be_checked()
    mine.call("fact_check", claim="newer")
    client.cancel(run.id)
    expect(listed).to_have_text([re.compile("cancelled")])
    expect(listed.get_by_role("link")).to_be_focused()
    live.click()
    expect(listed).to_have_count(2)


def test_a_run_has_its_timeline_its_spending_and_its_log(page, client):
    run = client.submit("write_story", topic="Dykes")
    visit(page, f"/runs/{run.id}")
    lanes = rows(page, "Tasks over time")
    expect(lanes).to_have_count(7)
    expect(group(page, "Input")).to_contain_text('"topic": "Dykes"')
    retried = lanes.filter(has=page.locator(".failed"))
    expect(retried.get_by_role("img", name=re.compile(r"attempt \d at peer"))).to_have_count(2)
    expect(retried.locator(".waiting").first).to_be_attached()
    expect(rows(page, "Tasks over time", "draft").locator(".critical")).to_be_attached()
    expect(rows(page, "Spent by skill", "draft")).to_contain_text("5,400 tokens · $0.081")
    expect(rows(page, "Lines", "is busy")).to_contain_text("warning")
    expect(page.locator("th .fold").last).to_contain_text("idle")
    page.get_by_role("checkbox", name="Collapse idle time").click()
    expect(page.locator("th .fold")).to_have_count(0)

    press(page, "Zoom in")
    pan = group(page, "Lanes")
    until(lambda: pan.evaluate("it => it.scrollWidth > 1.5 * it.clientWidth"), "wider lanes")
    pan.press("ArrowRight")
    until(lambda: pan.evaluate("it => it.scrollLeft"), "the lanes to move")
    press(retried, "research")
    expect(group(page, "Output")).to_have_text("notes from the interviews")
    expect(rows(page, "Attempts").first).to_contain_text("503 from the transcript service")
    expect(rows(page, "Bids").first).to_contain_text("cost 0, confidence 1, expected time")
    press(page, "Below write_story")
    expect(lanes).to_have_count(1)
    visit(page, page.url)  # of the child, which is shown within its run
    page.get_by_role("checkbox", name="As a table").click()
    expect(rows(page, "Timeline as a table", "draft")).to_contain_text(re.compile(r"peer-\d.*yes"))

    page.get_by_role("link", name="Answer its question").click()
    expect(page.get_by_role("region", name="Publish this story?")).to_contain_text("Dykes: what 4")
    expect(page.locator("dl", has_text="Deadline").locator("time")).to_be_visible()
    press(page, "publish")
    expect(page.get_by_text("No questions are waiting")).to_be_visible()
    page.get_by_role("link", name="Back to the run").click()
    expect(group(page, "Output")).to_contain_text('"verdict": "publish"')
    expect(lanes.last).to_contain_text("publish")


def test_words_come_as_they_are_said_until_the_run_is_cancelled(page, client):
    run = client.submit("dictate", words=["high", "water", "never"])
    visit(page, f"/runs/{run.id}")
    for word, said in (("high", "high"), ("water", "high water")):
        client.board.put(f"cues/{word}", True)
        expect(group(page, "Output")).to_have_text(said)
    press(page, "Cancel…")
    press(page, "Cancel this run")
    expect(group(page, "About the run")).to_contain_text("cancelled")
    assert client.task(run.id)["cancelled_by"]


def test_a_dead_letter_is_run_again_with_other_inputs_and_redriven(page, client):
    run = client.options(principal="again", budget={"calls": 90}).submit("fetch_feed", feed="old")
    run.outcome()
    client.board.put_many({"feeds/old": 1, "feeds/new": 1})
    visit(page, f"/runs/{run.id}")
    press(page, "Run again…")
    field = page.get_by_role("textbox", name="feed")
    expect(field).to_have_value("old")
    field.fill("new")
    press(page, "Run")
    expect(group(page, "Output")).to_have_text("new")
    expect(group(page, "About the run")).to_contain_text(re.compile("again.*90 calls"))
    visit(page, f"/runs/{run.id}")
    press(page, "Redrive")
    expect(group(page, "Output")).to_have_text("old")


def test_what_is_sensitive_never_reaches_the_browser(page, client):
    came = []
    page.on("websocket", lambda it: it.on("framereceived", lambda frame: came.append(str(frame))))
    run = client.submit("sign_in", user="ada", password="correct-horse")
    came.append(page.goto(f"/runs/{run.id}").text())
    for name in ("Input", "Output", "Lines"):
        expect(group(page, name)).to_contain_text("[sensitive")
    press(page, "Run again…")
    press(page, "Run")
    expect(page.get_by_role("alert")).to_have_text("password: this field is required")
    press(page, "Close")
    client.board.put("cues/ada", True)
    expect(group(page, "About the run")).to_contain_text("done")
    assert "ada comes with" in "".join(came)
    assert "correct-horse" not in "".join(came)


def test_a_form_is_made_from_the_schema_and_answered_by_keyboard_alone(page, client):
    run = client.submit("lay_out", story="Dykes")
    visit(page, "/questions")
    expect(page.get_by_label("headline")).to_be_visible()
    for key in ("Tab", "Enter", "Tab", "Tab", "Tab"):  # past the navigation, a link and the `about`
        page.keyboard.press(key)
    page.keyboard.type("Dry")
    other = client.submit("mesh.people", text="Go on?", schema='{"type": "boolean"}')
    expect(page.get_by_role("link", name="Questions 2")).to_be_visible()
    for key in ("Tab", "9", "9", "Enter"):
        page.keyboard.press(key)
    expect(page.get_by_role("alert")).to_contain_text("48")
    for key in ("Backspace", "Enter"):
        page.keyboard.press(key)
    assert run.result(60) == {"headline": "Dry", "page": 9, "edition": "morning"}
    page.get_by_role("button", name="No", exact=True).press("Space")
    assert other.result(60) is False


def test_a_decision_shows_its_dissent_and_a_certificate_that_verifies(page, client, mesh):
    visit(page, "/decisions")
    decision = client.decide("fact_check", {"claim": "every tide is high"})
    row = rows(page, "Decisions", "every tide")
    expect(row).to_contain_text(f"holdscertified{decision.margin} (certified above 1)")
    row.get_by_role("link").click()
    stance = "dissentsdoubtful" if decision.dissent else "no answer"
    expect(rows(page, "By voter", "peer-2")).to_contain_text(stance)
    expect(group(page, "By voter")).to_contain_text(decision.votes[0].agent)
    expect(group(page, "By voter")).not_to_contain_text("Confidence")
    expect(group(page, "Verification")).to_contain_text("valid")
    with page.expect_download() as download:
        press(page, "Download")
    file = download.value.path()
    assert mesh.cli("verify", str(file)).row["ballot"] == decision.ballot
    (mesh.path / "decisions").mkdir(exist_ok=True)
    (mesh.path / "decisions" / "bent.cert").write_bytes(file.read_bytes().replace(b"tide", b"wave"))
    visit(page, "/decisions")
    rows(page, "Decisions", "invalid").get_by_role("link").click()
    expect(page.get_by_role("alert")).to_contain_text("certificate is invalid")


def test_the_blackboard_is_browsed_searched_and_watched(page, client):
    visit(page, "/blackboard")
    entries = rows(page, "Entries")
    client.board.put_many({f"shelf/books/{n:02}": {"title": f"Volume {n}"} for n in range(60)})
    press(page, "shelf/")
    press(page, "shelf/books/")
    expect(page.get_by_role("button", name="Up to shelf/")).to_be_visible()
    press(page, "Next")
    expect(entries).to_have_count(10)
    page.get_by_role("searchbox", name="Search").fill("volume 42")
    page.get_by_role("checkbox", name="Rank by words").click()
    expect(entries.first).to_contain_text(re.compile("shelf/books/42.*score", re.DOTALL))
    page.get_by_label("Filter").fill('{"title"')
    expect(page.get_by_text("A filter is JSON")).to_be_visible()
    page.get_by_label("Filter").fill("")
    page.get_by_role("checkbox", name="Rank by words").click()
    expect(entries).to_have_text([re.compile("shelf/books/42")])
    client.board.put("shelf/books/new", "Volume 42, reprinted")
    expect(entries).to_have_count(2)
    visit(page, "/blackboard?prefix=trails/")
    client.board.deposit("trails/north", 1000, half_life=5)
    until(lambda: entries.locator(".meter i").bounding_box()["width"] < 120, "the mark to fade")


def test_the_blackboard_is_edited_where_its_policies_allow(page, client):
    def save(opener, verb, **typed):
        expect(page.get_by_role("dialog")).to_have_count(0)
        press(page, opener)
        for label, text in typed.items():
            page.get_by_role("textbox", name=label, exact=True).first.fill(text)
        press(page, verb)

    board = client.board
    board.put("mesh/policies/desk/locked", {"roles": ["curator"]})
    board.put("desk/note", "old", ttl=3600, embedding=[1.0, 0.0])
    board.increment("desk/count", 2)
    visit(page, "/blackboard?prefix=desk/")
    save("Edit desk/note", "Save", value="new")
    save("Edit desk/count", "Increment", by="5")
    save("New entry…", "Save", key="desk/list", value="[1, 2]")
    expect(rows(page, "Entries", "desk/list")).to_contain_text("[1, 2]")
    save("Delete desk/list", "Delete this entry")
    save("New entry…", "Save", key="desk/locked/a", value="1")
    expect(page.get_by_role("dialog").get_by_role("alert")).to_contain_text("curator")
    assert {it.key: it.value for it in board.ls("desk/")} == {"desk/count": 7, "desk/note": "new"}
    note = board.entry("desk/note")
    assert (note.embedding, note.expires is None) == ([1.0, 0.0], False)


def test_markup_is_text_on_every_view(page, client):
    def shows(place, text=MARKUP):
        expect(place).to_contain_text(text)
        assert page.evaluate("[window.hit, document.images.length]") == [None, 0]

    run = client.submit(NAME, text=MARKUP)
    client.board.put(f"marked/{MARKUP}", MARKUP)
    ballot = client.decide("repeat", {"text": MARKUP}, compare="exact").ballot
    until(client.questions, "the question")
    visit(page, f"/runs/{run.id}")
    shows(page.get_by_role("heading", level=1), NAME)
    shows(group(page, "Input"), MARKUP[:30])
    shows(group(page, "Lines"))
    shows(group(page, "Tasks over time"))
    press(page, "Run again…")
    expect(page.get_by_role("textbox")).to_have_value(MARKUP)
    visit(page, "/questions")
    shows(page.get_by_role("heading", level=2))
    press(page, MARKUP)
    shows(page.locator("form"))
    press(page, "Answer")
    run.outcome(60)
    for path, place, text in (
        (f"/runs/{run.id}", page.locator("pre.bad:visible"), MARKUP),
        (f"/?skill={NAME}", group(page, "Runs"), MARKUP),
        (f"/runs/{NAME}", page.get_by_role("alert"), NAME),
        ("/mesh", group(page, "List of skills"), NAME),
        ("/decisions", group(page, "Decisions"), MARKUP),
        (f"/decisions/{ballot}", group(page, "By voter"), MARKUP),
        ("/blackboard?prefix=marked/", group(page, "Entries"), f"marked/{MARKUP}"),
    ):
        visit(page, path)
        shows(place, text)
    press(page, f"Delete marked/{MARKUP}")
    shows(page.get_by_role("dialog"))


@pytest.mark.parametrize(
    "view", ["", "runs/", "questions", "schedules", "activity", "mesh", "decisions", "blackboard"]
)
def test_a_view_fits_a_phone_in_the_dark_and_names_its_controls(page, client, view):
    run = client.submit("lay_out", story="long" * 60)
    client.board.put(f"a/{'long' * 40}", "long" * 60)
    client.decide("fact_check", {"claim": "long" * 60})
    if view == "schedules":
        client.schedule("@yearly", "lay_out", {"story": ""}, name="long" * 30)
    page.set_viewport_size({"width": 390, "height": 844})
    page.emulate_media(color_scheme="dark")
    visit(page, f"/{view}{run.id if view == 'runs/' else ''}")
    expect(page.locator("tbody tr, form, .series svg").first).to_be_visible()
    expect(page.locator("body")).to_have_css("background-color", "rgb(14, 17, 23)")
    assert page.evaluate("document.documentElement.scrollWidth") == 390
    heard = page.locator("body").aria_snapshot()
    assert heard.count("[level=1]") == 1
    assert not CONTROL_WITHOUT_NAME.search(heard), heard
