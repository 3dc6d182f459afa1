"""Makes the pictures of the manual; with --all FOLDER each view, in each size and scheme."""

import argparse
import contextlib
import itertools
import tempfile
import time
from pathlib import Path

from playwright.sync_api import Browser

from mesh import Client
from tests.support.paths import ROOT
from tests.support.processes.rig import local_mesh, until
from tests.support.web import busy_crew, incident_swarm, large_swarm
from tests.support.web.chromium import chromium, visit
from tests.support.web.serving import NEWSROOM, served, with_token
from tests.system.browser.chat_desk import Desk, conversation, send

SECTIONS = (
    "map",
    "agents",
    "questions",
    "schedules",
    "activity",
    "mesh",
    "decisions",
    "blackboard",
    "crew",
)
VIEWS = {"runs": "runs", **{name: name for name in SECTIONS}}
SETTLE_MS = 1_200
THINKING_S = 8
TIPS = 24


def crowd(client: Client) -> dict[str, str]:
    """Gives each view something to show; returns the paths of a run and of a decision."""
    desk = client.options(principal="city-desk")
    list(client.map("fact_check", [{"claim": f"claim {number}"} for number in range(60)]))
    client.decide("fact_check", {"claim": "The dyke was raised in 1962"})
    decision = client.decide("fact_check", {"claim": "The harbour floods every spring"})
    client.board.put("stories/harbour", {"state": "drafted", "words": 640})
    client.board.put("feeds/weather", "forecasts and warnings")
    client.board.increment("stories/published", 128)
    client.board.add("desks/open", "city")
    for topic, amount in (("harbour", 9), ("election", 5), ("ferry", 2)):
        client.board.deposit(f"interest/{topic}", amount, half_life=120)
    client.schedule("0 6 * * *", "fetch_feed", {"feed": "weather"}, zone="Europe/Berlin")
    tagged = client.options(budget={"usd": 2}, tags={"desk": "city"})
    story = tagged.submit("write_story", topic="The new harbour")
    until(client.questions, "the question")
    time.sleep(THINKING_S)
    client.answer(client.questions()[0]["id"], "publish")
    story.result()
    desk.submit("fetch_feed", feed="tides").outcome()
    desk.call("fetch_feed", feed="weather")
    desk.submit("write_story", topic="Night ferries")
    client.options(principal="sports").call("draft", topic="The regatta", notes=[])
    desk.submit("lay_out", story="The new harbour")
    client.options(principal="sports").submit("dictate", words=["offside"])
    until(lambda: len(client.questions()) == 2, "two questions")
    return {"run": f"runs/{story.id}?step=3", "decision": f"decisions/{decision.ballot}"}


def shoot(browser: Browser, url: str, file: Path, size: tuple[int, int], scheme: str) -> None:
    viewport = {"width": size[0], "height": size[1]}
    with browser.new_page(viewport=viewport, color_scheme=scheme, locale="en-GB") as page:
        visit(page, with_token(url))
        if url.endswith("/map"):
            page.locator(".map-card, .empty:has-text('No agents')").first.wait_for(timeout=0)
        page.wait_for_timeout(SETTLE_MS)
        page.screenshot(path=file)
    print(file, flush=True)


def shoot_chat(browser: Browser, file: Path) -> None:
    with contextlib.ExitStack() as stack:
        desk = Desk(Path(stack.enter_context(tempfile.TemporaryDirectory())), stack)
        page = stack.enter_context(browser.new_page(viewport={"width": 720, "height": 560}))
        desk.replies = [
            "You can reset your password under Settings. We will then send you a link by email.",
            "I am sorry about that. You can track the parcel under Orders.",
        ]
        desk.open(page, "ada")
        for text in ("I cannot log in", "My delivery is late, too", "Please refund order 7"):
            send(page, text)
            conversation(page)
        page.screenshot(path=file)


def shoot_maps(browser: Browser, images: Path) -> None:
    def report(client: Client) -> None:
        for name, text in enumerate(incident_swarm.INCIDENTS):
            client.submit("report", name=str(name), text=text).result()
        until(lambda: len([*client.board.ls("reports/")]) == 6 and client.questions(), "reports")

    def tip_off(client: Client) -> None:
        for number in range(TIPS):
            client.board.put(f"tips/{number}", 1)
        until(lambda: len([*client.board.ls("editions/")]) == TIPS, "the editions", 300)
        until(lambda: not any(row["pending"] for row in client.reactions()), "the rest")

    for name, swarm, peers, work, size, scheme in (
        ("map", incident_swarm, 4, report, (1280, 560), "light"),
        ("map-large", large_swarm, 32, tip_off, (1440, 860), "dark"),
    ):
        with (
            tempfile.TemporaryDirectory() as scratch,
            local_mesh(Path(scratch), peers, [swarm.__file__]) as mesh,
            served(mesh.path) as (url, _),
            mesh.client() as client,
        ):
            work(client)
            shoot(browser, f"{url}map", images / f"{name}.png", size, scheme)


def shoot_crew(browser: Browser, file: Path) -> None:
    with tempfile.TemporaryDirectory() as scratch, busy_crew.served(Path(scratch)) as url:
        shoot(browser, url, file, (1280, 708), "light")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--all", type=Path, metavar="FOLDER")
    parser.add_argument("--crew", action="store_true", help="retake only the crew's picture")
    given, images = parser.parse_args(), ROOT / "docs" / "images"
    if not (every := given.all):
        with chromium() as browser:
            shoot_crew(browser, images / "crew.png")
    if given.crew:
        return
    with (
        tempfile.TemporaryDirectory() as scratch,
        chromium() as browser,
        local_mesh(Path(scratch), 5, [NEWSROOM]) as mesh,
        served(mesh.path) as (url, _),
        mesh.client() as client,
    ):

        def shoot_all(views: dict[str, str], how: str) -> None:
            for name, width, scheme in itertools.product(views, (1440, 390), ("light", "dark")):
                file = every / f"{how}-{name}-{width}-{scheme}.png"
                shoot(browser, url + views[name], file, (width, 1300), scheme)

        if every:
            shoot_all(VIEWS, "empty")
            shoot_all(VIEWS | crowd(client), "crowded")
        else:
            shoot(browser, url + crowd(client)["run"], images / "run.png", (1440, 940), "light")
            shoot(browser, f"{url}runs", images / "runs.png", (1440, 940), "dark")
            shoot_chat(browser, images / "chat.png")
            shoot_maps(browser, images)
        for task in client.tasks("running"):
            client.cancel(task["task"])


if __name__ == "__main__":
    main()
