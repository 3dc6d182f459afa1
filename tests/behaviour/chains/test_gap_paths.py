"""A gap reaches the top on every path, unless a handler on the way accepts it.

`tests/system/gateway/test_gaps.py` has the paths over HTTP, MCP and A2A.
"""

from collections import Counter
from itertools import count
from typing import Any

import pytest

from mesh import Agent, Best, ChainReport, Context, Deliberate, NoRetry, Vote
from mesh.agent.jobs.gaps import CARRIED_LIMIT, FURTHER, LINE_LIMIT
from mesh.testing import LocalMesh, replay
from tests.support.tasks.earlier_runs import runs_begin_in

agent = Agent("firm")
desk = agent.actor("desk", key="name")
runs = Counter()
numbers = count()
DOWN = "this source is down"


@agent.skill
def source(n: int) -> int:
    if n == 2:
        raise NoRetry(DOWN)
    return 10


@agent.skill
async def team(ctx: Context, question: Any = None, answers: Any = None) -> int:
    """Returns 20 of 30. It can also debate."""
    parts = await ctx.gather(*[ctx.call(source, n=n) for n in range(3)], allow_partial=True)
    return sum(part or 0 for part in parts)


@agent.skill
async def judge(ctx: Context, question: Any, answers: Any) -> int:
    return await ctx.call(team) - 20


@agent.skill
def blocking(ctx: Context) -> int:
    return ctx.call_sync(team)


@agent.skill
async def streaming(ctx: Context):
    yield await ctx.call(team)


@agent.skill(retries=1)
async def retried(ctx: Context) -> int:
    total = await ctx.call(team)
    if ctx.attempt == 1:
        raise RuntimeError("once more")
    return total


@agent.skill(cache=600)
async def cached(ctx: Context, n: int, accepts: bool = False) -> int:
    runs[n] += 1
    if accepts:
        ctx.accept_gaps()
    return await ctx.call(team)


@agent.workflow
async def continuing(ctx: Context, is_own: bool = False, accepts_in: int = -1) -> int:
    """Gets its gap in the first of three histories."""
    turn, total = ctx.state or (0, 0)
    if turn == accepts_in:
        ctx.accept_gaps()
    if turn == 0:
        total = await (team(ctx) if is_own else ctx.call(team))
    assert ctx.idempotency_key == ctx.task
    await ctx.sleep(0.1)
    return total if turn == 2 else ctx.go_on([turn + 1, total])


@desk.handler
async def turn(ctx: Context, name: str) -> int:
    return await ctx.call(team)


@agent.on("reaction/")
async def react(ctx: Context, key: str) -> None:
    await ctx.board.put(f"totals/{key}", await ctx.call(blocking))


@agent.on("orphan/")
async def hand_over(ctx: Context, key: str) -> None:
    await ctx.options(delay=5).submit(blocking)


@agent.on("topic/")
async def announce(ctx: Context, key: str) -> None:
    await ctx.publish("sums", {})


@agent.subscribe("sums", name="add_up")
async def add_up(ctx: Context) -> None:
    await ctx.call(team)


@agent.on("join/")
async def specialist(ctx: Context, key: str, value: str) -> None:
    await ctx.contribute("sum", await ctx.call(team) if value == "part" else 30)
    if value != "late":
        await ctx.contribute("check", True)


@agent.on("join/", parts=["sum", "check"], within=5)
async def join(ctx: Context, key: str, value: str, parts: dict) -> None:
    if value == "call":
        await ctx.call(team)


async def posted(ctx, prefix, value=""):
    chain = await ctx.board.post({f"{prefix}/{ctx.task}": value})
    return (await chain.wait()).is_complete


async def submitted(ctx):
    return await (await ctx.submit(team))


async def streamed(ctx):
    return [part async for part in ctx.stream(streaming)]


async def voted(ctx):
    return await ctx.combine([await ctx.consult(team), await ctx.consult(blocking)], Vote())


PATHS = {
    "call": lambda ctx: ctx.call(team),
    "blocking call": lambda ctx: ctx.call(blocking),
    "call with a key": lambda ctx: ctx.options(key=ctx.task).call(blocking),
    "retry": lambda ctx: ctx.call(retried),
    "submit": submitted,
    "map": lambda ctx: ctx.map(team, [{}, {}]),
    "gather": lambda ctx: ctx.gather(ctx.call(team), ctx.call(source, n=0)),
    "race": lambda ctx: ctx.first(ctx.call(team), ctx.sleep(600)),
    "stream": streamed,
    "cache": lambda ctx: ctx.call(cached, n=-1),
    "go_on": lambda ctx: ctx.call(continuing),
    "go_on after its own gap": lambda ctx: ctx.call(continuing, is_own=True),
    "actor": lambda ctx: ctx.call(turn, name=ctx.task),
    "vote": voted,
    "judge": lambda ctx: ctx.combine([1, 2], Best(judge)),
    "debate": lambda ctx: ctx.combine([], Deliberate(agents=[team, team])),
    "reaction": lambda ctx: posted(ctx, "reaction"),
    "child that outlives its reaction": lambda ctx: posted(ctx, "orphan"),
    "subscriber": lambda ctx: posted(ctx, "topic"),
    "join without a part": lambda ctx: posted(ctx, "join", "late"),
    "join with an incomplete part": lambda ctx: posted(ctx, "join", "part"),
    "join that calls": lambda ctx: posted(ctx, "join", "call"),
}


