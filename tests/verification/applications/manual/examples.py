"""Explores the code of a page as it stands there, so a failure has the page's line numbers."""

import os
import re
import sys
import tempfile
from pathlib import Path
from types import ModuleType

from mesh import Agent, Bid, Context
from mesh.testing import explore
from tests.support.pages import blocks
from tests.support.paths import ROOT

DOCS = ROOT / "docs"
NOWHERE = "http://127.0.0.1:0/v1"
RUNS = 3
"""`make explore` sets many more."""


def block_of(page, marker):
    """Return the only block of Python with this text. The page's path is relative to docs/."""
    found = [b for b in blocks(DOCS / page) if b.language == "python" and marker in b.text]
    assert len(found) == 1, f"{len(found)} blocks of {page} have {marker!r}"
    return found[0]


def place_of(page, marker):
    return (DOCS / page).resolve(), block_of(page, marker).line


def places_of_agents():
    """Return the page and line of each block that defines an agent or adds to one."""
    generated = DOCS / "reference" / "python"
    pages = [ROOT / "README.md", *(p for p in DOCS.rglob("*.md") if p.parent != generated)]
    defines = re.compile(r"\bAgent\(|^@\w+\.(skill|workflow|on|quote|subscribe|handler)\b", re.M)
    return {
        (page, block.line)
        for page in pages
        for block in blocks(page)
        if block.language == "python" and defines.search(block.text)
    }


def load(page, markers, monkeypatch, assumed=dict, url=NOWHERE):
    """Run blocks as modules, and return the last.

    A block with no file continues the one before. `assumed` returns the names that it lacks.
    `url` takes the place of every address.
    """
    module = None
    for block in (block_of(page, marker) for marker in markers):
        if block.file or module is None:
            module = ModuleType(Path(block.file or "example").stem)
            module.__file__ = os.path.abspath(f"{module.__name__}.py")
            monkeypatch.setitem(sys.modules, module.__name__, module)
        if not block.file:
            vars(module).update(assumed(), Agent=Agent, Bid=Bid, Context=Context)
        text = "\n" * block.line + re.sub(r'https://[^"]+', url, block.text)
        exec(compile(text, str(DOCS / page), "exec"), vars(module))
    return module


def explored(test, module, seed, **options):
    """Explore ``test(mesh, module)`` with the module's agents, each run in an empty folder."""
    agents = {each: None for each in vars(module).values() if isinstance(each, Agent)}
    home = Path.cwd()

    def run(mesh):
        os.chdir(tempfile.mkdtemp(dir=home))
        test(mesh, module)

    run.__name__ = test.__name__
    try:
        explore(**{"agents": list(agents), "runs": RUNS, "seed": seed} | options)(run)()
    finally:
        os.chdir(home)


def answer(mesh, value):
    """Wait for the only open question, answer it, and return it."""
    mesh.run_until(mesh.questions)
    [question] = mesh.questions()
    mesh.answer(question["id"], value)
    return question


def entries(mesh, prefix):
    return {each.key.removeprefix(prefix): each.value for each in mesh.client.board.ls(prefix)}
