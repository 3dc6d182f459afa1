"""Searches by vector."""

import math
import sys

import psutil
import pytest

from mesh.local.requests.embedding import packed
from mesh.runtime.local_server.search import index
from mesh.runtime.local_server.search.vectors import unit_vectors
from protocols.blackboard.commands import Edit
from protocols.errors import Refused
from tests.unit.mesh.runtime.local_server.search.searched_board import put


def test_the_nearest_by_angle_come_first_whatever_their_length(board):
    board.write(put("a/far", 1, [-1, 0]), put("a/near", 2, [3e38, 1]), put("a/side", 3, [0, 1e-40]))
    found = board.search(vector=[2, 0])
    assert [(each["value"], each["score"]) for each in found] == [(2, 1), (3, 0), (1, -1)]


def test_vectors_of_other_lengths_are_not_compared(board):
    board.write(put("a/two", 0, [1, 0]), put("a/three", 0, [1, 0, 0]))
    assert board.keys(vector=[1, 1]) == ["a/two"]
    board.write(put("a/two", 0, [1, 0, 0]))
    assert board.keys(vector=[1, 1, 1]) == ["a/three", "a/two"]


def test_a_vector_of_a_length_that_nothing_has_is_refused_and_told_which_there_are(board):
    assert board.keys(vector=[1, 1]) == []
    board.write(put("a/two", 0, [1, 0]), put("b/three", 0, [1, 0, 0]))
    with pytest.raises(Refused, match="vector has 1 numbers, but the embeddings here have 2 or 3"):
        board.keys(vector=[1])
    with pytest.raises(Refused, match="vector has 2 numbers, but the embeddings under b/ have 3"):
        board.keys(vector=[1, 1], prefix="b/")
    assert board.keys(vector=[1, 1], prefix="c/") == []
    assert board.keys(vector=[1, 1], where={"team": "a"}) == []
    assert board.keys(vector=[1], within=["c/"]) == [], "it tells nothing of forbidden keys"


@pytest.mark.parametrize("vector", [b"", b"abc", [0, 0], [math.nan, 1], [math.inf], [1] * 4097])
def test_what_is_no_vector_is_neither_kept_nor_searched(board, vector):
    assert list(unit_vectors([packed(vector), packed([1, 1])])) == [packed([1, 1])]
    with pytest.raises(Refused, match="BadVector"):
        board.keys(vector=vector)


def test_without_numpy_words_are_found_and_vectors_once_it_is_installed(board, monkeypatch):
    board.write(put("a/1", "tide", [1]))
    with monkeypatch.context() as patch:
        patch.setitem(sys.modules, "numpy", None)
        assert board.keys(text="tide") == ["a/1"]
        with pytest.raises(Refused, match=r"pip install 'stigmesh\[vectors\]'"):
            board.keys(vector=[1])
    board.kill()
    board.start()
    assert board.keys(vector=[1]) == ["a/1"]


def test_few_files_stay_open_and_deleted_vectors_give_their_space_back(board):
    lengths = range(1, 2 * index.MAPPED_LIMIT)
    board.write(*(put(f"a/{length}", 0, [1] * length) for length in lengths))
    for length in lengths:
        assert board.keys(vector=[1] * length) == [f"a/{length}"]
    files = {str(each) for each in board.folder.glob("*.vectors")}
    assert sum(each.path in files for each in psutil.Process().open_files()) == index.MAPPED_LIMIT
    board.write(*(Edit(f"a/{length}", "delete") for length in lengths))
    assert board.keys(vector=[1]) == []
    assert {each.stat().st_size for each in board.folder.glob("*.vectors")} == {0}
