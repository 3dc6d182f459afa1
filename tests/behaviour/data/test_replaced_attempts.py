"""On one entry, the attempt whose result has counted prevails."""

import pytest

from mesh import Agent, Context, Refused
from mesh.testing import LocalMesh


@pytest.mark.parametrize(
    ("first_s", "second_s", "healed_s"),
    [(30, 1, 40), (20, 40, 25), (45, 60, 25)],
    ids=["it writes last", "it ends first", "its peer has been told"],
)
def test_an_attempt_that_was_cut_off_does_not_overwrite_its_successor(first_s, second_s, healed_s):
    agent, paid, refused, begun = Agent("claims"), [], [], []

    @agent.skill
    async def estimate(ctx: Context) -> int:
        begun.append(ctx.attempt)
        number = len(begun)
        await ctx.sleep(first_s if number == 1 else 0)
        try:
            await ctx.board.put("estimates/1", number)
        except Refused as error:
            refused.append(error.kind)
        await ctx.board.increment("tries")
        await ctx.sleep(0 if number == 1 else second_s)
        return number

    @agent.on("estimates/", where={"$gt": 0})
    async def pay(ctx: Context, key: str, value: int) -> None:
        await ctx.step(paid.append, value)
        await ctx.board.put(key, -value)

    with LocalMesh(agents=agent, seed=1) as mesh:
        task = mesh.client.submit("estimate").id
        mesh.run_until(lambda: bool(begun))
        (slow,) = mesh.running(task)
        mesh.partition([slow], others := [peer for peer in mesh.peers if peer != slow])
        mesh.run(healed_s)
        mesh.heal()
        client = mesh.connect(others[0])
        assert client.handle(task).result() == 2
        mesh.run(25)
        assert [client.board.get(key) for key in ("estimates/1", "tries")] == [-2, 2]
    assert (paid, refused) == ([2], ["Superseded"] * (first_s > healed_s))


def test_a_replaced_attempt_removes_its_own_mark_but_not_the_input_of_its_successor():
    agent, refused = Agent("importer"), []

    @agent.skill(timeout=200)
    async def load(ctx: Context) -> str:
        await ctx.board.put(mark := f"busy/{ctx.attempt}", True)
        try:
            await ctx.sleep(40)
            rows = await ctx.board.get("inbox/1")
            await ctx.board.delete("inbox/1")
        except Refused as error:
            refused.append(error.kind)
            raise
        finally:
            await ctx.board.delete(mark)
        return rows

    with LocalMesh(agents={"peer-2": [agent], "peer-3": [agent]}, seed=1) as mesh:
        mesh.run(3)
        mesh.client.board.put("inbox/1", "rows")
        task = mesh.client.submit("load")
        mesh.run(2)
        (slow,) = mesh.running(task)
        mesh.partition([slow], [peer for peer in mesh.peers if peer != slow])
        mesh.run(25)
        mesh.heal()
        assert task.result() == "rows"
        mesh.run(5)
        assert (list(mesh.client.board.ls("busy/")), refused) == ([], ["Superseded"])
