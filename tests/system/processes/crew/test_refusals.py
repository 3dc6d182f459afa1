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
        (lambda shop: shop.hook("pre-commit", "no-such-linter"), (), "hooks = false"),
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
def test_an_editable_install_does_not_hide_a_change_from_the_tests(shop):
    venv = shop.home / "venv"
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", venv], check=True)
    shop.commit("Code", {"src/till.py": ""})
    [site] = venv.glob("lib/*/site-packages")
    (site / "till.pth").write_text(str(shop.top / "src"))
    test = f"{venv}/bin/python -c 'import till'"
    shop.configure({"ann": "echo 'no Python' > src/till.py"}, test=test, rounds=1)
    shop.backlog("A")

    said = shop.start("run", "backlog.md").ends(1).stdout

    assert f"Python imports from {shop.top / 'src'}" in said
    assert shop.landed() == []


@pytest.mark.slow
def test_in_a_subfolder_the_tests_and_the_backlog_are_that_folders(shop):
    shop.commit("Parts", {"api/backlog.md": "## A", "web/backlog.md": "## A"})
    top, shop.top = shop.top, shop.top / "api"
    words = ("--agent", "touch broken", "--test", "test ! -e broken -a -e backlog.md")

    assert shop.run(*words).ends(1).items["a"]["stage"] == "needs-person"

    assert "b/api/broken" in shop.show("a")["diff"]
    shop.top = top / "web"
    run = shop.run("--agent", "touch fine", *words[2:]).ends()
    assert (run.events[0]["branch"], run.items["a"]["stage"]) == ("crew/web-backlog", "landed")
    assert "b/api/broken" in shop.show("backlog/a")["diff"]


@pytest.mark.slow
def test_a_crew_keeps_its_first_mesh(shop):
    shop.configure({"ann": WRITES})
    shop.backlog("A")
    first = shop.run().ends().events[0]["dir"]

    assert f"in the mesh {first}" in shop.run("--dir", str(shop.home / "other")).ends(2).stderr
