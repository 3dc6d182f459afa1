"""The electors of a development mesh that grows, and the variables that `mesh up` gives."""

import fcntl
import os
from pathlib import Path

import pytest

from mesh.cli.cluster import enlarging
from mesh.cli.cluster.variables import saved_path, variables_for
from mesh.local.ownership import open_lock
from mesh.local.workers.dev_channel import VARIABLE
from mesh.runtime.process import launcher
from mesh.runtime.process.development_folder import note_session
from mesh.storage.folder import PeerFolder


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
    for count, electors in starts:
        launcher.prepare(folder.path, count, [], electors=electors)
    ids, changes = [entry.id for entry in folder.peers()], []
    monkeypatch.setattr(PeerFolder, "running_pid", lambda self: os.getpid())
    monkeypatch.setattr(enlarging, "ask_peer", lambda *_: {"electors": ids[:voting]})
    monkeypatch.setattr(enlarging, "change_electors", lambda *given: changes.extend(given[3]))
    assert enlarging.appoint_new_peers(folder, print) == bool(added)
    assert not enlarging.appoint_new_peers(folder, print)
    assert changes == [ids[at] for at in added]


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
    assert variables_for(folder, None, may_join=True) == {}
