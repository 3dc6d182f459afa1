"""What remains of the answer of a turn that is stopped, and reading an actor's lists."""

from collections.abc import AsyncIterator
from itertools import islice
from typing import Annotated

import pytest

from mesh import Context, NoRetry, Restart, Sensitive
from mesh.agent import current_context
from mesh.client import Refused
from mesh.definitions.limits import PARTIAL_TEXT_BYTES
from protocols.actors.administration import ITEM_BYTES, PAGE_ITEMS
from tests.behaviour.actors.desk import waiting_turn
from tests.support.local_mesh.workflow_rig import answer, ended, local_mesh, restart_all
from tests.support.tasks.earlier_runs import runs_begin_in

THINK_S = 0.3
CALL = {"role": "assistant", "tool_calls": [{"id": "1", "function": {"name": "look"}}]}


async def think() -> None:
    await current_context().sleep(THINK_S)


@pytest.fixture
def bot(agent):
    """An actor that follows a script, in which any unknown word is yielded."""
    bot = agent.actor("bot", key="user")

    async def chat(
        ctx: Context, user: str, script: list[str], pin: Annotated[str, Sensitive] = ""
    ) -> AsyncIterator[str]:
        for word in script:
            match word.split(":"):
                case ["store", text]:
                    ctx.log("storing")
                    await ctx.memory.append("messages", {"role": "assistant", "content": text})
                case ["call"]:
                    await ctx.memory.append("messages", CALL)
                case ["ask", text]:
                    await ctx.ask(text)
                case ["release"]:
                    async with ctx.actor.released():
                        await ctx.ask("Go on?")
                case ["work"]:
                    await ctx.sleep(0.3)
                case ["think"]:
                    await ctx.step(think)
                case ["fail"]:
                    raise NoRetry("no")
                case _:
                    yield Restart() if word == "restart" else word

    bot.handler(keep_partial="messages", busy="interrupt")(chat)
    bot.handler(name="forgetful")(chat)

    @bot.handler
    async def recall(ctx: Context, user: str) -> list[str | None]:
        return [each.get("content") for each in await ctx.memory.read("messages")]

    return bot


def recalled(mesh):
    return mesh.client.call("recall", user="ann")


def items(mesh, **more):
    wanted = {"actor": "bot", "key": "ann", "name": "messages"}
    return mesh.client.ask("actors.items", wanted | more)


@pytest.mark.parametrize("how", ["cancel", "interrupt", "leave"])
def test_the_next_turn_finds_what_a_running_turn_had_said(agent, bot, how):
    with local_mesh([agent], 3) as mesh:
        parts = mesh.client.stream("chat", user="ann", script=["One", " two", "work", " three"])
        assert list(islice(parts, 2)) == ["One", " two"]
        (task,) = (each["task"] for each in mesh.client.tasks(skill="chat"))
        assert mesh.running(task)
        if how == "cancel":
            mesh.client.cancel(task)
        elif how == "interrupt":
            mesh.client.call("chat", user="ann", script=[])
        parts.close()
        assert recalled(mesh) == ["One two"]
        restart_all(mesh)
        assert recalled(mesh) == ["One two"]
        late = mesh.client.handle(task).stream()
        assert [each.value for each in islice(late, 2)] == ["One", " two"]


