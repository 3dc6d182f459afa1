import pytest

from mesh.runtime.local_server.search import follower
from tests.unit.mesh.runtime.local_server.search.searched_board import SearchedBoard


@pytest.fixture
def board(tmp_path):
    made = SearchedBoard(tmp_path / "search")
    yield made
    made.service.close()


@pytest.fixture
def small_portions(monkeypatch):
    monkeypatch.setattr(follower, "SLICE_KEYS", 4)
    monkeypatch.setattr(follower, "COMPARED_KEYS", 7)
