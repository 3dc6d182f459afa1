"""Actors run one turn at a time for each key, in order, whoever calls them and whatever fails."""

import random
from typing import Annotated
from uuid import UUID

import msgspec
import pytest

from mesh import Agent, Context, NoRetry, Refused, Sensitive, TaskFailed, Unanswered
from mesh.telemetry.step_titles import title_of
from mesh.testing import replay
from protocols.actors.calls import ActorCalls
from tests.behaviour.actors.desk import ending, said, waiting_turn
from tests.support.local_mesh.workflow_rig import (
    DAY_S,
    answer,
    do,
    do_if_repaired,
    do_slowly,
    effects,
    ended,
    local_mesh,
    repair,
    restart_all,
    result,
    state,
)

# Declaring.


@pytest.mark.parametrize("name", ["", "a b", "x" * 65, "mesh.topic", "desk\n"])
def test_an_invalid_type_is_refused(agent, name):
    with pytest.raises(ValueError, match="not a valid type of actor"):
        agent.actor(name, key="user")


def test_invalid_options_are_refused(agent, desk):
    with pytest.raises(ValueError, match="expire must be a duration"):
        agent.actor("desk", key="user", expire="soon")
    with pytest.raises(ValueError, match="busy must be one of 'queue'"):
        desk.handler(busy="wait")
    with pytest.raises(ValueError, match="cache= is not allowed"):
        desk.query(cache=5)
    with pytest.raises(TypeError, match="remove busy="):
        desk.query(busy="queue")


def test_a_handler_needs_a_key_that_is_a_required_text_or_number(desk):
    async def absent(ctx: Context): ...
    async def optional(user: str = ""): ...
    async def nullable(user: str | None): ...
    async def fraction(user: float): ...
    async def hidden(user: Annotated[str, Sensitive]): ...
    def blocking(user: str): ...

    for function, advice in {
        absent: "needs a parameter `user: str`",
        optional: "without a default",
        nullable: "a str or an int",
        fraction: "a str or an int",
        hidden: "cannot be sensitive",
        blocking: "async def",
    }.items():
        with pytest.raises(TypeError, match=advice):
            desk.handler(function)


def test_a_context_knows_its_actor_and_its_children_have_none(agent, desk):
    @agent.workflow
    async def outside(ctx: Context) -> bool:
        return ctx.actor is None

    @desk.handler
    async def who(ctx: Context, user: UUID) -> list:
        return [ctx.actor.type, ctx.actor.key, await ctx.call(outside)]

    @desk.handler
    async def bare(user: str) -> str:
        return user

    with local_mesh([agent]) as mesh:
        assert mesh.client.call(who, user=UUID(int=7)) == ["desk", str(UUID(int=7)), True]
        assert mesh.client.call(bare, user="ann") == "ann"


# Order.


def test_a_key_is_a_text_or_a_number_and_belongs_to_its_type(agent, desk):
    @agent.actor("other", key="id").handler
    async def other(ctx: Context, id: int) -> int:
        return await ctx.memory.length("said")

    with local_mesh([agent]) as mesh:
        users = (42, "42", "4", "k" * 256)
        assert [mesh.client.call("say", user=user, text="hi") for user in users] == [1, 2, 1, 1]
        assert mesh.client.call(other, id=42) == 0
        for user in ("", "k" * 257):
            with pytest.raises(Refused, match="key"):
                mesh.client.call("say", user=user, text="hi")


def test_turns_wait_in_order_while_queries_and_other_keys_go_on(agent, desk):
    with local_mesh([agent], peers=3) as mesh:
        waiting_turn(mesh, text="Ready?")
        queued = [
            mesh.connect(peer).options(priority=at).submit("say", user="ann", text=peer)
            for at, peer in enumerate(mesh.peers)
        ]
        assert mesh.client.call("say", user="bob", text="hi") == 1
        restart_all(mesh)
        assert said(mesh) == ["Ready?"]
        answer(mesh, "Ready?", True)
        assert [result(mesh, each) for each in queued] == [2, 3, 4]


