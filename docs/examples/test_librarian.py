"""Tests of librarian.py in a simulated mesh, where an embedding takes five seconds."""

import librarian
import pytest

from mesh.testing import LocalMesh


@pytest.fixture
def mesh():
    with LocalMesh(peers=3, agents=librarian.agent, seed=1, takes={"embed": 5}) as made:
        yield made


def passages(mesh):
    entries = list(mesh.client.board.export("passages/"))
    assert all(each.embedding == librarian.embed(each.value["text"]) for each in entries)
    return [each.value["text"] for each in entries]


def test_passages_follow_a_note_that_is_written_changed_and_expires(mesh):
    board = mesh.client.board
    board.put("notes/a", {"text": "Parcels go daily.\n\nRefunds take a week.", "team": "shop"})
    board.put("notes/a/b", {"text": "Refund nothing.", "team": "bank"})
    mesh.run(20)
    found = mesh.client.call("recall", question="refund", team="shop")
    assert found == ["Refunds take a week.", "Parcels go daily."]
    board.put("notes/a", {"text": "Refunds take a week."}, ttl=10)
    board.delete("notes/a/b")
    mesh.run(2)
    assert passages(mesh) == ["Refunds take a week."], "an unchanged paragraph needs no model"
    mesh.run(15)
    assert passages(mesh) == []


def test_a_change_during_the_embedding_wins_although_peers_are_killed(mesh):
    mesh.client.board.put("notes/a", {"text": "old\n\nolder"})
    mesh.run(3)
    mesh.client.board.put("notes/a", {"text": "new"})
    for peer in ("peer-2", "peer-3"):
        mesh.kill(peer)
        mesh.restart(peer)
    mesh.run(60)
    assert passages(mesh) == ["new"]
