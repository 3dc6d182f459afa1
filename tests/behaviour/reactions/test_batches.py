"""A batch ends by size or by time, and `$size` selects what `above=` cannot watch."""

import pytest

from mesh import Agent, Context
from mesh.testing import LocalMesh

KEY = "unsent/digest"


def mailer(most=1000, takes=0):
    agent, batches = Agent("mailer"), []

    @agent.on("unsent/", above=9, within=60, strict=True)
    async def flush(ctx: Context, key: str, value: int) -> None:
        await ctx.step(batches.append, min(value, most))
        await ctx.sleep(takes)
        await ctx.board.increment(key, -min(value, most))

    return agent, batches


def add(mesh, count, pause=0.2):
    for _ in range(count):
        mesh.client.board.increment(KEY)
        mesh.run(pause)


def test_the_last_batch_is_sent_when_it_has_waited():
    agent, batches = mailer()
    with LocalMesh(agents=agent) as mesh:
        add(mesh, 13)
        mesh.run(50)
        (row,) = mesh.client.reactions()
        assert (batches, row["waiting"], row["waits"][0]["key"]) == ([10], 1, KEY)
        mesh.run(15)
        assert batches == [10, 3]
        mesh.run(300)
        assert (batches, mesh.client.reactions()[0]["pending"]) == ([10, 3], 0)


def test_further_items_do_not_put_the_time_off():
    agent, batches = mailer()
    with LocalMesh(peers=1, agents=agent) as mesh:
        add(mesh, 5, pause=14)
        assert batches == [5]


@pytest.mark.parametrize("peers", [1, 3])
def test_full_batches_follow_each_other_without_waiting(peers):
    agent, batches = mailer(most=10, takes=1)
    with LocalMesh(peers=peers, agents=agent) as mesh:
        mesh.client.board.increment(KEY, 45)
        mesh.run(30)
        assert batches == [10] * 4
        mesh.run(60)
        assert (batches[4:], mesh.client.board.get(KEY)) == ([5], 0)


@pytest.mark.parametrize(("most", "expected"), [(10, [10, 10, 5]), (0, [0])])
def test_what_a_handler_leaves_waits_again_unless_nothing_has_changed(most, expected):
    agent, batches = Agent("mailer"), []

    @agent.on("unsent/", above=9, within=60)
    def flush(ctx: Context, key: str, value: int) -> None:
        batches.append(min(value, most))
        if most:
            ctx.board_sync.increment(key, -min(value, most))

    with LocalMesh(peers=1, agents=agent) as mesh:
        mesh.client.board.increment(KEY, 25)
        mesh.run(400)
    assert batches == expected


@pytest.mark.parametrize("victim", ["peer-1", "peer-2", "peer-3"])
def test_each_item_is_sent_once_although_a_peer_dies(victim):
    agent, batches = mailer(takes=5)
    with LocalMesh(agents=agent) as mesh:
        add(mesh, 14, pause=1)
        mesh.kill(victim)
        mesh.run(150)
        assert (sum(batches), mesh.client.board.get(KEY)) == (14, 0)


def test_above_names_the_collections_that_it_cannot_watch_and_size_selects_them():
    agent, released = Agent("releases"), []
    agent.on("approvals/", name="level", above=2)(lambda: None)

    @agent.on("approvals/", where={"$size": {"$gt": 2}})
    def release(key: str, value: list | dict) -> None:
        released.append((key, len(value)))

    with LocalMesh(peers=1, agents=agent) as mesh:
        board = mesh.client.board
        for n in "abc":
            board.add("approvals/set", n)
            board.append("approvals/log", n)
            board.set("approvals/map", n, True)
            mesh.run(1)
        assert sorted(released) == [(f"approvals/{it}", 3) for it in ("log", "map", "set")]
        assert "is a set, a log or a map" in mesh.client.reactions()[0]["warning"]
        found = board.search(prefix="approvals/", where={"$size": 3})
        assert len(found) == 3
        assert not board.search(prefix="approvals/", where={"$size": {"$lt": 3}})
        for wrong in (-1, 1.5, True, {}, {"$in": [1]}):
            with pytest.raises(ValueError, match="needs a whole number"):
                agent.on("approvals/", where={"$size": wrong})
