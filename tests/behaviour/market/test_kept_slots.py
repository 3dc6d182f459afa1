"""A skill in steady use keeps its slots, unless another leader wants them."""

from itertools import count

from mesh import Agent, Context
from mesh.testing import LocalMesh

agent = Agent("desk")
numbers = count()


@agent.skill
async def look_up() -> None:
    pass


@agent.workflow(slots=1)
async def serve(ctx: Context) -> None:
    await ctx.call(look_up)


def lots_of_calls(mesh, pause_s):
    """Return the lots of twelve calls that one leader gets, one after the other."""
    lots = []
    for _ in range(12):
        run = mesh.client.options(key=str(next(numbers))).submit(serve)
        run.result()
        lots.append(mesh.client.why(run.id)["history"][0]["lot"])
        mesh.run(pause_s)
    return lots


def test_a_steady_stream_needs_few_auctions_and_a_rare_call_has_its_own():
    with LocalMesh(peers=1, agents=agent, seed=1) as mesh:
        assert len(set(lots_of_calls(mesh, 0.5)[4:])) == 1
        mesh.run(10)
        assert len(set(lots_of_calls(mesh, 6))) == 12


def test_other_leaders_get_the_only_slot_quickly():
    with LocalMesh(peers=3, agents={"peer-1": [agent]}, seed=1) as mesh:
        waits = []
        for _ in range(60):
            began = mesh.now
            mesh.client.options(key=str(next(numbers))).call(serve)
            waits.append(mesh.now - began)
            mesh.run(0.1)
        assert max(waits[1:]) < 0.2
