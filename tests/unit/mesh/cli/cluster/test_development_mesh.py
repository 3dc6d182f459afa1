"""The electors of a development mesh that grows, and the variables that `mesh up` gives."""

import fcntl
import os
from pathlib import Path

import pytest

from mesh.cli.cluster import electors, enlarging
from mesh.cli.cluster.variables import saved_path, variables_for
from mesh.cli.dev.command import dev
from mesh.local.ipc.discovery import SeedEntry
from mesh.local.ownership import open_lock
from mesh.local.workers.dev_channel import VARIABLE
from mesh.runtime.process import launcher
from mesh.runtime.process.development_folder import note_session
from mesh.storage.folder import PeerFolder
from protocols.errors import ConfigurationError


@pytest.fixture
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return launcher.prepare(tmp_path / ".mesh", 2, [])


@pytest.mark.parametrize(
    ("is_developed", "voting", "starts", "added"),
    [
        (False, 2, [(4, None)], []),
        (True, 2, [(2, None)], []),
        (True, 2, [(4, None)], [2, 3]),
        (True, 2, [(5, 3)], [2]),
        (True, 2, [(9, None)], [2, 3, 4, 5, 6]),
        (True, 2, [(9, 8)], [2, 3, 4, 5, 6, 7]),
        (True, 8, [(9, None)], []),
        (True, 2, [(3, None), (4, None), (None, None)], [2, 3]),  # The first two starts failed.
        (True, 2, [(4, 3), (None, None)], [2]),
        (True, 1, [(4, None)], []),  # Somebody has chosen the electors.
        (True, 1, [(4, 3)], [1, 2]),
    ],
)
def test_new_peers_become_electors_as_in_a_new_mesh(
    folder, monkeypatch, is_developed, voting, starts, added
):
    if is_developed:
        folder.dev_lock.touch()
    for count, most in starts:
        launcher.prepare(folder.path, count, [], electors=most)
    ids, changes = [entry.id for entry in folder.peers()], []
    monkeypatch.setattr(PeerFolder, "running_pid", lambda self: os.getpid())
    monkeypatch.setattr(enlarging, "ask_peer", lambda *_: {"electors": ids[:voting]})
    monkeypatch.setattr(enlarging, "change_electors", lambda *given: changes.extend(given[3]))
    assert enlarging.appoint_new_peers(folder, print) == bool(added)
    assert not enlarging.appoint_new_peers(folder, print)
    assert changes == [ids[at] for at in added]


@pytest.fixture
def grown(folder, monkeypatch):
    """A development mesh that has grown from two peers to four. Return its electors."""
    folder.dev_lock.touch()
    launcher.prepare(folder.path, 4, [])
    voting = [entry.id for entry in folder.peers()[:2]]
    monkeypatch.setattr(PeerFolder, "running_pid", lambda self: os.getpid())
    monkeypatch.setattr(enlarging, "ask_peer", lambda *_: {"electors": list(voting)})
    monkeypatch.setattr(enlarging, "change_electors", lambda *given: voting.extend(given[3]))
    return voting


def test_a_new_peer_that_was_down_votes_from_the_next_start(folder, grown, monkeypatch):
    said = []
    with monkeypatch.context() as down:
        down.setattr(enlarging, "running_peers", lambda _: folder.peers()[:3])
        assert enlarging.appoint_new_peers(folder, said.append)
    assert "not voting yet: peer-4" in said[-1]
    assert enlarging.appoint_new_peers(folder, print)
    assert grown == [entry.id for entry in folder.peers()]
    assert not folder.enlarging.exists()


def test_a_choice_is_kept_although_the_peer_that_shows_it_is_down(folder, grown, monkeypatch):
    del grown[1]
    up = [entry for entry in folder.peers() if entry.name != "peer-2"]
    monkeypatch.setattr(enlarging, "running_peers", lambda _: up)
    assert not enlarging.appoint_new_peers(folder, print)


def test_nobody_is_appointed_once_another_host_has_joined(folder, grown):
    folder.keep_seeds([SeedEntry(id="other", door="tcp://127.0.0.1:1", curve="00" * 32)])
    assert not enlarging.appoint_new_peers(folder, print)


def test_nobody_is_appointed_after_a_change_by_hand(folder, grown, monkeypatch):
    monkeypatch.setattr(electors, "some_peer", lambda _: (None, None))
    monkeypatch.setattr(electors, "change_electors", lambda *_: {})
    electors.add(["peer-3"], at=folder.path, as_json=True)
    assert not enlarging.appoint_new_peers(folder, print)


def test_an_elector_cannot_replace_another_which_would_leave_fewer(folder, grown, monkeypatch):
    monkeypatch.setattr(electors, "ask_peer", lambda *_: {"electors": grown})
    monkeypatch.setattr(electors, "id_of", lambda entry, text, is_fit: text)
    with pytest.raises(ConfigurationError, match="is an elector already"):
        electors.change_electors(folder, None, None, grown[:1], grown[1:])


@pytest.mark.parametrize("mistake", [{"count": 1}, {"port": 7, "ui_port": 7}])
def test_a_refused_mesh_dev_makes_no_development_mesh(folder, mistake):
    Path("app.py").touch()
    with pytest.raises((SystemExit, ConfigurationError)):
        dev(["app.py"], at=folder.path, **mistake)
    assert not folder.dev_lock.exists()


def test_variables_are_read_only_from_a_file_that_was_named(folder, capsys):
    Path(".env").write_text("DEV_KEY=hush")
    assert variables_for(folder, None, may_join=True) == {}
    assert capsys.readouterr().err == ""
    folder.dev_lock.touch()
    assert variables_for(folder, None, may_join=True) == {}
    assert "--env-file .env" in capsys.readouterr().err

    folder.update_peers(env_file=saved_path(Path(".env")))
    assert variables_for(folder, None, may_join=True) == {"DEV_KEY": "hush"}
    Path(".env").unlink()
    with pytest.raises(SystemExit):
        variables_for(folder, None, may_join=True)
    assert variables_for(folder, Path(""), may_join=True) == {}


def test_peers_join_mesh_dev_only_while_it_runs(folder):
    with open_lock(folder.dev_lock) as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        note_session(lock, 1, "setup")
        assert variables_for(folder, None, may_join=True) == {VARIABLE: "setup"}
        assert variables_for(folder, None, may_join=False) == {}
        with pytest.raises(SystemExit):
            variables_for(folder, Path(".env"), may_join=True)
    assert variables_for(folder, None, may_join=True) == {}
