"""Hundreds of attempts run at once, on all hosts and with every strategy."""

from collections import Counter

import pytest

from mesh import Agent, Context
from mesh.testing import LocalMesh

agent = Agent("waiting")


@agent.workflow
async def answer(ctx: Context) -> str:
    return ctx.peer


@agent.skill(slots=40)
async def ask() -> None: ...


def test_default_workflows_run_together_on_all_hosts():
    with LocalMesh(agents=[agent], takes=10) as mesh:
        handles = list(mesh.client.submit_many("answer", [{}] * 300))
        hosts = Counter(handle.result() for handle in handles)
        assert mesh.now < 15
        assert min(hosts[peer] for peer in mesh.peers) >= 60


def test_the_workflows_of_a_killed_host_run_again_together():
    with LocalMesh(agents=[agent], takes=10) as mesh:
        handles = list(mesh.client.submit_many("answer", [{}] * 300))
        mesh.run(2)
        mesh.kill("peer-3")
        assert {handle.result() for handle in handles} == {"peer-1", "peer-2"}
        assert mesh.now < 35


@pytest.mark.parametrize(
    "options", [{"to": "peer-1"}, {"strategy": "least_loaded"}, {"strategy": "board"}]
)
def test_every_strategy_uses_all_stated_slots(options):
    with LocalMesh(peers=1, agents=[agent], takes=20) as mesh:
        list(mesh.client.options(**options).map("ask", [{}] * 80))
        assert 40 <= mesh.now < 55
