"""The site's configuration and hooks, on a manual of two pages. `make docs` builds the real one."""

import re
import shutil

import pytest
from mkdocs.commands.build import build
from mkdocs.config import load_config
from mkdocs.exceptions import Abort

from tests.support.paths import ROOT


def site_of(root, text, listed="- [Tides](tides.md)"):
    shutil.copytree(ROOT / "docs" / "tools", root / "docs" / "tools")
    (root / "moon.py").write_text("PHASES = 4\n")
    (root / "docs" / "README.md").write_text(f"# Manual\n\n## Start\n\n{listed}\n")
    (root / "docs" / "tides.md").write_text(f"# Tides\n\n## Ebb: `--low`\n\n{text}\n")
    build(load_config(shutil.copy(ROOT / "mkdocs.yml", root)))
    return root / "build" / "site"


def test_the_site_has_search_and_linked_sources_and_loads_nothing_from_other_hosts(tmp_path):
    site = site_of(tmp_path, "Neap [`moon`](../moon.py) [ebb](#ebb---low) `[code](../moon.py)`")
    html = (site / "tides.html").read_text("utf-8")
    assert 'href="source/moon.py.txt"' in html
    assert "[code](../moon.py)" in html
    assert (site / "source" / "moon.py.txt").read_text() == "PHASES = 4\n"
    assert "Neap" in (site / "search" / "search_index.json").read_text("utf-8")
    assert not re.findall(r"<(?:script|link|img)[^>]*//", html)


@pytest.mark.parametrize("target", ["gone.md", "README.md#gone", "#gone", "../gone.py", "gone/"])
def test_a_broken_link_fails_the_build(tmp_path, caplog, target):
    with pytest.raises(Abort):
        site_of(tmp_path, f"[link]({target})")
    assert target in caplog.text


def test_an_index_that_the_index_lists_adds_its_own_pages(tmp_path):
    (tmp_path / "docs" / "sea").mkdir(parents=True)
    (tmp_path / "docs" / "sea" / "README.md").write_text("# Sea\n\n- [Tides](../tides.md)\n")
    site = site_of(tmp_path, "", listed="- [Sea](sea/README.md)")
    assert 'href="tides.html"' in (site / "index.html").read_text("utf-8")


def test_a_page_that_the_index_lacks_fails_the_build(tmp_path, caplog):
    with pytest.raises(Abort):
        site_of(tmp_path, "", listed="")
    assert "tides.md" in caplog.text
