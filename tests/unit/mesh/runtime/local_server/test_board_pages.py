"""A page of a listing shows one moment, even if groups of edits arrive between its turns."""

import random
from types import SimpleNamespace

import pytest
import trio

from mesh.runtime.local_server.data import board
from protocols.blackboard.commands import Edit
from protocols.wire import encode
from tests.support.protocols.boards import Boards

KEYS = [f"{space}/{number:02}" for space in "abc" for number in range(12)]


@pytest.mark.parametrize("limit", [3, 4, 5, 6, 100])
def test_a_page_sees_no_part_of_a_group(limit, monkeypatch):
    monkeypatch.setattr(board, "TURN_KEYS", 2)
    rng, boards = random.Random(limit), Boards(1)
    (peer,) = boards.peers

    async def write(seconds):
        value = encode(rng.random())
        boards.write(peer, *[Edit(key, rng.choice(["put", "delete"]), value) for key in KEYS])

    names, waits = (
        SimpleNamespace(name_of=bytes.hex),
        SimpleNamespace(sleep=write, event=trio.Event),
    )
    service = board.BoardService(peer.board, None, lambda: boards.now, names, waits)
    trio.run(write, 0)
    found = trio.run(service.scan, {"prefix": "b/", "after": "b/00", "limit": limit})
    assert found == [service.shown(each, False) for each in peer.board.scan("b/", 0, "b/00", limit)]
