"""A task sees the blackboard's writes that led to it, or else does not go on."""

from contextlib import contextmanager, suppress

import pytest

from mesh import Agent, Context, TaskFailed
from protocols import board_vectors
from protocols.blackboard.blackboard import Blackboard
from protocols.blackboard.messages import Delta, Push
from protocols.machine import SECOND_NS
from protocols.tasks.state import missing_writes
from tests.support.local_mesh.token_mesh import TokenMesh
from tests.support.tasks.earlier_runs import runs_begin_in

near, far, SEEN, BEGUN = Agent("near"), Agent("far"), [], []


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
    BEGUN.clear()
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


@far.skill(retries=1, timeout=2, concurrency=1)
async def peek(ctx: Context, reads: bool = True) -> None:
    if reads:
        BEGUN.append(ctx.task)
        with suppress(Exception):
            await look(ctx)


@far.skill(retries=1, timeout=2)
def peek_in_thread(ctx: Context) -> None:
    BEGUN.append(ctx.task)
    SEEN.append((ctx.board_sync.get("fact"), ctx.is_board_stale))


@far.workflow
async def book_and_look(ctx: Context) -> None:
    async def cancel_booking() -> None:
        SEEN.append("undone")

    ctx.compensate(cancel_booking)
    await ctx.step(BEGUN.append, ctx.task)
    await look(ctx)


def after_a_write(mesh, skill, **options):
    client = mesh.connect("peer-1")
    client.board.put("fact", 1)
    return client.options(**options).submit(skill)


@pytest.mark.parametrize("skill", ["peek", "peek_in_thread", "book_and_look"])
@pytest.mark.parametrize("key", ["", "replicated"])
def test_a_task_waits_without_a_retry_or_a_timeout_and_says_for_what(skill, key):
    with lagging(30) as mesh:
        run = after_a_write(mesh, skill, key=key)
        mesh.run(20)
        assert mesh.client.why(run.id)["waits_for"].startswith(
            "the blackboard writes of peer-1, which led to it and have not reached peer-3"
        )
        assert len(BEGUN) == 1
        assert run.outcome().attempts == 1
        assert not mesh.client.why(run.id).get("warnings")
    assert SEEN == [(1, False)]


def test_a_task_without_retries_does_not_begin_again_after_the_wait():
    with lagging(30) as mesh:
        run = after_a_write(mesh, "peek", retries=0)
        with pytest.raises(TaskFailed, match=r"may have run.* the blackboard writes of peer-1"):
            run.result()
        later = mesh.connect("peer-1").submit("peek")
        later.result()
    assert BEGUN.count(run.id) == 1


def test_tasks_that_wait_for_one_write_leave_their_slot_to_others():
    with lagging(30) as mesh:
        runs = [after_a_write(mesh, "peek") for _ in range(6)]
        mesh.run(4)
        mesh.connect("peer-1").submit("peek", reads=False).result(timeout=3)
        assert not SEEN
        for run in runs:
            run.result()
    assert SEEN == [(1, False)] * 6


def test_a_task_that_waits_moves_to_a_peer_that_has_the_writes():
    first, second = Agent("look"), Agent("look")
    first.skill(look), second.skill(look)
    with lagging(100, {"peer-2": first, "peer-3": second}) as mesh:
        mesh.kill("peer-2")
        run = after_a_write(mesh, "look")
        mesh.run(2)
        mesh.restart("peer-2")
        run.result(timeout=15)
        assert [it["peer"] for it in mesh.client.why(run.id)["history"]] == ["peer-3", "peer-2"]
    assert SEEN == [(1, False)]


@pytest.mark.parametrize(("way", "seconds"), [("peek", 600), ("book_and_look", 20), ("child", 20)])
def test_a_task_with_missing_writes_becomes_a_dead_letter_and_its_redrive_goes_on(
    monkeypatch, way, seconds
):
    if seconds < 600:
        monkeypatch.setattr(missing_writes, "PATIENCE_NS", seconds * SECOND_NS)
    with lagging(2000) as mesh:
        if way == "child":
            run = mesh.client.submit("write_then", way="call")
        else:
            run = after_a_write(mesh, way)
        mesh.run(seconds)
        assert "the blackboard writes of" in mesh.client.why(run.id)["waits_for"]
        writer = "peer-2" if way == "child" else "peer-1"
        with pytest.raises(TaskFailed, match=f"writes of {writer}.* redrive goes on") as failed:
            run.result(timeout=60)
        if way != "child":
            assert failed.value.kind == "WritesMissing"
            assert mesh.client.task(run.id)["reason"] == "writes-missing"
        assert (mesh.client.why(run.id)["state"], SEEN) == ("dead", [])
        mesh.client.redrive(run.id)
        mesh.client.handle(run.id).result(timeout=3)
        assert not mesh.client.why(run.id).get("warnings")
    assert SEEN == [(None, True)]


