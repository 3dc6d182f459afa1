"""A signal makes a stopping peer abandon its work, so `mesh down` must not send one too soon."""

import pytest

from mesh.runtime.process import launcher
from mesh.storage.folder import PeerFolder


@pytest.mark.parametrize("last", [True, None], ids=["it becomes idle", "it exits"])
def test_a_peer_that_misses_an_answer_still_finishes_its_work(tmp_path, monkeypatch, last):
    folder = launcher.prepare(tmp_path / "mesh", 1, [])
    answers = [False, None, False, last]

    def signal_all(_, names, number):
        assert not (names and answers and number.name == "SIGTERM")

    monkeypatch.setattr(launcher, "_is_idle", lambda *_: answers.pop(0))
    monkeypatch.setattr(launcher, "_signal_all", signal_all)
    monkeypatch.setattr(PeerFolder, "running_pid", lambda _: 1 if answers else None)
    assert launcher.stop(folder, ["peer-1"]) == []
