"""`make released` goes on where it was stopped, and never counts a test that has not passed."""

import sys

import pytest

from tests.support.resuming import recorder
from tests.support.resuming.progress import CannotRunError, Progress

TESTS = """
import os, pathlib, pytest

@pytest.fixture(autouse=True)
def noted(request):
    with open("ran", "a") as file:
        print(request.node.name, file=file)
    yield
    if request.node.name == "test_dies_in_its_teardown" and not os.path.exists("mended"):
        os._exit(1)

def test_passes(): pass
def test_fails(): assert os.path.exists("mended")
def test_dies_in_its_teardown(): pass
def test_is_not_reached(): pass
"""


def test_a_second_run_has_only_the_failed_and_unfinished_tests(tmp_path):
    for package in ("mesh", "protocols", "simulations", "tests"):
        (tmp_path / package).mkdir()
        (tmp_path / package / "__init__.py").touch()
    (tmp_path / "pytest.ini").touch()
    (tmp_path / "tests/test_it.py").write_text(TESTS)
    (tmp_path / "recorder.py").symlink_to(recorder.__file__)

    def run():
        (tmp_path / "ran").write_text("")
        progress, variables = Progress(tmp_path / "kept"), {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
        command = [sys.executable, "-m", "pytest", "-p", "recorder"]
        progress.run(["tests"], command, cwd=tmp_path, env=variables)
        summary = progress.summary(["tests"])
        return (tmp_path / "ran").read_text().split(), summary["counts"], summary["left"]

    assert run()[1:] == ({"passed": 1, "failed": 1, "unfinished": 2}, ["tests"])
    (tmp_path / "mended").touch()
    again = ["test_fails", "test_dies_in_its_teardown", "test_is_not_reached"]
    assert run() == (again, {"passed": 4}, [])
    assert run() == ([], {"passed": 4}, [])


def test_a_pytest_that_cannot_start_ends_nothing(tmp_path):
    with pytest.raises(CannotRunError, match="status 4"):
        Progress(tmp_path).run(["tests"], [sys.executable, "-c", "raise SystemExit(4)"])
    assert Progress(tmp_path).summary(["tests"])["left"] == ["tests"]
