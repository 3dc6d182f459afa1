"""A user's correct test does not fail on the checks that `LocalMesh` makes of the mesh."""

import asyncio
import contextlib
import gc

import pytest

from mesh.agent import Agent, Context
from mesh.testing import LocalMesh


@pytest.mark.parametrize("first_ttl", [1, 10])
def test_entries_may_still_be_expiring_at_the_end(first_ttl):
    agent, expired = Agent("janitor"), []

    @agent.on("carts/", deletes=True)
    async def tidy(ctx: Context, key: str, value: int | None) -> None:
        if value is None:
            expired.append(key)
            await asyncio.sleep(3)

    with LocalMesh(agents=agent) as mesh:
        for number in range(8):
            mesh.client.board.put(f"carts/{number}", 1, ttl=first_ttl + 4 * number)
    assert expired


@pytest.mark.parametrize("takes", [0.9, 2.5])
def test_a_schedule_may_still_be_firing_at_the_end(takes):
    agent = Agent("clock")

    @agent.skill(slots=4)
    async def tick(ctx: Context) -> None:
        await ctx.board.increment("clock/ticks")

    with LocalMesh(peers=1, agents=agent, takes=takes) as mesh:
        mesh.client.schedule("* * * * * *", tick)
        mesh.run(5)
        assert mesh.client.board.get("clock/ticks") > 0


@pytest.mark.parametrize("kind", ["skill", "workflow"])
def test_a_task_may_still_be_retrying_at_the_end(kind):
    agent, attempts = Agent("mailer"), []

    @getattr(agent, kind)(retries=100)
    async def mail(ctx: Context) -> None:
        attempts.append(ctx.attempt)
        raise RuntimeError("the mail server is down")

    with LocalMesh(agents=agent) as mesh:
        mesh.client.submit(mail)
    assert len(attempts) > 1


def test_a_cancelled_handler_may_still_be_cleaning_up_at_the_end():
    agent = Agent("sleeper")

    @agent.skill
    async def doze() -> None:
        try:
            await asyncio.sleep(3600)
        finally:
            await asyncio.sleep(3600)

    with LocalMesh(agents=agent) as mesh:
        task = mesh.client.submit(doze)
        mesh.run_until(mesh.running)
        task.cancel()
        mesh.run_until(task)
        assert task.state == "cancelled"


def test_a_delete_may_be_so_large_that_it_travels_in_pieces():
    with LocalMesh(peers=2, agents=[]) as mesh:
        board = mesh.client.board
        for batch in range(6):
            board.put_many({f"notes/{batch}/{each:0100}": {"user": None} for each in range(60)})
        assert board.delete_many("notes/", where={"user": None}) == 360


class ModelClient:
    """Closes itself as the clients of OpenAI and Anthropic do."""

    def __del__(self):
        with contextlib.suppress(Exception):
            asyncio.get_running_loop().create_task(asyncio.sleep(0))


@pytest.mark.parametrize("loop", ["asyncio", "trio"])
def test_garbage_that_is_collected_during_a_handler_does_not_change_the_run(loop):
    agent, clients = Agent("writer", loop=loop), []

    @agent.skill
    async def write(ctx: Context) -> int:
        clients.clear()
        gc.collect()
        return len(asyncio.all_tasks())

    clients.append(ModelClient())
    clients[0].itself = clients[0]
    with LocalMesh(peers=1, agents=agent) as mesh:
        assert mesh.client.call(write) == 0


def test_a_handler_under_trio_may_drop_a_model_client():
    agent = Agent("writer", loop="trio")

    @agent.skill
    async def write() -> str:
        ModelClient()
        return "written"

    with LocalMesh(peers=1, agents=agent) as mesh:
        assert mesh.client.call(write) == "written"


def test_a_split_that_is_healed_in_the_same_moment_is_over():
    with LocalMesh(agents=Agent("idle"), seed=1) as mesh:
        mesh.partition(["peer-1"], ["peer-2", "peer-3"])
        mesh.heal()
        mesh.run(20)
        assert {peer["state"] for peer in mesh.client.peers()} == {"alive"}
