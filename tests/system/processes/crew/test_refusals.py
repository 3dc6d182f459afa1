"""What `mesh crew run` refuses or warns of before any agent is paid."""

import shutil
import subprocess
import sys

import pytest

from tests.support.crews.project import WRITES


@pytest.mark.sweep(2)
@pytest.mark.parametrize(
    ("spoil", "words", "cause"),
    [
        (
            lambda shop: shutil.rmtree(shop.top / ".git"),
            (),
            "not in a checkout of a git repository",
        ),
        (lambda shop: shop.backlog("A", "a"), (), "both have the id a"),
        (lambda shop: None, ("--agent", "./missing"), "there is no program"),
        (lambda shop: None, ("--agent", "codx"), "did you mean codex?"),
        (lambda shop: None, ("--test", "echo no module; exit 3"), "no module"),
        (lambda shop: None, ("--test", ""), "needs the command of your tests"),
        (lambda shop: shop.git("branch", "crew"), (), "cannot create the branch crew/backlog"),
        (lambda shop: shop.git("config", "user.name", ""), (), "with your identity"),
        (lambda shop: shop.configure({"ann": WRITES}, copy=".env"), (), "to copy"),
        (
            lambda shop: shop.configure({"ann": WRITES}, reviewers="ann", vote=True),
            (),
            "4 electors",
        ),
    ],
)
def test_a_mistake_is_named_and_costs_nothing(shop, spoil, words, cause):
    shop.configure({"ann": WRITES})
    shop.backlog("A")
    shop.env["GIT_CEILING_DIRECTORIES"] = str(shop.home)
    spoil(shop)

    assert cause in shop.run(*words).ends(2).stderr
    assert shop.attempts == []


@pytest.mark.slow
def test_an_editable_install_of_the_checkout_gives_a_warning(shop):
    venv = shop.home / "venv"
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", venv], check=True)
    shop.commit("Code", {"src/till.py": ""})
    [site] = venv.glob("lib/*/site-packages")
    (site / "till.pth").write_text(str(shop.top / "src"))
    shop.configure({"ann": WRITES}, test=f"{venv}/bin/python -c 'import till'")
    shop.backlog("A")

    assert f"Python imports from {shop.top / 'src'}" in shop.run().ends().stderr


@pytest.mark.slow
def test_a_crew_keeps_its_first_mesh(shop):
    shop.configure({"ann": WRITES})
    shop.backlog("A")
    first = shop.run().ends().events[0]["dir"]

    assert f"in the mesh {first}" in shop.run("--dir", str(shop.home / "other")).ends(2).stderr
