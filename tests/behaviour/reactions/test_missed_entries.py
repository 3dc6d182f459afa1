"""A reaction that loses entries to another reaction's write-back says so."""

import time

import pytest

from mesh import Context
from mesh.local.notices.stalls import of_reaction
from mesh.testing import LocalMesh
from tests.support.local_mesh.watchers import settled, watching

NEW = {"state": "new"}


def desk(**moves):
    """Returns an agent with `notify` and reactions that change a state, and what `notify` saw."""
    agent, seen = watching("notify", where=NEW, slots=1)

    def declare(name, before, after):
        @agent.on("jobs/", name=name, where={"state": before})
        async def move(ctx: Context, key: str) -> None:
            await ctx.board.put(key, {"state": after})

    for name, states in moves.items():
        declare(name, *states)
    return agent, seen


def rows(mesh):
    settled(mesh)
    return {row["reaction"]: row for row in mesh.client.reactions()}


@pytest.mark.parametrize("delay", ["slow", "paused"])
def test_each_entry_is_handled_or_counted(delay):
    agent, seen = desk(approve=("new", "approved"), ship=("approved", "shipped"))
    with LocalMesh(agents=agent, seed=1, takes={"notify": 3} if delay == "slow" else {}) as mesh:
        settled(mesh)
        if delay == "paused":
            mesh.client.pause(reaction="notify")
        for number in range(10):
            mesh.client.board.put(f"jobs/{number}", NEW)
        settled(mesh)
        mesh.kill("peer-2")
        mesh.run(8)
        found = rows(mesh)
    row = found["notify"]
    assert row["missed"] == 10 - len(seen) > 0
    assert found["approve"]["missed"] == found["ship"]["missed"] == 0
    row["last_missed"]["time"] = time.time()
    (finding,) = of_reaction(row)
    assert "let notify select the state that approve writes" in str(finding)
    row["last_missed"]["time"] -= 2 * 86100
    assert not list(of_reaction(row))


def test_an_entry_that_its_owner_withdrew_is_not_missed():
    agent, seen = desk(refund=("cancelled", "refunded"))
    with LocalMesh(agents=agent, seed=1, takes={"notify": 5}) as mesh:
        for state in "new", "cancelled":
            for number in range(10):
                mesh.client.board.put(f"jobs/{number}", {"state": state})
            mesh.run(1)
        assert rows(mesh)["notify"]["missed"] == 0
    assert len(seen) < 40
