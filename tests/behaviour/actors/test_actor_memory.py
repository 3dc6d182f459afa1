"""An actor's memory: each change is applied once, and a replay reads what the first run read."""

from dataclasses import dataclass
from typing import Annotated

import pytest
from pydantic import SecretStr

from mesh import Context, NoRetry, Refused, Sensitive, StepFailed, TaskFailed
from mesh.agent.actors.memory import NAME_BYTES, OPERATIONS_LIMIT, PAGE_ITEMS
from mesh.integrations.durable import units
from mesh.testing import replay
from tests.support.local_mesh.agents import diary
from tests.support.local_mesh.workflow_rig import do_if_repaired, ended, local_mesh, repair, result
from tests.support.values.generated_values import VALUES
from tests.support.values.typed_values import spelt

MIB = 1024 * 1024
PASSWORD = "swordfish-of-an-actor"


@dataclass
class Login:
    password: Annotated[str, Sensitive]


@pytest.fixture
def box(agent):
    box = agent.actor("box", key="id")

    @box.query
    async def read_log(ctx: Context, id: int) -> list:
        return await ctx.memory.read("log")

    return box


@pytest.fixture
def in_a_turn(agent, box):
    """Runs a function as a strict turn, which is then replayed in the mesh and offline."""

    def run(function):
        @box.handler(strict=True, retries=0)
        async def turn(ctx: Context, id: int) -> None:
            await function(ctx)
            await ctx.sleep(6)

        with local_mesh([agent]) as mesh:
            handle = mesh.client.submit(turn, id=1)
            result(mesh, handle)
            history, written = mesh.client.export(handle.id, sensitive=True), log(mesh)
        assert replay(history, agent).outcome == "returned"
        return written

    return run


def log(mesh):
    return mesh.client.call("read_log", id=1)


def test_values_are_set_listed_and_deleted(in_a_turn):
    async def turn(ctx):
        memory = ctx.memory
        assert await memory.get("a", 7) == 7
        for name, value in {"b/2": b"\0", "a": None, "b/1": {"$sensitive": 1}}.items():
            await memory.set(name, value)
            assert await memory.get(name, 7) == value
        await memory.append("log", 1)
        assert await memory.names("b/") == ["b/1", "b/2"]
        await memory.delete("b/1")
        await memory.delete("absent")
        assert await memory.names() == ["a", "b/2", "log"]
        await memory.clear()
        assert await memory.names() == []

    assert in_a_turn(turn) == []


def test_lists_are_read_like_slices(in_a_turn):
    async def turn(ctx):
        memory, items = ctx.memory, [0, 1, 2, 3]
        assert (await memory.pop("log", "none"), await memory.append("log")) == ("none", 0)
        assert await memory.append("log", *items, 4) == 5
        assert (await memory.pop("log"), await memory.length("log")) == (4, 4)
        for start in (-(10**30), -5, -2, 0, 3, 4, 10**30):
            for count in (None, 0, 2):
                assert await memory.read("log", start, count) == items[start:][:count]
        assert [await memory.tail("log", count) for count in (0, 1, 9)] == [[], [3], items]
        await memory.delete("log")
        await memory.append("log", "new")

    assert in_a_turn(turn) == ["new"]