def test_a_batch_keeps_its_order_for_each_key(agent, desk):
    inputs = [{"user": number % 3, "text": "hi"} for number in range(12)]
    with local_mesh([agent], peers=3) as mesh:
        assert list(mesh.client.map("say", inputs)) == [1 + at // 3 for at in range(12)]
        handles = mesh.client.submit_many("say", inputs)
        assert [each.result() for each in handles] == [5 + at // 3 for at in range(12)]


def test_an_idempotency_key_is_scoped_to_its_actor(agent, desk):
    with local_mesh([agent], peers=3) as mesh:
        for peer in mesh.peers:
            for user in ("ann", "bob"):
                assert mesh.connect(peer).options(key="m-1").call("say", user=user, text=user) == 1
        assert (said(mesh), said(mesh, "bob")) == (["ann"], ["bob"])


def test_queued_turns_that_are_cancelled_or_expire_never_run(agent, desk):
    with local_mesh([agent]) as mesh:
        first = waiting_turn(mesh, text="Ready?")
        cancelled = mesh.client.submit("say", user="ann", text="cancelled")
        late = mesh.client.options(deadline=2).submit("say", user="ann", text="late")
        last = mesh.client.submit("say", user="ann", text="last")
        cancelled.cancel()
        assert ended(mesh, late)["state"] == "expired"
        first.cancel()
        assert last.result() == 2


@pytest.mark.parametrize("seed", [1, 2])
def test_a_counter_loses_and_repeats_nothing_while_leaders_and_workers_die(agent, seed):
    @agent.actor("counter", key="name").handler(retries=20)
    async def add(ctx: Context, name: str) -> tuple[int, int]:
        count = await ctx.memory.get("count", 0) + 1
        length = await ctx.memory.append("log", count)
        await ctx.sleep(1)
        await ctx.memory.set("count", count)
        return count, length

    @agent.workflow(retries=20)
    async def add_often(ctx: Context) -> list[tuple[int, int]]:
        return await ctx.map(add, [{"name": "b"}] * 24)

    rng, expected = random.Random(seed), [(count, count) for count in range(1, 25)]
    with local_mesh([agent], peers=3, seed=seed) as mesh:
        direct = [mesh.client.submit(add, name="a") for _ in expected]
        caller = mesh.client.submit(add_often)
        for peer in rng.sample(mesh.peers, 3):
            mesh.run(rng.uniform(2, 4))
            mesh.kill(peer)
            mesh.run(3)
            mesh.restart(peer)
        assert [each.result() for each in direct] == caller.result() == expected


def test_a_turn_keeps_its_key_between_retries_and_when_it_continues_as_new(agent, desk):
    @desk.handler(backoff=2)
    async def long(ctx: Context, user: str) -> None:
        part = ctx.state or 0
        await ctx.memory.append("said", f"part {part}")
        if ctx.attempt == 1:
            raise ConnectionError
        return ctx.go_on(part + 1) if part < 2 else None

    with local_mesh([agent]) as mesh:
        mesh.client.submit(long, user="ann")
        mesh.client.call("say", user="ann", text="next")
        assert said(mesh) == ["part 0", "part 1", "part 2", "next"]


def test_queued_turns_run_on_the_version_that_is_newest_when_they_start(agent, desk):
    newer = Agent("newer")

    @newer.actor("desk", key="user").handler(version="2")
    async def say(ctx: Context, user: str, text: str) -> int:
        return await ctx.memory.append("said", text.upper())

    with local_mesh({"peer-1": [agent], "peer-2": [agent], "peer-3": [newer]}, peers=3) as mesh:
        mesh.kill("peer-3")
        mesh.run(20)
        waiting_turn(mesh, text="Ready?")
        mesh.client.submit("say", user="ann", text="open")
        pinned = mesh.client.submit("say@1", user="ann", text="pinned")
        mesh.restart("peer-3")
        mesh.run(5)
        answer(mesh, "Ready?", True)
        pinned.result()
        assert said(mesh) == ["Ready?", "OPEN", "pinned"]


# A busy actor.


def test_a_rejecting_handler_fails_only_while_the_actor_is_busy(agent, desk):
    with local_mesh([agent]) as mesh:
        first = waiting_turn(mesh, "reject", text="Ready?")
        second = mesh.client.submit("reject", user="ann", text="no")
        assert ending(mesh, second) == ("failed", "ActorBusy")
        answer(mesh, "Ready?", True)
        first.result()
        assert mesh.client.call("reject", user="ann", text="yes") == 2


@pytest.mark.parametrize("seconds", [4, DAY_S], ids=["running", "suspended"])
def test_an_interrupted_turn_stops_and_keeps_what_it_did(agent, desk, seconds):
    with local_mesh([agent]) as mesh:
        first = mesh.client.submit("say", user="ann", text="long", seconds=seconds)
        mesh.run(1)
        assert mesh.client.call("interrupt", user="ann", text="stop") == 2
        assert ending(mesh, first) == ("cancelled", "Interrupted")


def test_the_undo_steps_of_an_interrupted_turn_run_before_the_next_turn(agent, desk):
    @desk.handler
    async def book(ctx: Context, user: str) -> None:
        ctx.compensate(ctx.memory.append, "said", "undone")
        await ctx.ask("Pay?")

    with local_mesh([agent]) as mesh:
        waiting_turn(mesh, book)
        for each in mesh.client.submit_many("interrupt", [{"user": "ann", "text": "stop"}] * 2):
            ended(mesh, each)
        assert said(mesh)[:2] == ["undone", "stop"]


@pytest.mark.parametrize("succeeds", [True, False])
def test_steering_calls_share_the_outcome_of_the_turn_that_took_them(agent, steer, succeeds):
    with local_mesh([agent], peers=3) as mesh:
        runs = [waiting_turn(mesh, steer)]
        runs += [mesh.client.submit(steer, user="ann", id=UUID(int=each)) for each in (1, 2)]
        answer(mesh, "Read?", True)
        mesh.run(1)
        late = mesh.client.submit(steer, user="ann", id=UUID(int=3))
        restart_all(mesh)
        answer(mesh, "End?", succeeds)
        assert late.result() == [3]
        if succeeds:
            assert [each.result() for each in runs] == [[1, 2]] * 3
            assert replay(mesh.client.export(runs[0].id), agent).result == [1, 2]
        else:
            assert [ending(mesh, each) for each in runs] == [("failed", "NoRetry")] * 3


def test_a_steering_call_does_not_overtake_another_handler(agent, steer):
    with local_mesh([agent]) as mesh:
        first = waiting_turn(mesh, steer)
        mesh.client.submit("say", user="ann", text="between")
        behind = mesh.client.submit(steer, user="ann", id=UUID(int=1))
        answer(mesh, "Read?", True)
        answer(mesh, "End?", True)
        assert (first.result(), behind.result()) == ([], [1])


def test_steering_is_refused_where_a_race_could_swallow_calls(agent, desk):
    @desk.handler(busy="steer")
    async def race(ctx: Context, user: str) -> None:
        await ctx.first(ctx.memory.length("said"), ctx.actor.steering())

    with local_mesh([agent]) as mesh, pytest.raises(TaskFailed, match="after the race"):
        mesh.client.call(race, user="ann")


# Releasing the key.


@pytest.mark.parametrize("is_answered", [True, False])
def test_a_turn_that_released_its_key_waits_for_it_again(agent, desk, is_answered):
    @desk.handler(strict=True)
    async def refund(ctx: Context, user: str) -> int:
        try:
            async with ctx.actor.released():
                await ctx.ask("Refund?", timeout=15)
        except Unanswered:
            return -await ctx.memory.append("said", "nobody")
        return await ctx.memory.append("said", "refunded")

    with local_mesh([agent], peers=3) as mesh:
        run = waiting_turn(mesh, refund)
        waiting_turn(mesh, text="Hello?")
        mesh.client.submit("say", user="ann", text="before")
        if is_answered:
            answer(mesh, "Refund?", True)
        mesh.run(20)
        after = mesh.client.submit("say", user="ann", text="after")
        restart_all(mesh)
        answer(mesh, "Hello?", True)
        assert (run.result(), after.result()) == (3 if is_answered else -3, 4)
        assert replay(mesh.client.export(run.id), agent).result == run.result()
        assert [title_of(each) for each in mesh.client.why(run.id)["journal"]] == [
            "release of the actor's key",
            "question: Refund?",
            "wait for the actor's key",
            "memory: append said",
        ]


def test_the_undo_steps_of_a_released_turn_wait_for_the_key(agent, desk):
    @desk.handler
    async def refund(ctx: Context, user: str) -> None:
        ctx.compensate(ctx.memory.append, "said", "undone")
        async with ctx.actor.released():
            await ctx.ask("Refund?")

    with local_mesh([agent]) as mesh:
        run = waiting_turn(mesh, refund)
        waiting_turn(mesh, text="Hello?")
        run.cancel()
        mesh.run(20)
        assert said(mesh) == ["Hello?"]
        answer(mesh, "Hello?", True)
        assert ended(mesh, run)["state"] == "cancelled"
        assert said(mesh) == ["Hello?", "undone"]


def test_a_turn_that_failed_without_its_key_is_redriven_without_it(agent, desk):
    @desk.handler
    async def refund(ctx: Context, user: str) -> int:
        await ctx.memory.read("said")
        async with ctx.actor.released():
            await ctx.step(do_if_repaired, "notify")
            await ctx.ask("Refund?")
        return await ctx.memory.append("said", "refunded")

    with local_mesh([agent]) as mesh:
        run = mesh.client.submit(refund, user="ann")
        ended(mesh, run)
        repair()
        assert mesh.client.redrive(run.id)["redriven"]
        assert mesh.client.call("say", user="ann", text="meanwhile") == 1
        answer(mesh, "Refund?", True)
        assert result(mesh, run) == 2


def test_parallel_branches_can_each_release_the_key(agent, desk):
    @desk.handler(strict=True)
    async def both(ctx: Context, user: str) -> list[int]:
        async def approve(text):
            async with ctx.actor.released():
                await ctx.ask(text)
            return await ctx.memory.append("said", text)

        return list(await ctx.gather(approve("One?"), approve("Two?")))

    with local_mesh([agent]) as mesh:
        run = waiting_turn(mesh, both)
        waiting_turn(mesh, text="Hello?")
        for text in ("One?", "Two?", "Hello?"):
            answer(mesh, text, True)
            mesh.run(1)
        assert run.result() == [2, 3]


def test_misuse_of_the_key_says_what_to_do(agent, desk):
    async def misuse(ctx: Context, user: str, how: str) -> None:
        async def released():
            async with ctx.actor.released():
                await ctx.memory.delete("said")

        if how == "steering":
            await ctx.actor.steering()
        await (ctx.first(released()) if how == "race" else released())

    desk.handler(misuse)
    desk.query(name="peek")(misuse)
    with local_mesh([agent]) as mesh:
        for skill, how, advice in [
            ("misuse", "steering", 'declare the handler with busy="steer"'),
            ("misuse", "race", "put the whole race inside"),
            ("misuse", "memory", "InvalidMemory.*released"),
            ("peek", "memory", "a query does not lock"),
        ]:
            with pytest.raises(TaskFailed, match=advice):
                mesh.client.call(skill, user="ann", how=how)


# Callers.


@pytest.mark.parametrize("kind", ["skill", "workflow", "actor"])
def test_a_caller_whose_peer_dies_calls_an_actor_once(agent, desk, kind):
    async def caller(ctx: Context, id: int) -> list[str]:
        await ctx.call("say", user="ann", text="call")
        await (await ctx.submit("say", user="ann", text="submit"))
        await ctx.map("say", [{"user": user, "text": "map"} for user in ("ann", "bob")])
        do("called")
        await ctx.sleep(2)
        return await ctx.call("transcript", user="ann")

    (agent.actor("other", key="id").handler if kind == "actor" else getattr(agent, kind))(caller)
    with local_mesh([agent], peers=3) as mesh:
        run = mesh.client.submit(caller, id=1)
        mesh.run_until(effects)
        mesh.kill(*mesh.running(run))
        assert run.result() == ["call", "submit", "map"]
        assert effects() == ["called"] * 2


def test_one_way_calls_outlive_their_caller_and_keep_their_order(agent, desk):
    @agent.workflow
    async def notify(ctx: Context) -> None:
        for text in "abc":
            await ctx.submit("say", user="ann", text=text, seconds=2)

    with local_mesh([agent], peers=3) as mesh:
        mesh.client.call(notify)
        mesh.run(10)
        assert said(mesh) == ["a", "b", "c"]


def test_cancelling_a_caller_cancels_the_turn_that_it_waits_for(agent, desk):
    @agent.workflow
    async def caller(ctx: Context) -> None:
        await ctx.call("say", user="ann", text="Ready?")

    with local_mesh([agent], peers=3) as mesh:
        run = mesh.client.submit(caller)
        mesh.run_until(mesh.questions)
        run.cancel()
        assert mesh.client.call("say", user="ann", text="next") == 2


def test_redriving_a_caller_resumes_the_turn_that_failed(agent, desk):
    @desk.handler
    async def pay(ctx: Context, user: str) -> str:
        await ctx.memory.append("said", "paying")
        return await ctx.step(do_if_repaired, "pay")

    @agent.workflow
    async def caller(ctx: Context) -> str:
        return await ctx.call(pay, user="ann")

    with local_mesh([agent], peers=3) as mesh:
        run = mesh.client.submit(caller)
        ended(mesh, run)
        repair()
        assert mesh.client.redrive(run.id)["refused"] == []
        assert (result(mesh, run), said(mesh)) == ("pay", ["paying"])


def test_a_schedule_calls_an_actor(agent, desk):
    with local_mesh([agent]) as mesh:
        mesh.client.schedule("* * * * *", "say", {"user": "ann", "text": "tick"}, name="ticks")
        mesh.run(120)
        mesh.client.unschedule("ticks")
        assert said(mesh) == ["tick", "tick"]


def test_a_handler_streams_to_clients_and_to_workflows(agent, desk):
    @desk.handler
    async def talk(ctx: Context, user: str):
        yield await ctx.memory.append("said", "one")
        await ctx.ask("More?")
        yield await ctx.memory.append("said", "two")

    @agent.workflow
    async def relay(ctx: Context, user: str):
        async for part in ctx.stream(talk, user=user):
            yield part

    with local_mesh([agent], peers=3) as mesh:
        for skill, first in ((talk, 1), (relay, 3)):
            parts = mesh.client.stream(skill, user="ann")
            assert next(parts) == first
            answer(mesh, "More?", True)
            assert list(parts) == [first + 1]


@pytest.fixture
def visit(agent, desk):
    @agent.skill(slots=4)
    async def between(ctx: Context, users: list[str]) -> None:
        await ctx.call(visit, user=users[0], then=users[1:])

    @desk.handler
    async def visit(ctx: Context, user: str, then: list[str]) -> None:
        await ctx.sleep(1)
        if then:
            await ctx.call(between, users=then)

    return visit


def test_a_cycle_is_refused_with_its_chain(agent, visit):
    with local_mesh([agent]) as mesh:
        with pytest.raises(TaskFailed, match=r"ActorCycle.*ann.*bob.*ann"):
            mesh.client.call(visit, user="ann", then=["bob", "ann"])
        mesh.client.call(visit, user="ann", then=["bob", "cy"])


def test_a_deadlock_between_two_chains_ends(agent, visit):
    with local_mesh([agent]) as mesh:
        runs = [mesh.client.submit(visit, user=one, then=[other]) for one, other in ("ab", "ba")]
        assert "ActorDeadlock" in str([ended(mesh, each)["error"] for each in runs])
        mesh.client.call(visit, user="a", then=["b"])


def test_a_turn_may_query_itself_and_call_itself_without_its_key(agent, desk):
    @desk.handler
    async def reflect(ctx: Context, user: str) -> list[str]:
        async with ctx.actor.released():
            await ctx.call("say", user=user, text="inner")
        return await ctx.call("transcript", user=user)

    with local_mesh([agent]) as mesh:
        assert mesh.client.call(reflect, user="ann") == ["inner"]


def test_a_turn_that_awaits_its_own_one_way_call_does_not_hang(agent, desk):
    @desk.handler
    async def stuck(ctx: Context, user: str) -> None:
        await (await ctx.submit("say", user=user, text="inner"))

    with local_mesh([agent]) as mesh, pytest.raises(TaskFailed, match=r"ActorDeadlock.*ann.*ann"):
        mesh.client.call(stuck, user="ann")


def test_a_released_turn_that_awaits_a_one_way_call_of_its_caller_does_not_hang(agent, desk):
    @desk.handler
    async def outer(ctx: Context, user: str) -> None:
        await ctx.call(inner, user="bob")

    @desk.handler
    async def inner(ctx: Context, user: str) -> None:
        async with ctx.actor.released():
            await (await ctx.submit("say", user="ann", text="back"))

    with local_mesh([agent]) as mesh, pytest.raises(TaskFailed, match=r"ActorDeadlock.*ann.*ann"):
        mesh.client.submit(outer, user="ann").result(600)


def test_the_time_that_a_released_turn_awaited_a_call_does_not_count_as_a_wait_for_its_key(
    agent, desk
):
    @desk.handler
    async def outer(ctx: Context, user: str) -> None:
        await ctx.call(inner, user="bob")

    @desk.handler
    async def nap(ctx: Context, user: str, seconds: int) -> None:
        await ctx.sleep(seconds)

    @desk.handler
    async def inner(ctx: Context, user: str) -> None:
        async with ctx.actor.released():
            await ctx.submit(nap, user="bob", seconds=80)
            await (await ctx.submit(nap, user="cy", seconds=50))

    with local_mesh([agent]) as mesh:
        mesh.client.submit(outer, user="ann").result(600)


@pytest.mark.parametrize("how", ["deadline", "gives up"])
def test_a_long_wait_for_a_key_is_not_always_taken_for_a_deadlock(agent, desk, how):
    @desk.handler
    async def patient(ctx: Context, user: str) -> None:
        if how == "deadline":
            await ctx.options(deadline=500).call("say", user="ann", text="late")
        else:
            await ctx.first(await ctx.submit("say", user="ann", text="late"), ctx.sleep(30))
            await ctx.sleep(130)

    with local_mesh([agent]) as mesh:
        mesh.client.submit("say", user="ann", text="slow", seconds=150)
        mesh.client.call(patient, user="bob")
        assert said(mesh) == ["slow", "late"]


# An idle actor.


def test_an_actor_wakes_itself_beyond_the_depth_and_deadline_of_its_first_call(agent, desk):
    @desk.handler
    async def tick(ctx: Context, user: str) -> None:
        if await ctx.memory.append("ticks", None) < 70:
            await ctx.options(delay=1).submit(tick, user=user)
        else:
            await ctx.step(do, "last tick")

    with local_mesh([agent]) as mesh:
        mesh.client.options(deadline=5).call(tick, user="ann")
        restart_all(mesh)
        mesh.run_until(effects, timeout=200)


def test_a_wake_up_is_cancelled_only_with_the_turn_that_asked_for_it(agent, desk):
    @desk.handler
    async def remind(ctx: Context, user: str, text: str) -> None:
        await ctx.options(delay=10).submit("say", user=user, text=text)
        if text == "failed":
            raise NoRetry("no")

    with local_mesh([agent]) as mesh:
        for text in ("done", "failed"):
            mesh.client.submit(remind, user="ann", text=text)
        mesh.run(15)
        assert said(mesh) == ["done"]


def test_a_delayed_call_does_not_hold_up_the_queue(agent, desk):
    with local_mesh([agent]) as mesh:
        later = mesh.client.options(delay=30).submit("say", user="ann", text="later")
        assert mesh.client.call("reject", user="ann", text="now") == 1
        assert state(mesh, later) != "done"
        assert later.result() == 2


def test_an_actor_expires_only_after_it_was_idle_for_long_enough(agent):
    @agent.actor("session", key="user", expire="1m").handler
    async def touch(ctx: Context, user: str, seconds: float = 0) -> int:
        await ctx.sleep(seconds)
        return await ctx.memory.append("touches", None)

    with local_mesh([agent]) as mesh:
        for count, seconds in ((1, 0), (2, 0), (3, 100), (4, 0)):
            assert mesh.client.call(touch, user="ann", seconds=seconds) == count
            mesh.run(40)
        restart_all(mesh)
        mesh.run(30)
        assert mesh.client.call(touch, user="ann") == 1


# Undo steps across actors.


def test_a_called_turn_has_stopped_before_its_caller_undoes_anything(agent, desk):
    @desk.handler
    async def book(ctx: Context, user: str) -> None:
        ctx.compensate(do, "inner undone")
        ctx.compensate(do_slowly, "inner undoing")
        await ctx.ask("Pay?")

    @agent.workflow
    async def trip(ctx: Context) -> None:
        ctx.compensate(do, "outer undone")
        await ctx.call(book, user="ann")

    with local_mesh([agent]) as mesh:
        run = mesh.client.submit(trip)
        mesh.run_until(mesh.questions)
        run.cancel()
        mesh.run_until(lambda: len(effects()) == 3)
        assert effects() == ["inner undoing", "inner undone", "outer undone"]


@pytest.mark.parametrize("key", ["", "transfer-1"])
def test_a_cancelled_caller_undoes_a_turn_that_succeeded_at_the_last_moment(agent, desk, key):
    @desk.handler
    async def debit(ctx: Context, user: str) -> None:
        await ctx.memory.append("said", do("debited"))

    @agent.workflow
    async def transfer(ctx: Context, user: str) -> None:
        await ctx.options(key=key).call(debit, user=user)
        ctx.compensate(ctx.call, "say", user=user, text="refunded")
        await ctx.ask("Go on?")

    with local_mesh([agent], peers=3) as mesh:
        mesh.delay(0.01)
        for count, user in enumerate("abcd"):
            run = mesh.client.submit(transfer, user=user)
            mesh.run_until(lambda count=count: len(effects()) > count)
            run.cancel()
            ended(mesh, run)
            assert said(mesh, user) == ["debited", "refunded"]


def test_a_call_is_not_reported_as_expired_while_its_result_is_under_way(agent, desk, monkeypatch):
    @agent.workflow(retries=0)
    async def hurried(ctx: Context) -> None:
        await ctx.options(deadline=3).call("say", user="a", text="debited")

    def apply_results_late(calls, link, partition, body, now):
        is_held = msgspec.msgpack.decode(body)[0] == "ended" and mesh.now < 5
        return not is_held and apply(calls, link, partition, body, now)

    apply = ActorCalls.apply
    monkeypatch.setattr(ActorCalls, "apply", apply_results_late)
    with local_mesh([agent], peers=3) as mesh:
        mesh.client.call(hurried)
        assert said(mesh, "a") == ["debited"]
