"""Everything works between peers that are 400 ms of round trip apart."""

import pytest

from mesh import Agent, Context
from tests.support.local_mesh.workflow_rig import local_mesh

front, back = Agent("front"), Agent("back")
counter = back.actor("counter", key="name")


@back.skill
def double(number: int) -> int:
    return 2 * number


@front.workflow
async def quadruple(ctx: Context, number: int) -> int:
    return await ctx.call(double, number=await ctx.call(double, number=number))


@counter.handler()
async def count(ctx: Context, name: str) -> int:
    await ctx.memory.append("calls", 1)
    return len(await ctx.memory.tail("calls", 100))


@front.skill
def agree() -> str:
    return "yes"


@pytest.fixture
def mesh():
    with local_mesh({"peer-1": front, "peer-2": front, "peer-3": [front, back]}, peers=3) as far:
        far.delay(0.2, 0.21)
        yield far


@pytest.mark.parametrize(
    "options",
    [
        {},
        {"strategy": "least_loaded"},
        {"strategy": "board"},
        {"to": "peer-3"},
        {"exclusive": True},
    ],
    ids=str,
)
def test_a_skill_that_only_a_far_peer_hosts_is_run(mesh, options):
    assert mesh.client.options(deadline=60, **options).call(double, number=2) == 4


def test_far_leaders_share_one_host(mesh):
    client = mesh.client.options(deadline=120)
    runs = [client.options(key=f"run-{n}").submit(quadruple, number=n) for n in range(8)]
    assert [run.result() for run in runs] == [4 * n for n in range(8)]
    assert [client.call(count, name=name) for name in "abab"] == [1, 1, 2, 2]


def test_far_peers_fail_over(mesh):
    mesh.kill("peer-2")
    for number in range(8):
        client = mesh.client.options(key=f"task-{number}", deadline=60)
        assert client.call(double, number=number) == 2 * number


def test_far_electors_agree(mesh):
    assert mesh.client.decide(agree, {}).outcome == "yes"
    assert mesh.client.board.strong.compare_and_set("key", None, 1)
    assert mesh.client.board.strong.get("key") == 1