def test_the_writes_do_not_expire_while_a_task_that_waits_has_no_turn(monkeypatch):
    monkeypatch.setattr(board_vectors, "MISSED_FOR_MS", 3000)
    monkeypatch.setattr(missing_writes, "PATIENCE_NS", 20 * SECOND_NS)
    with lagging(2000) as mesh:
        run = after_a_write(mesh, "look")
        mesh.run(10)
        mesh.client.pause(skill="look")
        mesh.run(20)
        mesh.client.resume(skill="look")
        with pytest.raises(TaskFailed, match="ten minutes"):
            run.result(timeout=60)
        assert not SEEN
        mesh.client.redrive(run.id)


def test_a_later_task_does_not_wait_as_long_again_for_the_same_write(monkeypatch):
    monkeypatch.setattr(missing_writes, "PATIENCE_NS", 40 * SECOND_NS)
    with lagging(90) as mesh:
        first = after_a_write(mesh, "look")
        with pytest.raises(TaskFailed, match="ten minutes"):
            first.result(timeout=60)
        second = mesh.connect("peer-1").submit("look")
        with pytest.raises(TaskFailed, match="ten minutes"):
            second.result(timeout=30)
        assert not SEEN
        mesh.run(45)
        for run in first, second:
            mesh.client.redrive(run.id)
            mesh.client.handle(run.id).result()
    assert SEEN == [(1, False)] * 2


def test_the_wait_outlasts_its_leader(monkeypatch):
    monkeypatch.setattr(missing_writes, "PATIENCE_NS", 40 * SECOND_NS)
    with lagging(2000) as mesh:
        run = after_a_write(mesh, "peek", key="replicated")
        mesh.run(20)
        for peer in "peer-1", "peer-2":
            mesh.kill(peer)
            mesh.restart(peer)
            mesh.run(5)
        client = mesh.connect("peer-3")
        with pytest.raises(TaskFailed, match="writes of peer-1"):
            client.handle(run.id).result(timeout=30)
        assert (SEEN, len(BEGUN)) == ([], 1)
        client.redrive(run.id)


def test_a_voter_that_lacks_the_writes_gives_no_answer():
    with lagging(2000) as mesh:
        client = mesh.connect("peer-1")
        client.board.put("fact", 1)
        decision = client.decide("look", {}, options=["yes", "no"], independent=False, close=10)
        assert (decision.is_certified, SEEN) == (False, [])
        assert (decision.missing, decision.needed) == (["peer-3"], 1)
        mesh.connect("peer-3").call("look")


def test_only_work_that_reads_waits_and_an_earlier_run_goes_on_as_stale_with_a_warning():
    with lagging(9) as mesh, runs_begin_in(13):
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


async def look_despite(ctx: Context, through: str) -> None:
    with suppress(TaskFailed):
        await ctx.call(through)
    await look(ctx)


far.skill(name="plain_despite", timeout=600)(look_despite)
far.workflow(name="durable_despite")(look_despite)


@far.workflow
async def relay(ctx: Context) -> None:
    await ctx.call(look)


@pytest.mark.parametrize("through", ["look", "relay"])
@pytest.mark.parametrize("caller", ["plain_despite", "durable_despite"])
def test_a_caller_that_catches_the_error_waits_for_the_same_writes(monkeypatch, caller, through):
    monkeypatch.setattr(board_vectors, "MISSED_FOR_MS", 20_000)
    monkeypatch.setattr(missing_writes, "PATIENCE_NS", 20 * SECOND_NS)
    with lagging(2000) as mesh:
        client = mesh.connect("peer-1")
        client.board.put("fact", 1)
        run = client.submit(caller, through=through)
        with pytest.raises(TaskFailed, match="writes of peer-1") as failed:
            run.result(timeout=90)
        assert (failed.value.kind, SEEN) == ("WritesMissing", [])
        client.redrive(run.id)
    assert SEEN[0] == (None, True)
