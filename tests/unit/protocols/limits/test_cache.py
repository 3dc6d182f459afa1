"""Equal calls share one execution."""

import pytest

from mesh import Agent, Context, NoRetry, TaskFailed
from mesh.testing import LocalMesh
from protocols.limits import cache

agent = Agent("cached")
ran = []


@agent.skill(cache=60, slots=4)
async def look(ctx: Context, a: int = 0, b: int = 0, fails_first: bool = False) -> int:
    ran.append(a)
    number = len(ran)
    await ctx.sleep(3)
    if fails_first and number == 1:
        raise NoRetry("not this time")
    return number


@agent.skill(name="look", version="0", cache=60)
def older(a: int = 0) -> int:
    return -1


@agent.skill(cache=60, rate="1/hour")
def scarce() -> str:
    return "once"


@agent.skill(cache=60)
async def itself(ctx: Context) -> None:
    await ctx.call("itself")


@pytest.fixture
def mesh():
    ran.clear()
    with LocalMesh(peers=4, agents=agent, seed=3) as mesh:
        yield mesh


def at_all_peers(mesh, **inputs):
    return [mesh.connect(peer).submit(look, **inputs) for peer in mesh.peers * 3]


def test_all_who_ask_while_it_runs_share_one_execution(mesh):
    mesh.delay(0.02)
    handles = at_all_peers(mesh)
    assert {each.result() for each in handles} == {1}
    assert mesh.now < 4
    assert [mesh.client.task(each.id)["cached"] for each in handles].count(False) == 1


def test_a_result_is_for_equal_inputs_and_one_version_until_its_time_is_up(mesh):
    other = mesh.connect("peer-3")
    assert mesh.client.call(look, a=1, b=2) == 1
    assert other.call(look, a=2) == 2
    assert other.call(older, a=2) == -1
    mesh.run(50)
    assert other.call(look, b=2, a=1) == 1
    mesh.run(10)
    assert other.call(look, b=2, a=1) == 3


def test_an_error_is_not_shared(mesh):
    values = [each.outcome().value for each in at_all_peers(mesh, fails_first=True)]
    assert (values.count(None), values.count(2)) == (1, 11)


def test_who_cancels_takes_nothing_from_the_others(mesh):
    first = mesh.client.submit(look)
    mesh.run(1)
    others = at_all_peers(mesh)
    first.cancel()
    assert {each.result() for each in others} == {2}


def test_a_result_outlives_the_peer_that_kept_it(mesh):
    mesh.client.call(look)
    mesh.kill("peer-1")
    mesh.run(8)
    assert mesh.client.call(look) == 1


def test_a_silent_peer_holds_nobody_up_for_long(mesh):
    mesh.pause("peer-4", 30)
    assert mesh.client.call(older) == -1
    assert mesh.now < 4


def test_a_hit_takes_no_turn_and_nothing_of_a_budget(mesh):
    mesh.client.call(scarce)
    assert mesh.connect("peer-2").options(budget={"calls": 0}).call(scarce) == "once"


def test_a_named_peer_answers_itself(mesh):
    mesh.client.call(look)
    assert mesh.client.options(to="peer-2").call(look) == 2


def test_a_task_does_not_wait_for_itself(mesh):
    with pytest.raises(TaskFailed, match="TooDeep"):
        mesh.client.options(depth=3).call(itself)


def test_the_result_that_was_used_longest_ago_makes_room(mesh, monkeypatch):
    monkeypatch.setattr(cache, "CACHE_BYTES", 2 * cache.ENTRY_BYTES + 2)
    for a in (1, 2, 1, 3, 1, 2):
        mesh.client.call(look, a=a)
    assert ran == [1, 2, 3, 2]
    monkeypatch.undo()
