"""A reaction goes on before its write is recorded, and yet no write is lost or repeated."""

import pytest

from mesh import Agent, Context
from mesh.testing import LocalMesh
from tests.support.local_mesh.watchers import settled


def labelling(then):
    """Return an agent that writes a label and then awaits something, and its tasks' ids."""
    agent, tasks = Agent("labeller"), []

    @agent.on("orders/", strict=True)
    async def label(ctx: Context, key: str) -> None:
        tasks.append(ctx.task)
        await ctx.board.put("label", "printed")
        await then(ctx)

    return agent, tasks


def states_of(mesh, task):
    return [(step["name"], step["state"]) for step in mesh.client.steps(task)]


async def nothing(ctx):
    pass


def test_the_last_write_is_in_the_history_of_its_run():
    agent, tasks = labelling(nothing)
    with LocalMesh(agents=agent) as mesh:
        settled(mesh)
        report = mesh.client.board.post({"orders/1": "tea"}).wait()
        assert (report.state, report.written) == ("done", ["default/label", "orders/1"])
        assert states_of(mesh, tasks[0]) == [("board.write", "done")]


def test_a_write_is_recorded_before_the_next_step_begins():
    began = []

    async def post_parcel(ctx):
        async def carry() -> None:
            began.append(True)
            await ctx.sleep(60)

        await ctx.step(carry)

    agent, tasks = labelling(post_parcel)
    with LocalMesh(agents=agent) as mesh:
        settled(mesh)
        mesh.delay(0.05)
        mesh.client.board.put("orders/1", "tea")
        mesh.run_until(lambda: bool(began))
        assert states_of(mesh, tasks[0])[0] == ("board.write", "done")


@pytest.mark.parametrize("fails", [True, False])
def test_a_later_attempt_does_not_write_again_over_an_edit(fails):
    async def stumble(ctx):
        if fails and ctx.attempt == 1:
            raise ConnectionError("the printer is off")
        await ctx.sleep(60)

    agent, tasks = labelling(stumble)
    with LocalMesh(agents=agent) as mesh:
        settled(mesh)
        chain = mesh.client.board.post({"orders/1": "tea"})
        mesh.run_until(lambda: mesh.client.board.get("label") == "printed")
        mesh.client.board.put("label", "void")
        assert chain.wait().state == "done"
        assert (len(tasks) > 1, mesh.client.board.get("label")) == (True, "void")


def test_a_write_whose_record_is_lost_with_the_result_does_not_replace_an_edit():
    async def cut_off(ctx):
        if ctx.attempt == 1:
            mesh.cut("peer-3", "peer-1")
            mesh.cut("peer-3", "peer-2")

    agent, tasks = labelling(cut_off)
    with LocalMesh(agents={"peer-1": [], "peer-2": [], "peer-3": [agent]}, seed=1) as mesh:
        settled(mesh)
        chain = mesh.client.board.post({"orders/1": "tea"})
        mesh.run_until(lambda: bool(tasks))
        mesh.run(30)
        mesh.client.board.put("label", "void")
        mesh.heal()
        assert chain.wait().state == "done"
        assert (len(tasks), mesh.client.board.get("label")) == (2, "void")
        assert states_of(mesh, tasks[0]) == [("board.write", "done")]
