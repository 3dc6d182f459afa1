"""The commands of the last release's own manual work with today's code."""

import pytest

from tests.support import pages
from tests.support.paths import ROOT
from tests.support.releases.release import LATEST

UPGRADE_STEPS = {}
"""The edits that the changelog asks of those pages' programs."""
PAGES = LATEST.pages("README.md", "docs/start", "docs/build", "docs/operate", "docs/contribute")
"""No other page has a command to run. `make released` runs the programs of `docs/examples`."""


@pytest.mark.slow
@pytest.mark.processes
@pytest.mark.usefixtures("readers_model")
@pytest.mark.parametrize("name", PAGES)
def test_the_commands_of_a_released_page_work(name, monkeypatch):
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    monkeypatch.setattr(pages, "ROOT", LATEST.source)
    script = pages.script

    def upgraded(*arguments, **named):
        text = script(*arguments, **named)
        for before, after in UPGRADE_STEPS.items():
            text = text.replace(before, after)
        return text

    monkeypatch.setattr(pages, "script", upgraded)
    pages.run(LATEST.source / name)
