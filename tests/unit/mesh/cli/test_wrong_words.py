"""What a verb says of words that it knows, with values that make no sense."""

import shlex
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from mesh.cli.terminal.local_peers import ask_peer
from mesh.cli.terminal.output import NO_PEER
from mesh.client import Client
from mesh.local.errors import NoPeer, nobody_answers
from mesh.runtime.process import converging, launcher
from mesh.storage.folder import MeshFolder
from tests.support.cli.verbs import USAGE, Said


@pytest.fixture(scope="module")
def stopped(tmp_path_factory: pytest.TempPathFactory) -> Path:
    path = tmp_path_factory.mktemp("stopped") / ".mesh"
    launcher.prepare(path, 3, [])
    return path


@pytest.mark.parametrize(
    ("words", "text"),
    [
        (["logs", "--kind", "task"], "no event or group of events 'task'"),
        (["logs", "--kind", "tasks.setled"], "the events in the group tasks are: tasks.accepted"),
        (["logs", "--peer", "peer-9"], "there are peer-1, peer-2, peer-3"),
        (["logs", "--level", "loud"], "choose from debug, info"),
        (["logs", "--since", "soon"], "write 90s, 15m"),
        (["spans", "--endpoint", "collector:4318"], "write http://HOST:4318"),
        (["tasks", "--state", "over"], "choose from accepted, running"),
        (["top", "--interval", "0"], "not in the range"),
        (["invite", "--valid", "soon"], "write 90s, 15m"),
        (["invite", "--role", "ünï"], "'ünï' is not a valid role"),
        (["call", "echo", "--wait", "nan"], "'nan' is not a duration"),
        (["call", "echo", "--timeout", "inf"], "'inf' is not a duration"),
        (["submit", "echo", "--deadline", "1e300"], "1e+300 is not a number up to"),
        (["map", "echo", "-", "--deadline", "nan"], "'nan' is not a duration"),
        (["decide", "echo", "--close", "nan"], "'nan' is not a duration"),
        (["board", "put", "k", "v", "--ttl", "inf"], "'inf' is not a duration"),
        (["board", "deposit", "k", "nan"], "nan is not a number up to"),
        (["board", "deposit", "k", "-5"], "-5.0 is not in the range"),
        (["board", "strong", "lease", "n", "--ttl", "nan"], "'nan' is not a duration"),
        (["decide", "echo", "--close", "0"], "0 is not in the range of 0.001 to"),
        (["board", "strong", "lease", "n", "--ttl", "2d"], "2d is not in the range of 0.001 to 86"),
        (["call", "echo", "text:=" + "[" * 5_000], "nested too deep"),
        (["board", "put", "k", "[" * 5_000, "--parse"], "nested too deep"),
        (["renew", "--role", "a b"], "'a b' is not a valid role"),
        (["call", "echo", "--exclusive", ""], "--exclusive: exclusive='': pass a key of 1 to 200"),
        (["submit", "echo", "--exclusive", "k" * 201], "a key of 1 to 200 bytes"),
    ],
)
def test_a_value_that_makes_no_sense_is_told_with_what_would(
    words: list[str], text: str, said: Said, stopped: Path
) -> None:
    status, told = said(*words, "--dir", str(stopped))
    assert status == USAGE, told
    assert text in " ".join(told.split())


@pytest.mark.parametrize("kind", ["tasks", "tasks.settled", "peer.log", "worker", "agent.log"])
def test_logs_are_chosen_by_every_kind_that_there_is(kind: str, stopped: Path, said: Said) -> None:
    status, told = said("logs", "--kind", kind, "--dir", str(stopped))
    assert (status, told) == (0, "")


def test_peers_that_do_not_answer_are_told_by_name_and_together(said: Said, stopped: Path) -> None:
    _, told = said("call", "echo", "--dir", str(stopped))
    assert told.startswith("mesh: no peer answers (peer-1, peer-2, peer-3: not running)\n")
    both = nobody_answers([("a", "not running"), ("b", "no answer"), ("c", "not running")])
    assert both.startswith("no peer answers (a, c: not running; b: no answer)\n`mesh peers`")


def test_a_peer_that_hangs_is_told_with_what_helps(capsys: pytest.CaptureFixture[str]) -> None:
    entry = SimpleNamespace(name="peer-1", socket="/nowhere.sock")
    with pytest.raises(SystemExit):
        ask_peer(entry, "electorate", None)
    told = capsys.readouterr().err
    assert "`mesh resume peer-1` if it is paused, `mesh kill peer-1` if it hangs" in told


def test_a_folder_of_which_all_peers_were_revoked_is_not_waited_for(
    said: Said, tmp_path: Path
) -> None:
    path = tmp_path / "outcast"
    folder = launcher.prepare(path, 1, [])
    folder.peer_folder("peer-1").revoked.write_text("this peer was revoked (stolen)")
    status, told = said("up", "--detach", "--dir", str(path))
    assert status == 1
    assert told.endswith("mesh: there is no peer to start: this peer was revoked (stolen)\n")
    status, told = said("peers", "--dir", str(path))
    assert status == 3
    assert "no peer answers: they were revoked" in told


def test_an_empty_name_is_not_taken_for_none(said: Said, tmp_path: Path) -> None:
    status, told = said("init", "--dir", str(tmp_path / "new"), "--name", "")
    assert status == USAGE
    assert "'' is not a valid peer name" in told
    assert not (tmp_path / "new").exists()


def test_commands_to_copy_name_a_folder_as_a_shell_needs_it(said: Said, tmp_path: Path) -> None:
    place = tmp_path / "bé rt's"
    status, told = said("init", "--dir", str(place), "--name", "bert")
    assert status == 0
    assert f"next:  mesh serve --dir {shlex.quote(str(place))}\n" in told
    status, told = said("invite", "--dir", str(place))
    assert f"`mesh serve --dir {shlex.quote(str(place))}`" in told


@pytest.mark.parametrize("words", [["call", "echo"], ["submit", "echo"], ["tasks"], ["recover"]])
def test_a_revoked_peers_folder_names_the_revocation(
    words: list[str], said: Said, tmp_path: Path
) -> None:
    folder = launcher.prepare(tmp_path / "e", 1, [])
    folder.peer_folder("peer-1").revoked.write_text("this peer was revoked")
    status, told = said(*words, "--dir", str(folder.path))
    assert status == NO_PEER
    assert "no peer answers (peer-1: revoked)" in told
    assert "mesh up" not in told
    with pytest.raises(NoPeer, match="revoked"):
        Client(dir=folder.path)


@pytest.mark.parametrize(
    ("count", "status", "text"),
    [(1, 0, "no peer is up: this peer was revoked"), (2, 0, "1 peer is up")],
)
def test_a_peer_that_learns_of_its_revocation_as_it_starts_is_not_up(
    count: int, status: int, text: str, said: Said, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def wait_converged(folder: MeshFolder, *_: object, expected: list[str]) -> object:
        folder.peer_folder("peer-1").revoked.write_text("this peer was revoked")
        monkeypatch.setattr(launcher, "running", lambda _: dict.fromkeys(expected, 1))
        rest = {"id": "id", "address": "", "pid": 1, "electorate": None}
        return converging.Convergence(True, {name: {"name": name, **rest} for name in expected}, "")

    monkeypatch.setattr(launcher, "Prefork", Mock())
    monkeypatch.setattr(converging, "wait_converged", wait_converged)
    ended, told = said("up", "-n", str(count), "--detach", "--dir", str(tmp_path / "e"))
    assert ended == status, told
    assert text in told
    assert "  peer-1 " not in told