@pytest.mark.parametrize(
    ("script", "kept"),
    [
        (["One", "store:One", " two"], ["One", "two"]),
        (["store:One two", "One"], ["One two"]),
        (["Lost", "restart", "One"], ["One"]),
        (["call", "Looking"], [None]),
        (["One", "release"], []),
        (["€" * PARTIAL_TEXT_BYTES], ["€" * (PARTIAL_TEXT_BYTES // 3)]),
        ([], []),
    ],
)
def test_a_suspended_turn_keeps_only_what_it_has_not_stored(agent, bot, script, kept):
    with local_mesh([agent]) as mesh:
        run = waiting_turn(mesh, "chat", script=[*script, "ask:Go on?"])
        restart_all(mesh)
        mesh.client.cancel(run.id)
        assert recalled(mesh) == kept
        warnings = str(mesh.client.task(run.id).get("warnings"))
        assert ("only the first 128 KiB" in warnings) == ("€" in str(kept))


def start_beside_leader(mesh, script):
    """Starts a turn at a peer that does not lead its actor."""
    leader = ended(mesh, mesh.client.submit("recall", user="ann"))["custodian"]
    worker = next(each for each in mesh.peers if each != leader)
    run = mesh.connect(worker).options(to=worker).submit("chat", user="ann", script=script)
    assert next(run.parts()) == script[0]
    return run, leader, worker


def test_an_answer_is_not_repeated_if_its_worker_never_learnt_that_it_was_stored(agent, bot):
    with local_mesh([agent], 3) as mesh:
        run, leader, worker = start_beside_leader(mesh, ["One", "think", "store:One", "work"])
        near = mesh.connect(leader)
        mesh.run_until(lambda: any("storing" in str(each) for each in mesh.logs))
        mesh.cut(leader, worker)
        mesh.run(0.05)
        assert near.actor("bot", "ann")["memory"]
        mesh.heal()
        near.cancel(run.id)
        assert recalled(mesh) == ["One"]


def test_an_earlier_report_is_not_kept_once_the_answer_is_stored(agent, bot):
    with local_mesh([agent]) as mesh:
        run = waiting_turn(mesh, "chat", script=["One", "ask:Go on?", "store:One", "think"])
        answer(mesh, "Go on?", True)
        while not items(mesh)["length"]:
            mesh.run(0.01)
        mesh.kill("peer-1")
        mesh.restart("peer-1")
        assert mesh.client.cancel(run.id) == "cancelled"
        assert recalled(mesh) == ["One"]


def test_an_answer_is_kept_once_if_the_leader_dies_during_the_stop(agent, bot):
    with local_mesh([agent], 3) as mesh:
        run, leader, worker = start_beside_leader(mesh, ["One", "think"])
        mesh.connect(leader).cancel(run.id)
        mesh.kill(leader)
        assert mesh.connect(worker).call("recall", user="ann") == ["One"]
        mesh.restart(leader)


def test_a_turn_with_undo_steps_keeps_its_answer_unless_they_change_that_list(agent, bot):
    @bot.handler(keep_partial="messages")
    async def careful(ctx: Context, user: str, name: str) -> AsyncIterator[str]:
        await ctx.memory.append(name, {"role": "user", "content": "Hi"})
        ctx.compensate(ctx.memory.pop, name)
        yield name
        await ctx.ask("Go on?")

    with local_mesh([agent]) as mesh:
        for name in ("messages", "others"):
            mesh.client.cancel(waiting_turn(mesh, "careful", name=name).id)
        assert recalled(mesh) == ["others"]


def test_nothing_is_kept_without_the_option_or_without_a_stop(agent, bot):
    with local_mesh([agent]) as mesh:
        mesh.client.cancel(waiting_turn(mesh, "forgetful", script=["One", "ask:Go on?"]).id)
        for last in ("fail", "done"):
            ended(mesh, mesh.client.submit("chat", user="ann", script=["One", last]))
        assert recalled(mesh) == []


def test_an_answer_that_repeats_a_sensitive_input_is_masked(agent, bot):
    with local_mesh([agent]) as mesh:
        script = ["correct-", "horse", "ask:Go on?"]
        mesh.client.cancel(waiting_turn(mesh, "chat", script=script, pin="correct-horse").id)
        assert items(mesh)["items"] == ["[sensitive]"]


def test_a_list_is_read_in_pages_from_its_end(agent, bot):
    @bot.handler
    async def fill(ctx: Context, user: str) -> None:
        await ctx.memory.append("messages", "x" * ITEM_BYTES, *range(PAGE_ITEMS + 1))

    with local_mesh([agent]) as mesh:
        assert items(mesh) == {"first": 0, "length": 0, "items": []}
        mesh.client.call("fill", user="ann")
        last = items(mesh)
        assert last["items"] == list(range(1, PAGE_ITEMS + 1))
        assert items(mesh, before=last["first"])["items"] == [f"<{ITEM_BYTES + 5} bytes>", 0]
        stranger = mesh.connect(token=mesh.client.tokens.create("bob", skills="*").token)
        with pytest.raises(Refused, match="may not address"):
            stranger.ask("actors.items", {"actor": "bot", "key": "ann", "name": "messages"})


@pytest.mark.parametrize(("version", "kept"), [(8, []), (9, ["Hello"])])
def test_a_turn_that_began_without_the_rule_keeps_nothing(agent, bot, version, kept):
    with runs_begin_in(version), local_mesh([agent]) as mesh:
        parts = mesh.client.stream("chat", user="ann", script=["Hello", "work", " again"])
        assert next(parts) == "Hello"
        parts.close()
        assert recalled(mesh) == kept


def test_the_option_needs_a_name_and_a_handler_that_yields(bot):
    async def plain(ctx: Context, user: str) -> None: ...

    with pytest.raises(ValueError, match="must name a list"):
        bot.handler(keep_partial=True)
    with pytest.raises(TypeError, match="`yield` its answer"):
        bot.handler(keep_partial="messages")(plain)
