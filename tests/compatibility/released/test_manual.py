"""The commands of each release's own manual work with the version at hand."""

import re

import pytest

from tests.support import pages
from tests.support.paths import ROOT
from tests.support.releases.release import RELEASES

FOLDERS = ("docs/tutorial", "docs/how-to", "docs/start", "docs/build", "docs/operate")
RUNNABLE = re.compile(r"<!--.*?-->|^```.*?^```", re.DOTALL | re.MULTILINE)


def distinct_pages():
    """Yield each release's pages, except those whose blocks a later release has too.

    Blocks that use files of their release's manual are always distinct.
    """
    seen = set()
    for release in reversed(RELEASES):
        for name, text in release.pages("README.md", *FOLDERS).items():
            blocks = "\n".join(RUNNABLE.findall(text))
            if blocks not in seen or "docs" in blocks:
                seen.add(blocks)
                yield pytest.param(release, name, id=f"{release.commit}-{name}")


@pytest.mark.slow
@pytest.mark.processes
@pytest.mark.usefixtures("readers_model")
@pytest.mark.parametrize(("release", "name"), list(distinct_pages()))
def test_the_commands_of_a_released_page_work(release, name, monkeypatch):
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    monkeypatch.setattr(pages, "ROOT", release.source)
    pages.run(release.source / name)
