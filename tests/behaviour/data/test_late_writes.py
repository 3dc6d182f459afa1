"""Clients and reactions number their writes, so a request that arrives late changes nothing."""

import pytest
from msgspec.structs import replace

from mesh import Agent, Cancelled, Context
from protocols.blackboard.commands import WriteBoard
from protocols.blackboard.writes.local_writes import LocalWrites
from tests.support.local_mesh.token_mesh import TokenMesh


@pytest.fixture
def outputs(monkeypatch):
    """The requests that peers have got for the key ``out/a``."""
    seen, write = list[WriteBoard](), LocalWrites.write

    def noted(self, command, now):
        if command.edits[0].key == "out/a":
            seen.append(command)
        write(self, command, now)

    monkeypatch.setattr(LocalWrites, "write", noted)
    return seen


@pytest.mark.parametrize("key", ["out/a", "in/a"], ids=["client", "reaction"])
def test_a_late_request_does_not_replace_a_newer_value(outputs, key):
    agent = Agent("a")

    @agent.on("in/")
    async def copy(ctx: Context, value: int) -> None:
        await ctx.board.put("out/a", value)

    with TokenMesh(agents=agent) as mesh:
        for value in 1, 2:
            mesh.client.board.put(key, value)
            mesh.run(2)
        assert mesh.world.peers[2].submit(outputs[0]) is None
        mesh.run(2)
        assert len(outputs) == 3
        assert mesh.client.board.get("out/a") == 2


@pytest.mark.parametrize("key", ["out/a", "in/a"], ids=["client", "reaction"])
def test_a_forged_number_does_not_mute_its_source(outputs, key):
    agent = Agent("a")

    @agent.on("in/")
    async def copy(ctx: Context, value: int) -> None:
        await ctx.board.put("out/a", value)

    with TokenMesh(agents=agent) as mesh:
        mesh.client.board.put(key, 1)
        mesh.run(2)
        forged = replace(outputs[0], turn=replace(outputs[0].turn, number=2**62))
        assert mesh.world.peers[2].submit(forged) is None
        mesh.run(2)
        mesh.client.board.put(key, 2)
        mesh.run(2)
        assert mesh.client.board.get("out/a") == 2


def test_a_plain_reaction_cannot_write_once_it_is_stopped(outputs):
    agent, refused = Agent("a"), []

    @agent.on("in/", retries=0)
    def copy(ctx: Context, value: int) -> None:
        ctx._stop("timeout")  # noqa: SLF001
        try:
            ctx.board_sync.put("out/a", value)
        except Cancelled:
            refused.append(value)

    with TokenMesh(agents=agent) as mesh:
        mesh.client.board.put("in/a", 1)
        mesh.run(2)
    assert (refused, outputs) == ([1], [])
