"""A listing or a watch that takes several turns of its peer still gives one complete answer."""

from mesh import Edits
from mesh.runtime.local_server.data import board
from mesh.testing import LocalMesh


def test_a_listing_and_a_watch_pass_over_other_keys(monkeypatch):
    monkeypatch.setattr(board, "TURN_KEYS", 3)
    keys = [f"a/{number:02}" for number in range(20)]
    with LocalMesh(peers=1, agents=[]) as mesh:
        client = mesh.client
        client.board.put_many(dict.fromkeys(keys, 1))
        edits = Edits()
        for key in keys[2:15]:
            edits.delete(key)
        client.board.write(edits.put("b/last", 1))
        assert [each.key for each in client.board.ls("a/")] == keys[:2] + keys[15:]
        assert next(client.board.watch("b/", since="")).key == "b/last"
