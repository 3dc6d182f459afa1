"""Pauses and priorities of tasks that also wait for a limit or for quotes."""

import pytest

from mesh import Agent, Bid
from mesh.testing import LocalMesh


@pytest.mark.parametrize("limit", [{"concurrency": 1}, {"rate": "1/s"}, {}], ids=str)
def test_a_paused_task_lets_the_others_pass(limit):
    agent, started = Agent("desk"), []

    @agent.skill(slots=1, **limit)
    async def serve(n: int) -> None:
        started.append(n)

    if not limit:
        agent.quote("serve")(lambda: Bid(cost=1))
    with LocalMesh(peers=1, agents=agent, takes=1) as mesh:
        tasks = [mesh.client.submit("serve", n=n) for n in range(8)]
        mesh.client.pause(tasks[1].id)
        mesh.client.set_priority(tasks[7].id, 9)
        mesh.run(30)
        assert sorted(started) == [0, *range(2, 8)]
        assert started.index(7) <= 3
        mesh.client.resume(tasks[1].id)
        tasks[1].result()


def test_an_equal_call_does_not_wait_for_the_result_of_a_paused_one():
    agent = Agent("desk")
    agent.skill(name="serve", slots=1, cache=60)(lambda n: n)
    with LocalMesh(peers=1, agents=agent, takes=1) as mesh:
        _, paused, equal = (mesh.client.submit("serve", n=n) for n in (0, 1, 1))
        mesh.client.pause(paused.id)
        assert equal.result(10) == 1
        mesh.client.resume(paused.id)