@pytest.mark.parametrize(("count", "size"), [(PAGE_ITEMS + 5, 1), (5, MIB - 100)])
def test_a_long_list_is_read_in_pages(in_a_turn, count, size):
    items = [str(number).ljust(size) for number in range(count)]

    async def turn(ctx):
        batch = min(1000, MIB // size)
        for at in range(0, count, batch):
            await ctx.memory.append("long", *items[at : at + batch])
        is_whole = await ctx.options(name="all").memory.tail("long", count + 1) == items
        assert is_whole

    in_a_turn(turn)


def test_many_names_are_read_in_pages(in_a_turn, monkeypatch):
    monkeypatch.setattr("mesh.agent.actors.memory.PAGE_ITEMS", 2)

    async def turn(ctx):
        for name in "edcba":
            await ctx.memory.set(name, 1)
        assert await ctx.memory.names() == list("abcde")

    in_a_turn(turn)


def test_values_of_every_type_come_back_the_same(in_a_turn):
    async def turn(ctx):
        for hint, value in VALUES:
            await ctx.memory.batch().set("value", value).append("list", value).commit()
            assert spelt(await ctx.memory.get("value", type=hint)) == spelt(value)
            assert spelt(await ctx.memory.tail("list", 1, type=hint)) == spelt([value])
        with pytest.raises(StepFailed, match="does not fit the type"):
            await ctx.memory.get("value", type=int)

    in_a_turn(turn)


def test_a_batch_is_applied_once_and_whole_or_not_at_all(in_a_turn):
    async def turn(ctx):
        batch = ctx.memory.batch().set("a", 1).append("log", "kept").get("a")
        assert (await batch.commit(), await batch.commit()) == ([None, 1, 1], [])
        with pytest.raises(Refused, match="InvalidMemory"):
            await batch.append("log", "lost").set("a", 2).append("a", 3).commit()
        assert await ctx.memory.get("a") == 1

    assert in_a_turn(turn) == ["kept"]


def test_what_is_over_a_limit_is_refused_and_changes_nothing(in_a_turn):
    async def turn(ctx):
        await ctx.memory.set("é" * (NAME_BYTES // 2), 1)
        for name in ("", "a\0", "n" * (NAME_BYTES + 1)):
            with pytest.raises(Refused, match="InvalidMemory"):
                await ctx.memory.set(name, 1)
        for items in ([bytes(MIB)], [bytes(MIB - 100)] * 9, [0] * (PAGE_ITEMS + 1)):
            with pytest.raises(Refused, match="TooLarge"):
                await ctx.memory.append("log", *items)
        batch = ctx.memory.batch()
        for number in range(OPERATIONS_LIMIT):
            batch.set(f"🐝🐝🐝{number}", number)
        with pytest.raises(Refused, match="TooLarge"):
            batch.delete("one more")
        await batch.commit()

    assert in_a_turn(turn) == []


def test_memory_is_refused_where_it_cannot_be_used(agent, box):
    async def write(ctx: Context, id: int) -> None:
        await ctx.memory.append("log", 1)

    agent.skill(name="plain")(write)
    agent.workflow(name="workflow")(write)
    box.query(name="query")(write)

    @box.handler
    async def in_step(ctx: Context, id: int) -> None:
        await ctx.step(write, ctx, id)

    @box.handler(retries=0)
    async def in_undo(ctx: Context, id: int) -> None:
        ctx.compensate(write, ctx, id)

    with local_mesh([agent]) as mesh:
        for skill, advice in {
            "plain": "plain has none",
            "workflow": "@support.handler",
            "query": "a query can only read",
            "in_step": "do it in the handler",
            "in_undo": r"ctx.compensate\(ctx.memory.set",
        }.items():
            with pytest.raises(TaskFailed, match=advice):
                mesh.client.call(skill, id=1)
        assert log(mesh) == []


def test_branches_races_and_keys_write_once(in_a_turn):
    async def turn(ctx):
        append = ctx.memory.append
        assert await ctx.gather(append("log", "a"), append("log", "b")) == [1, 2]
        assert await ctx.first(append("log", "winner"), append("log", "loser")) == (0, 3)
        for _ in range(2):
            await ctx.options(key="once").memory.append("log", "keyed")

    assert in_a_turn(turn) == ["a", "b", "winner", "loser", "keyed"]


def test_the_tools_of_a_framework_write_once(in_a_turn):
    async def turn(ctx):
        async def tool():
            length = await ctx.memory.append("log", "tool")
            async with ctx.actor.released():
                await ctx.sleep(6)
            return length

        with units.run("bot"):
            assert [await units.kept("tool", id, tool) for id in "ab"] == [1, 2]
        await ctx.memory.append("log", "after")

    assert in_a_turn(turn) == ["tool", "tool", "after"]


def test_a_replay_that_reads_something_else_is_stopped(agent, box):
    @box.handler
    async def drifting(ctx: Context, id: int) -> None:
        await ctx.memory.tail("log", ctx.attempt)
        await ctx.sleep(6)

    with local_mesh([agent]) as mesh, pytest.raises(TaskFailed, match="WorkflowChanged"):
        mesh.client.call(drifting, id=1)


@pytest.mark.parametrize("error", [NoRetry, ConnectionError, None])
def test_a_turn_that_fails_right_after_a_write_has_made_it_once(agent, box, error):
    @box.handler(timeout=1)
    async def fail(ctx: Context, id: int) -> int:
        await ctx.memory.append("log", "kept")
        if error is not None:
            raise error("no")
        return "not a number"

    with local_mesh([agent]) as mesh:
        assert ended(mesh, mesh.client.submit(fail, id=1))["state"] in ("failed", "dead")
        assert log(mesh) == ["kept"]


def test_a_secret_cannot_be_stored(agent, box, monkeypatch):
    monkeypatch.setenv("MESH_SECRET_BOX_TOKEN", "a-token-of-an-actor")

    @box.handler
    async def leak(ctx: Context, id: int) -> None:
        await ctx.memory.set("token", {"header": ctx.secret("BOX_TOKEN")})

    with (
        local_mesh([agent]) as mesh,
        pytest.raises(TaskFailed, match="read the secret in each turn"),
    ):
        mesh.client.call(leak, id=1)


def test_a_failed_turn_keeps_its_writes_unless_undo_steps_take_them_back(agent, box):
    @box.handler
    async def fail(ctx: Context, id: int) -> None:
        await ctx.memory.append("log", "kept", "taken back")
        ctx.compensate(ctx.memory.batch().append("log", "undone").commit)
        ctx.compensate(ctx.options(name="pop").memory.pop, "log")
        raise NoRetry("no")

    with local_mesh([agent]) as mesh:
        assert ended(mesh, mesh.client.submit(fail, id=1))["state"] == "failed"
        assert log(mesh) == ["kept", "undone"]


@pytest.mark.parametrize("has_race", [False, True])
def test_a_redrive_repeats_no_write(agent, box, has_race):
    @box.handler
    async def pay(ctx: Context, id: int) -> None:
        await ctx.memory.read("log")
        await ctx.memory.append("log", "before")

        async def beside():
            await ctx.now()
            await ctx.memory.append("log", "beside")

        async def paying():
            await ctx.now()
            await ctx.step(charge)

        async def charge():
            do_if_repaired("pay")

        await ctx.gather(paying(), beside(), fail_fast=has_race)
        await ctx.memory.append("log", "after")

    with local_mesh([agent]) as mesh:
        run = mesh.client.submit(pay, id=1)
        ended(mesh, run)
        repair()
        assert mesh.client.redrive(run.id)["refused"] == []
        result(mesh, run)
        assert log(mesh) == ["before", "beside", "after"]


def test_neither_a_redrive_nor_a_fork_overwrites_what_later_turns_wrote(agent, box):
    @box.handler
    async def deposit(ctx: Context, id: int, amount: int) -> int:
        balance = await ctx.memory.get("balance", 0) + amount
        await ctx.step(do_if_repaired, f"deposit {amount}")
        await ctx.memory.set("balance", balance)
        return balance

    with local_mesh([agent]) as mesh:
        stale = mesh.client.submit(deposit, id=1, amount=1)
        ended(mesh, stale)
        repair()
        assert mesh.client.call(deposit, id=1, amount=10) == 10
        with pytest.raises(Refused, match="actor"):
            mesh.client.fork(stale.id, "2")
        for _ in range(2):
            mesh.client.redrive(stale.id)
            assert ended(mesh, stale)["error"]["kind"] == "MemoryChanged"
        assert mesh.client.call(deposit, id=1, amount=0) == 10
        assert "deposit 1" not in diary


@pytest.mark.parametrize("how", ["input", "message", "field", "secret", "option"])
def test_a_sensitive_value_stays_masked_in_later_turns(agent, box, how):
    @box.handler
    async def store(ctx: Context, id: int, given: Annotated[str, Sensitive]) -> None:
        await ctx.memory.append("log", "harmless")
        value = {"field": Login(PASSWORD), "secret": SecretStr(PASSWORD)}.get(how, PASSWORD)
        if how == "message":
            await ctx.send(ctx.task, "login", PASSWORD)
            value = await ctx.receive("login", type=Annotated[str, Sensitive])
        await ctx.memory.set("login", [value], sensitive=how == "option")

    @box.handler
    async def copy(ctx: Context, id: int) -> bool:
        await ctx.memory.read("log")
        login = await ctx.memory.get("login")
        await ctx.memory.set("login", {"copy": login})
        return PASSWORD in str(login)

    with local_mesh([agent]) as mesh:
        mesh.client.call(store, id=1, given=PASSWORD if how == "input" else "")
        for _ in range(2):
            run = mesh.client.submit(copy, id=1)
            assert run.result()
            shown = str([mesh.client.steps(run.id), mesh.client.why(run.id)])
            assert PASSWORD not in shown
            assert "harmless" in shown
            with pytest.raises(Refused, match="sensitive"):
                mesh.client.export(run.id)
