"""Every verb with wrong arguments, where there is no mesh, and where the mesh is stopped."""

from collections.abc import Iterator
from pathlib import Path

import pytest
import typer

from mesh.cli.app import app
from mesh.runtime.process import launcher
from tests.support.cli.verbs import ASKING, NAMED, SIGNALS, USAGE, Said

NO_PEER = 3
FAILED = 1

ELSEWHERE = {
    "bootstrap prepare", "bootstrap maintain", "bootstrap roll",
    "worker", "dev", "crew run", "crew show", "crew revise", "crew work",
    "up", "init", "join", "verify", "serve", "demo", "sim list", "sim run", "sim sweep",
    "sim invariants", "sim replay", "sim shrink", "sim report", "sim experiment", "sim explore",
    "migrate",
    "restore",
}  # fmt: skip
"""Verbs that make their own mesh, or need none; their own tests give them wrong arguments."""
TAKING_ANY = (
    "call", "submit", "cancel", "redrive", "revoke", "decide", "electors add", "electors remove",
    "electors recover", "offer", "lock",
)  # fmt: skip
"""Verbs that take any number of words, or are wrong without one."""


def verbs(found: typer.Typer, before: str = "") -> Iterator[str]:
    """All verbs of the command line, those of groups with the group's name."""
    for command in found.registered_commands:
        yield f"{before}{command.name}"
    for group in found.registered_groups:
        assert group.typer_instance is not None, "a group has verbs"
        yield from verbs(group.typer_instance, f"{before}{group.typer_instance.info.name} ")


def test_every_verb_is_in_a_table_here() -> None:
    assert sorted({*NAMED, *ELSEWHERE}) == sorted(verbs(app))


@pytest.fixture(scope="module")
def stopped(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A mesh of which no peer runs."""
    path = tmp_path_factory.mktemp("stopped") / ".mesh"
    launcher.prepare(path, 1, [])
    return path


@pytest.mark.parametrize("verb", sorted(verbs(app)))
def test_an_option_that_does_not_exist_is_wrong_usage(verb: str, said: Said) -> None:
    status, text = said(*verb.split(), "--no-such-option")
    assert status == USAGE, text
    assert "--no-such-option" in text


@pytest.mark.parametrize(("verb", "words"), sorted(NAMED.items()))
def test_where_there_is_no_mesh_it_says_how_to_get_one(
    verb: str, words: list[str], said: Said, tmp_path: Path
) -> None:
    status, text = said(*verb.split(), *words, "--dir", str(tmp_path / "nowhere"))
    assert status == NO_PEER, text
    assert "nowhere" in text
    assert "mesh up" in text
    assert not (tmp_path / "nowhere").exists()


@pytest.mark.parametrize(("verb", "words"), sorted(ASKING.items()))
def test_where_no_peer_runs_it_says_so_and_what_to_try(
    verb: str, words: list[str], said: Said, stopped: Path
) -> None:
    status, text = said(*verb.split(), *words, "--dir", str(stopped))
    assert status == NO_PEER, text
    assert "`mesh " in text, "a verb to try"


@pytest.mark.parametrize(("verb", "words"), sorted(ASKING.items()))
def test_an_argument_too_many_or_too_few_is_wrong_usage(
    verb: str, words: list[str], said: Said, stopped: Path
) -> None:
    # Those that take any number of words are given none.
    wrong = [] if verb in TAKING_ANY else [*words, "another", "one-more"]
    status, text = said(*verb.split(), *wrong, "--dir", str(stopped))
    assert status == USAGE, text


@pytest.mark.parametrize(("verb", "words"), sorted(SIGNALS.items()))
def test_a_peer_that_does_not_run_gets_no_signal(
    verb: str, words: list[str], said: Said, stopped: Path
) -> None:
    status, text = said(*verb.split(), *words, "--dir", str(stopped))
    assert status == FAILED
    assert "peer-1 is not running: start it with `mesh up`" in text
