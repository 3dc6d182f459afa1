"""Rival reactions and replaced attempts on real peers."""

import time

import pytest

from mesh import Client
from tests.support.releases.release import at_hand, mesh_folder

SOURCE = """
import time
from mesh import Agent, Context

agent = Agent("desk")

async def decide(ctx, key, state):
    has_won = not (await ctx.board.put(key, {"state": state})).yielded
    await ctx.board.put(f"verdicts/{key}/{state}", has_won)

@agent.on("claims/", where={"state": "new"})
async def block(ctx: Context, key: str) -> None:
    await decide(ctx, key, "blocked")

@agent.on("claims/", where={"state": "new"})
async def pay(ctx: Context, key: str) -> None:
    await decide(ctx, key, "paid")

@agent.skill(timeout=3, retries=5)
def estimate(ctx: Context) -> int:
    while ctx.attempt == 1:
        try:
            if ctx.board_sync.get("settled"):
                break
        except BaseException:
            pass
        time.sleep(0.1)
    ctx.board_sync.put_many({"estimate": ctx.attempt, f"tries/{ctx.attempt}": True})
    return ctx.attempt

@agent.skill
async def keep_worker(ctx: Context) -> None:
    await ctx.sleep(120)
"""


def eventually(condition):
    ends = time.monotonic() + 90
    while not condition():
        assert time.monotonic() < ends
        time.sleep(0.2)


@pytest.mark.slow
def test_one_rival_wins_and_an_abandoned_thread_loses():
    with mesh_folder() as folder:
        (folder / "desk.py").write_text(SOURCE)
        at_hand(folder).mesh("up", "-n", "3", "--agents", "desk.py", "--detach")
        with Client(dir=folder / "mesh") as client:
            board = client.board
            for number in range(50):
                board.put(f"claims/{number}", {"state": "new"})
                time.sleep(0.05)
            eventually(lambda: sum(it.value for it in board.ls("verdicts/")) >= 50)

            at_one = client.options(to="peer-1")
            keeper = at_one.submit("keep_worker")
            counted = at_one.call("estimate")
            board.put("settled", True)
            eventually(lambda: board.get("tries/1"))
            keeper.cancel()
            assert board.get("estimate") == counted > 1

            won = {it.key for it in board.ls("verdicts/") if it.value}
            assert won == {f"verdicts/{it.key}/{it.value['state']}" for it in board.ls("claims/")}
