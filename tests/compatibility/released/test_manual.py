"""The commands of each release's own manual work with the version at hand."""

import pytest

from tests.support import pages
from tests.support.paths import ROOT
from tests.support.releases.release import RELEASES

FOLDERS = ("docs/tutorial", "docs/how-to", "docs/start", "docs/build", "docs/operate")
PAGES = [
    pytest.param(release, name, id=f"{release.commit}-{name}")
    for release in RELEASES
    for name in release.pages("README.md", *FOLDERS)
]


@pytest.mark.slow
@pytest.mark.processes
@pytest.mark.parametrize(("release", "name"), PAGES)
def test_the_commands_of_a_released_page_work(release, name, monkeypatch):
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    monkeypatch.setattr(pages, "ROOT", release.source)
    pages.run(release.source / name)
