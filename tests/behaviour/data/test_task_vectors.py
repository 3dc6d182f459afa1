"""A task sees the blackboard's writes that led to it, or else is told."""

from contextlib import contextmanager, suppress

import pytest

from mesh import Agent, Context, TaskFailed
from protocols.blackboard.blackboard import Blackboard
from protocols.blackboard.messages import Delta, Push
from tests.support.local_mesh.token_mesh import TokenMesh

near, far, SEEN = Agent("near"), Agent("far"), []


async def look(ctx: Context) -> str:
    SEEN.append((await ctx.board.get("fact"), ctx.is_board_stale))
    return "yes"


async def write(ctx: Context, fails: bool = False) -> None:
    await ctx.board.put("fact", 1)
    if fails:
        raise ValueError("after the write")


far.skill(look)
near.skill(retries=0)(write)


@far.actor("reader", key="name").handler
async def read_in_turn(ctx: Context, name: str) -> None:
    await look(ctx)


@near.actor("writer", key="name").handler
async def write_in_turn(ctx: Context, name: str) -> None:
    await write(ctx)


@far.subscribe("news", name="hear")
async def hear(ctx: Context) -> None:
    await look(ctx)


@far.skill
async def idle() -> None:
    pass


@far.workflow
async def listen(ctx: Context, closes: bool = False) -> None:
    if closes:
        await ctx.sleep(1)
    await (ctx.close_mailbox() if closes else ctx.receive("go"))
    await look(ctx)


@near.workflow
async def write_then(ctx: Context, way: str, task: str = "") -> None:
    await write(ctx)
    await {
        "call": lambda: ctx.call("look"),
        "actor": lambda: ctx.call(read_in_turn, name="a"),
        "event": lambda: ctx.publish("news", {}),
        "vote": lambda: ctx.decide("look", {}, options=["yes", "no"]),
        "message": lambda: ctx.send(task, "go", 1),
        "idle": lambda: ctx.call(idle),
    }[way]()


async def look_after(ctx: Context, way: str) -> None:
    with suppress(TaskFailed):
        if way == "actor":
            await ctx.call(write_in_turn, name="a")
        else:
            await ctx.options(key="k" * (way == "keyed")).call("write", fails=way == "failure")
    if way == "later":
        await ctx.sleep(700)
    await look(ctx)


far.skill(name="plain")(look_after)
far.workflow(name="durable")(look_after)


@contextmanager
def lagging(seconds, agents=None):
    """Yields a mesh whose third peer gets no writes for a while, although it seems current."""
    SEEN.clear()
    agents, receive = agents or {"peer-2": near, "peer-3": far}, Blackboard.receive
    with TokenMesh(agents=agents, seed=1) as mesh, pytest.MonkeyPatch.context() as patch:
        mesh.run(3)
        until, board = mesh.now + seconds, mesh.world.peers[2].core.board

        def lossy(self, link, author, message, now):
            is_lost = self is board and isinstance(message, Delta | Push) and mesh.now < until
            return () if is_lost else receive(self, link, author, message, now)

        patch.setattr(Blackboard, "receive", lossy)
        yield mesh
        mesh.run_until(lambda: bool(SEEN), timeout=30)


@pytest.mark.parametrize("way", ["call", "actor", "event", "vote", "message", "closed mailbox"])
def test_work_that_a_handler_starts_sees_its_writes(way):
    with lagging(3) as mesh:
        task = ""
        if way in ("message", "closed mailbox"):
            way, task = "message", mesh.client.submit("listen", closes=way != "message").id
        mesh.client.submit("write_then", way=way, task=task)
    assert SEEN == [(1, False)]


@pytest.mark.parametrize("way", ["call", "event", "vote", "message"])
def test_work_that_a_client_starts_sees_its_writes(way):
    with lagging(3) as mesh:
        client = mesh.connect("peer-1")
        task = client.submit("listen").id if way == "message" else ""
        client.board.put("fact", 1)
        {
            "call": lambda: client.call("look"),
            "event": lambda: client.publish("news", {}),
            "vote": lambda: client.decide("look", {}, options=["yes", "no"]),
            "message": lambda: client.send(task, "go", 1),
        }[way]()
    assert SEEN == [(1, False)]


@pytest.mark.parametrize(
    ("caller", "way"),
    [("plain", "call"), ("plain", "failure"), ("durable", "keyed"), ("durable", "actor")],
)
def test_a_caller_sees_what_its_child_has_written(caller, way):
    with lagging(3) as mesh:
        mesh.client.call(caller, way=way)
    assert SEEN == [(1, False)]


def test_a_retry_at_another_peer_sees_what_the_failed_attempt_has_written():
    first, second = Agent("job"), Agent("job")
    for agent in (first, second):

        @agent.skill
        async def job(ctx: Context) -> None:
            await (look(ctx) if ctx.attempt > 1 else write(ctx, fails=True))

    with lagging(2, {"peer-2": first, "peer-3": second}) as mesh:
        mesh.pause("peer-3", 0.5)
        (run := mesh.client.submit("job")).result()
        assert [it["peer"] for it in mesh.client.why(run.id)["history"]] == ["peer-2", "peer-3"]
    assert SEEN == [(1, False)]


def test_only_work_that_reads_waits_and_it_goes_on_as_stale_with_a_warning():
    with lagging(9) as mesh:
        (calm := mesh.client.submit("write_then", way="idle")).result(timeout=2)
        runs = [
            mesh.client.submit("write_then", way="call"),
            mesh.client.submit("plain", way="call"),
        ]
        mesh.run(8)
        assert SEEN == [(None, True)] * 2
        assert not mesh.client.why(calm.id).get("warnings")
        for run in runs:
            (warning,) = mesh.client.why(run.id)["warnings"]
            assert "went on without some blackboard writes" in warning


def test_a_dependency_expires_after_ten_minutes():
    with lagging(1000) as mesh:
        (run := mesh.client.submit("durable", way="later")).result()
        assert not mesh.client.why(run.id).get("warnings")
