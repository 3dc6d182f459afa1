"""Searches by words and fields, from clients and handlers."""

import pytest

from mesh.agent import Agent, Context
from mesh.testing import LocalMesh

desk = Agent("desk")


@desk.workflow
async def takes_the_best(ctx: Context, team: str) -> list[str]:
    found = await ctx.board.search([1, 0], 1, text="refund", where={"team": {"$in": {team, "c"}}})
    await ctx.board.delete(found[0].key)
    await ctx.sleep(30)
    return [each.key for each in found + await ctx.board.search(where={"team": team})]


def test_a_workflow_replays_what_it_found_and_all_peers_agree_after_kills():
    with LocalMesh(peers=3, agents=[desk], seed=4) as mesh:
        board = mesh.client.board
        board.put("docs/1", {"team": "a", "text": "delivery"}, embedding=[1, 0])
        board.put("docs/2", {"team": "a", "text": "refunds"}, embedding=[1, 1])
        board.put("docs/3", {"team": "b", "text": "refund"}, embedding=[1, 0])
        board.put("docs/4", "refund", ttl=20)
        mesh.run(1)
        for peer in mesh.peers:
            assert len(mesh.connect(peer).board.search(text="refund")) == 3
        run = mesh.client.submit(takes_the_best, team="a")
        for peer in mesh.peers:
            mesh.run(5)
            mesh.kill(peer)
            mesh.restart(peer)
        assert run.result() == ["docs/2", "docs/1"]
        for peer in mesh.peers:
            (found,) = mesh.connect(peer).board.search(text="refund")
            assert (found.key, found.writer) == ("docs/3", "peer-1")
        with pytest.raises(ValueError, match="no operator"):
            board.search(text="refund", where={"team": {"$like": "a"}})
