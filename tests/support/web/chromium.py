"""The machine's own Chromium, headless, driven by Playwright."""

import contextlib
import os
import shutil
from collections.abc import Iterator

from playwright.sync_api import Browser, Locator, Page, sync_playwright

NAMES = ("chromium", "chromium-browser", "google-chrome")
QUIET = (
    "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking",
    "--disable-component-update", "--disable-sync",
)  # fmt: skip
MISSING = (
    "this needs Chromium: install it (`apt-get install chromium`), or name it in MESH_CHROMIUM; "
    "PYTEST_ARGS='-m \"not browser\"' leaves these tests out"
)


@contextlib.contextmanager
def chromium() -> Iterator[Browser]:
    path = os.environ.get("MESH_CHROMIUM") or next(filter(None, map(shutil.which, NAMES)), None)
    if path is None:
        raise RuntimeError(MISSING)
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(
            executable_path=path, args=QUIET, chromium_sandbox=os.geteuid() != 0
        )


def visit(page: Page, url: str) -> None:
    """Opens a view, and waits until it is live."""
    page.goto(url)
    page.wait_for_function("window.did_handshake")
    page.locator(".health").wait_for()


def press(within: Page | Locator, name: str) -> None:
    within.get_by_role("button", name=name, exact=True).click()


def group(page: Page, name: str) -> Locator:
    """A table, or a value, by what screen readers call it."""
    return page.get_by_role("group", name=name, exact=True)


def rows(page: Page, table: str, text: str = "") -> Locator:
    return group(page, table).locator("tbody tr", has_text=text)


def choose(page: Page, label: str, option: str) -> None:
    page.locator(".q-select", has_text=label).click()
    page.get_by_role("option", name=option, exact=True).click()
    page.get_by_role("listbox").wait_for(state="detached")
