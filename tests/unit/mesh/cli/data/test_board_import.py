"""An import that has stopped goes on where it was."""

from types import SimpleNamespace

import pytest

from mesh.cli.data import board_files
from mesh.cli.data.board_import import BoardImport
from mesh.cli.inputs.input_files import BadInput
from mesh.local.errors import Refused
from mesh.testing import LocalMesh


class Board:
    """Raises the given errors in turn, where None lets a write pass."""

    def __init__(self, *errors):
        self.errors, self.keys = iter(errors), ""

    def write(self, edits, durable):
        if error := next(self.errors, None):
            raise error
        assert durable
        self.keys += "".join(each["key"] for each in edits.edits if each["action"] == "put")


@pytest.fixture
def run(tmp_path, monkeypatch):
    """Imports one entry for each letter. An import of abcde has stopped after ab."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.setattr(board_files, "BATCH_ENTRIES", 2)

    def run(keys, *errors, mesh="one", resume=True):
        board, path = Board(*errors), tmp_path / "entries.csv"
        path.write_text("key,value,ttl\n" + "".join(f"{key},1,1h\n" for key in keys))
        BoardImport(lambda: SimpleNamespace(board=board, mesh_id=mesh), path).run(resume=resume)
        return board.keys

    with pytest.raises(Refused):
        run("abcde", None, Refused("OverQuota", "it is full"))
    return run


def test_the_rest_may_have_been_corrected_and_a_finished_import_is_forgotten(run):
    assert (run("abxde"), run("abxde")) == ("xde", "abxde")


@pytest.mark.parametrize("keys", ["axcde", "a", ""])
def test_other_entries_than_those_that_were_written_are_not_skipped(run, keys):
    with pytest.raises(BadInput, match="first 2 entries"):
        run(keys)
    assert run(keys, resume=False) == keys


def test_another_mesh_gets_everything(run):
    assert run("abcde", mesh="two") == "abcde"


def test_an_import_waits_for_a_rate_limit_but_not_for_ever(run, monkeypatch):
    monkeypatch.setattr("time.sleep", lambda _: None)
    limited = Refused("RateLimited", "wait", retry_after=100)
    with pytest.raises(Refused):
        run("abcde", limited, None, limited, limited)
    assert run("abcde") == "e"


def test_an_import_works_without_a_place_for_checkpoints(run, tmp_path, monkeypatch, capsys):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "entries.csv"))
    assert run("abcde") == "abcde"
    assert capsys.readouterr().err.count("cannot be written") == 1


def test_a_row_without_an_embedding_removes_one_only_if_that_is_allowed(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    (path := tmp_path / "faq.csv").write_text("key,value\nfaq/1,refunds\n")
    with LocalMesh(peers=1, agents=[]) as mesh:
        board = mesh.client.board
        board.put("faq/1", "returns", embedding=[1, 0])
        importing = BoardImport(lambda: mesh.client, path)
        with pytest.raises(Refused, match="--drop-embedding"):
            importing.run(resume=False)
        assert (board.get("faq/1"), board.entry("faq/1").embedding) == ("returns", [1, 0])
        importing.run(resume=False, may_drop=True)
        assert (board.get("faq/1"), board.entry("faq/1").embedding) == ("refunds", None)
        importing.run(resume=False)
