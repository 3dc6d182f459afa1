"""`tests.check` with real processes of pytest, in a small checkout of its own."""

import json
import shutil
import sys

import pytest

from tests import check, durations
from tests.support.paths import ROOT
from tests.support.processes.commands import repository
from tests.support.remembering import inputs

COPIED = ("durations.py", "tiers.py", "support/paths.py", "support/resuming/recorder.py")
OPTIONS = """
from tests import tiers
def pytest_addoption(parser): parser.addoption("--tier", type=int, action="append")
def pytest_collection_modifyitems(items): items[:] = tiers.listed().select(items, [1, 2], 1)
"""
PASSES = "def test_it(): open('../ran', 'a').write(__name__[-1]); open('src/kept').close()"
BURNS = """
import os, time
def test_it():
    reading, writing = os.pipe()
    if not os.fork():
        if not os.fork():
            while time.process_time() < 0.5: pass
        os._exit(0)
    os.close(writing)
    os.read(reading, 1)
"""


@pytest.fixture
def root(tmp_path, monkeypatch):
    root = repository(tmp_path.resolve() / "checkout")
    packages = ("mesh", "protocols", "simulations", "tests", "tests/support")
    for folder in (*packages, "tests/support/resuming", "tests/behaviour", "tests/system"):
        (root / folder).mkdir()
        (root / folder / "__init__.py").touch()
    for name in COPIED:
        shutil.copy(ROOT / "tests" / name, root / "tests" / name)
    for name, text in {
        ".gitignore": "__pycache__",
        "pytest.ini": "",
        "tests/conftest.py": OPTIONS,
        "tests/tiers.toml": "[first]\n[third]",
        "tests/durations.json": "{}",
        "tests/behaviour/test_a.py": PASSES,
    }.items():
        (root / name).write_text(text)
    monkeypatch.setattr(check, "ROOT", root)
    monkeypatch.setattr(durations, "ROOT", root)
    monkeypatch.setattr(durations, "FILE", root / "tests/durations.json")
    monkeypatch.setattr(inputs, "machine_digest", lambda _: "this machine")
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    return root


@pytest.fixture
def run(root, capsys):
    def running(*words):
        (ran := root.parent / "ran").write_text("")
        status = check.main(["--json", *words])
        return json.loads(capsys.readouterr().out) | {"status": status, "ran": ran.read_text()}

    return running


def test_only_what_has_not_passed_runs_again(root, run):
    (root / "tests/system/test_b.py").write_text(f"{PASSES}; open('../repaired')")
    first = run()
    assert (first["status"], first["ran"], first["remembered"]) == (1, "ab", 0)
    assert list(first["failed"]) == ["tests/system/test_b.py::test_it"]
    assert run("--status")["left"] == ["tests/system"]
    (root.parent / "repaired").touch()
    second = run()
    assert (second["status"], second["ran"], second["remembered"]) == (0, "b", 1)
    assert (run()["ran"], run()["passed"]) == ("", 2)
    (root / "src/kept").write_text("changed")
    assert run("--only", "behaviour")["ran"] == "a"


def test_a_failure_with_the_same_inputs_ends_a_pass(root, run):
    (root / "tests/behaviour/test_a.py").write_text(f"{PASSES}; open('../lucky')")
    (root.parent / "lucky").touch()
    assert run()["ok"]
    (root.parent / "lucky").unlink()
    assert not run("--fresh")["ok"]
    assert run("--status")["left"] == ["tests/behaviour"]


def test_a_new_module_runs_though_its_area_has_passed(root, run):
    assert run()["ran"] == "a"
    (root / "tests/behaviour/test_b.py").write_text(PASSES)
    assert run()["ran"] == "ab"


@pytest.mark.parametrize(
    "text",
    [
        "import os\ndef test_it(): os._exit(0)",
        "import os; os._exit(0)",
        "import pytest\ndef test_it(): pytest.exit('enough', returncode=0)",
        "import atexit, os\ndef test_it(): atexit.register(os._exit, 3)",
        "import no_such_module",
    ],
)
def test_an_area_that_does_not_end_well_has_not_passed(root, run, text):
    (root / "tests/behaviour/test_b.py").write_text(text)
    assert run()["status"] == 1
    assert run("--status")["left"] == ["tests/behaviour"]


@pytest.mark.parametrize(
    ("words", "said"),
    [
        (["--only", "behavior"], "The parts are protocols, behaviour, units, peers"),
        (["--frseh"], "unrecognized arguments: --frseh"),
        (["-k", "nothing"], "no test of these areas is selected"),
    ],
)
def test_a_mistyped_argument_is_refused(run, words, said):
    result = run(*words)
    assert result["status"] == 2
    assert said in result["error"]


def test_the_tests_run_although_their_passes_cannot_be_kept(root, run):
    (root.parent / "cache").touch()
    assert run()["ok"]


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux lets a process adopt orphans")
def test_a_modules_time_includes_the_processes_that_have_left_it(root, run):
    (root / "tests/behaviour/test_b.py").write_text(BURNS)
    (root / "tests/tiers.toml").write_text('[first]\n"tests/behaviour/test_b.py" = []\n[third]')
    assert run("--record-durations")["ok"]
    times = durations.recorded()
    assert times["tests/behaviour/test_a.py"][0] == 0
    assert times["tests/behaviour/test_b.py"][0] >= 0.4