async def follow(ctx: Context, path: str, accepts: bool = False, asks: bool = False) -> Any:
    if accepts:
        ctx.accept_gaps()
    value = await PATHS[path](ctx)
    if asks:
        await ctx.ask("Go on?")
    return value


agent.skill(name="plain")(follow)
agent.workflow(name="workflow")(follow)


@agent.skill
async def top(ctx: Context, skill: str, path: str, accepts: bool) -> Any:
    return await ctx.call(skill, path=path, accepts=accepts)


@pytest.fixture(scope="module")
def mesh():
    with LocalMesh(peers=3, agents=agent, seed=1) as made:
        yield made


@pytest.mark.parametrize("accepts", [False, True])
@pytest.mark.parametrize("skill", ["plain", "workflow"])
@pytest.mark.parametrize("path", PATHS)
def test_a_gap_reaches_the_top_unless_it_is_accepted(mesh, path, skill, accepts):
    end = mesh.client.submit("top", skill=skill, path=path, accepts=accepts).outcome(120)
    assert (end.state, end.incomplete) == ("done", not accepts)
    assert end.value is not True, "a chain with a gap is not complete"


def test_a_gap_on_any_path_survives_a_failover_a_restart_and_a_replay():
    with LocalMesh(peers=3, agents=agent, seed=2) as mesh:
        handles = {path: mesh.client.submit("workflow", path=path, asks=True) for path in PATHS}
        mesh.run_until(lambda: len(mesh.questions()) == len(PATHS), 120)
        for peer in mesh.peers:
            mesh.kill(peer)
            mesh.run(10)
            mesh.restart(peer)
            mesh.run(10)
        for question in mesh.questions():
            mesh.answer(question["id"], "yes")
        assert [path for path, it in handles.items() if not it.outcome(120).incomplete] == []
        for handle in handles.values():
            replay(mesh.client.export(handle.id), agent)


def test_the_top_is_told_what_is_missing_and_where(mesh):
    handle = mesh.client.submit("top", skill="plain", path="map", accepts=False)
    handle.result()
    told = mesh.client.task(handle.id)["error"]["message"]
    assert told.startswith("missing part of plain (task ")
    assert " and 1 more): 2: " in told
    assert DOWN in told
    assert "\n" not in told


@pytest.mark.parametrize(("accepts", "times"), [(False, 3), (True, 1)])
def test_equal_calls_share_only_a_result_whose_gap_was_accepted(mesh, accepts, times):
    n = next(numbers)
    handles = [mesh.client.submit("cached", n=n, accepts=accepts) for _ in range(3)]
    assert [each.outcome().incomplete for each in handles] == [not accepts] * 3
    assert runs[n] == times


@pytest.mark.parametrize("accepts_in", [0, 1, 2])
def test_any_history_of_a_run_can_accept_the_gaps_so_far(mesh, accepts_in):
    assert not mesh.client.submit("continuing", accepts_in=accepts_in).outcome().incomplete


def test_a_fork_has_the_gaps_of_its_original_s_earlier_histories(mesh):
    original = mesh.client.submit("continuing")
    original.result()
    fork = mesh.client.handle(mesh.client.fork(original.id, "1")["task"])
    assert fork.outcome(60).incomplete


@agent.workflow
async def endless(ctx: Context) -> list:
    times = ctx.state or 0
    if times == 2 * CARRIED_LIMIT:
        return [gap.missing for gap in ctx.gaps]
    ctx.missing.append(f"{times} " * LINE_LIMIT)
    return ctx.go_on(times + 1)


def test_the_gaps_that_a_run_carries_do_not_grow_for_ever(mesh):
    (missing,) = mesh.client.call("endless")
    *lines, last = missing.split("; ")
    assert ([len(line) for line in lines], last) == ([LINE_LIMIT] * CARRIED_LIMIT, FURTHER)


@agent.workflow
async def ignores(ctx: Context) -> None:
    await ctx.submit(team)
    await ctx.sleep(5)


def test_a_result_that_is_not_used_leaves_no_gap(mesh):
    assert not mesh.client.submit("ignores").outcome().incomplete


def describe(report: ChainReport) -> str:
    return report.state


@agent.workflow
async def reports(ctx: Context) -> list:
    report = await (await ctx.board.post({f"reaction/{ctx.task}": ""})).wait()
    return [await ctx.step(describe, report), ctx.gaps and "gaps", report.is_complete]


def test_a_run_from_before_the_rule_is_not_marked_and_sees_its_chain_as_complete(mesh):
    with runs_begin_in(14):
        handles = [mesh.client.submit(name) for name in ("continuing", "reports")]
        ends = [(each.result(), each.outcome().incomplete) for each in handles]
    assert ends == [(20, False), (["done", [], True], False)]
    replay(mesh.client.export(handles[1].id), agent)
