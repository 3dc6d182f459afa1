"""A reaction's first attempt saves a request for its history, and gives up no promise for that."""

from mesh import Agent, Context
from mesh.testing import LocalMesh
from protocols.tasks.worker.step_client import StepClient
from tests.support.local_mesh.watchers import settled


def labelling(then=lambda: None):
    """Return an agent that prints a label in a step and writes it down, and the prints."""
    agent, prints = Agent("labeller"), []

    @agent.on("orders/", strict=True, slots=4)
    async def label(ctx: Context, key: str) -> None:
        await ctx.step(prints.append, ctx.task)
        await ctx.board.put(key.replace("orders/", "labels/"), "printed")
        then()

    return agent, prints


def test_a_first_attempt_asks_for_no_history(monkeypatch):
    agent, prints = labelling()
    monkeypatch.delattr(StepClient, "recall")
    with LocalMesh(agents=agent) as mesh:
        settled(mesh)
        assert mesh.client.board.post({"orders/1": "tea"}).wait().state == "done"
    assert len(prints) == 1


def test_a_host_that_was_frozen_does_not_begin_a_reaction_that_has_ended_elsewhere():
    agent, prints = labelling()
    agents = {"peer-1": [], "peer-2": [], "peer-3": [], "peer-4": [agent], "peer-5": [agent]}
    with LocalMesh(peers=5, agents=agents, seed=1) as mesh:
        settled(mesh)
        board = mesh.client.board
        board.post({f"orders/{number}": 1 for number in range(16)}).wait()
        mesh.pause("peer-4", 20)
        board.post({f"orders/{number}": 1 for number in range(16, 32)}).wait()
        mesh.run(25)
        ends = [it["status"] for task in prints for it in mesh.client.why(task)["history"]]
        assert "lost" in ends, "no job was on its way to the frozen peer"
    assert len(prints) == 32


def test_a_put_is_recorded_before_its_handler_goes_on():
    def cut_off():
        mesh.cut("peer-3", "peer-1")
        mesh.cut("peer-3", "peer-2")

    agent, prints = labelling(cut_off)
    with LocalMesh(agents={"peer-1": [], "peer-2": [], "peer-3": [agent]}, seed=1) as mesh:
        settled(mesh)
        mesh.client.board.put("orders/1", "tea")
        mesh.run(30)
        steps = [(step["name"], step["state"]) for step in mesh.client.steps(prints[0])]
        assert steps[-1] == ("board.write", "done")
