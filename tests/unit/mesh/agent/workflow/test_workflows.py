"""Handlers of workflows, run again and again on what their leader kept."""

import dataclasses
import functools
import threading
import time
from typing import Any

import msgspec
import pytest
import trio

from mesh.agent import (
    Agent,
    Cancelled,
    Context,
    MeshError,
    OutcomeUnknown,
    Refused,
    StepFailed,
    TaskFailed,
)
from mesh.agent.process.loop import LoopHost
from mesh.agent.records.question_records import Question
from mesh.agent.records.step_records import Noted
from mesh.local.messages import KeptStep, Submit
from protocols.tasks import messages
from tests.support.workers.custody import Custody, Port, decode, raw


@dataclasses.dataclass
class Score:
    value: float


async def test_what_has_ended_answers_from_record_and_runs_once() -> None:
    ran: list[str] = []

    def judge(text: str) -> Score:
        ran.append(text)
        return Score(len(text) / 10)

    async def review(ctx: Context, text: str) -> dict[str, Any]:
        draft = await ctx.call("write", about=text)
        score = await ctx.step(judge, draft)
        return {"draft": draft, "score": score.value, "at": await ctx.now()}

    custody = Custody(review, write=lambda about: about.upper())
    first = await custody.value(text="tide")
    asked = len(custody.asked)
    assert await custody.value(text="tide") == first
    assert first["score"] == 0.4
    assert ran == ["TIDE"]
    assert len(custody.asked) == asked + 1, "the history alone, in one page"
    assert custody.ended == ["1", "2", "3"]


async def test_branches_have_places_of_their_own() -> None:
    async def each(ctx: Context, n: int) -> int:
        return int(await ctx.call("double", n=n)) + int(await ctx.call("double", n=n))

    async def fan(ctx: Context) -> list[int]:
        first = await ctx.gather(each(ctx, 1), each(ctx, 2))
        return [*first, *await ctx.map("double", [{"n": 5}, {"n": 6}])]

    custody = Custody(fan, double=lambda n: 2 * n)
    assert await custody.value() == [4, 8, 10, 12]
    assert sorted(custody.steps) == ["1.1.1", "1.1.2", "1.2.1", "1.2.2", "2.1.1", "2.2.1"]
    assert await custody.value() == [4, 8, 10, 12]


async def test_branches_replay_in_the_order_of_the_first_time(
    autojump_clock: trio.testing.MockClock,
) -> None:
    order: list[list[str]] = []

    async def race(ctx: Context) -> list[str]:
        came: list[str] = []
        order.append(came)

        async def run(name: str) -> None:
            for step in "12":
                await ctx.call("walk", name=name)
                came.append(name + step)

        await ctx.gather(run("a"), run("b"), run("c"))
        return came

    custody = Custody(race, walk=lambda name: name)
    custody.delays = {"1.1.1": 0.03, "1.2.1": 0.01, "1.3.1": 0.02, "1.3.2": 0.03, "1.2.2": 0.005}
    first = await custody.value()
    assert first == ["b1", "b2", "c1", "a1", "a2", "c2"]
    for _ in range(5):
        assert await custody.value() == first


async def test_a_lock_between_branches_does_not_stop_a_replay() -> None:
    async def limited(ctx: Context) -> list[int]:
        one = trio.Lock()
        done: list[int] = []

        async def run(n: int) -> None:
            async with one:
                done.append(await ctx.call("double", n=n))

        await ctx.gather(*(run(n) for n in range(5)))
        return done

    custody = Custody(limited, double=lambda n: 2 * n)
    first = await custody.value()
    assert await custody.value() == first


async def test_a_concurrent_call_is_refused_on_its_first_run() -> None:
    async def careless(ctx: Context) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(functools.partial(ctx.call, "double", n=1))
            nursery.start_soon(functools.partial(ctx.call, "double", n=2))

    end = await Custody(careless, double=lambda n: n).attempt()
    assert "ctx.gather" in end.error_message


async def test_concurrent_calls_with_keys_are_fine() -> None:
    async def careful(ctx: Context) -> list[int]:
        values = {}

        async def run(n: int) -> None:
            values[n] = await ctx.options(key=f"n{n}").call("double", n=n)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(run, 1)
            nursery.start_soon(run, 2)
        return [values[1], values[2]]

    custody = Custody(careful, double=lambda n: 2 * n)
    assert await custody.value() == [2, 4]
    assert sorted(custody.steps) == ["=n1", "=n2"]
    assert await custody.value() == [2, 4]


async def test_changed_code_is_told_with_both_steps_and_takes_no_other_value() -> None:
    async def before(ctx: Context) -> int:
        return await ctx.call("one")

    async def after(ctx: Context) -> Any:
        try:
            return await ctx.call("two")
        except MeshError:
            return "went on"

    custody = Custody(before, one=1, two=2)
    assert await custody.value() == 1
    custody.become(after)
    end = await custody.attempt()
    assert (end.status, end.error_kind) == ("spent", "WorkflowChanged")
    assert "a call of two" in end.error_message
    assert "a call of one" in end.error_message
    custody.become(before)
    assert await custody.value() == 1


async def test_a_leader_that_finds_another_step_ends_the_workflow() -> None:
    async def asks(ctx: Context) -> Any:
        try:
            return await ctx.now()
        except MeshError:
            return "went on"

    custody = Custody(asks)
    custody.refuses = ("WorkflowChanged", "the step judge stands there")
    end = await custody.attempt()
    assert (end.status, end.error_kind) == ("spent", "WorkflowChanged")
    assert "judge" in end.error_message


async def test_a_failed_step_is_kept_with_its_kind_and_text() -> None:
    ran: list[int] = []

    def fails() -> None:
        ran.append(1)
        raise OSError("ink is out")

    async def tries(ctx: Context) -> list[str]:
        try:
            await ctx.options(retries=1, backoff=0.001).step(fails)
        except StepFailed as error:
            return [error.step, error.kind, error.message.partition("\n")[0]]
        return []

    custody = Custody(tries)
    assert await custody.value() == ["fails", "OSError", "ink is out"]
    assert await custody.value() == ["fails", "OSError", "ink is out"]
    assert len(ran) == 2


async def test_a_step_that_may_not_run_twice_says_that_nobody_knows() -> None:
    keys: list[str] = []

    async def pays(ctx: Context) -> str:
        def charge() -> str:
            keys.append(ctx.idempotency_key)
            return "paid"

        try:
            return await ctx.options(repeatable=False).step(charge)
        except OutcomeUnknown as error:
            return error.key

    custody = Custody(pays)
    custody.steps["1"] = KeptStep(place="1", kind="begin", label="charge", state="open")
    assert await custody.value() == "t/1"
    assert keys == []
    custody = Custody(pays)
    assert [await custody.value(), await custody.value()] == ["paid", "paid"]
    assert keys == ["t/1"]


async def test_a_question_puts_the_handler_away_until_it_is_answered() -> None:
    cleaned: list[str] = []

    async def publish(ctx: Context) -> str:
        ctx.log("asks")
        try:
            answer = await ctx.ask("Publish this?", options=["yes", "no"])
        finally:
            try:
                await ctx.call("one")
            except Cancelled as error:
                cleaned.append(str(error))
        ctx.log("goes on")
        return answer

    custody = Custody(publish, one=1)
    end = await custody.attempt()
    assert (end.status, decode(end.value)) == ("away", ["1"])
    assert "cleanup code cannot use ctx" in cleaned[0]
    custody.end("1", "yes")
    assert await custody.value() == "yes"
    assert custody.told == ["asks", "goes on"]


async def test_a_handler_with_work_under_way_stays(autojump_clock: trio.testing.MockClock) -> None:
    async def works(ctx: Context) -> list[Any]:
        async def work() -> str:
            await trio.sleep(50)
            return "worked"

        return list(await ctx.gather(ctx.ask("Go on?"), work()))

    custody = Custody(works)
    with trio.move_on_after(40):
        await custody.attempt()
        raise AssertionError("it went away")
    end = await custody.attempt()
    assert end.status == "away", "after its work"
    assert trio.current_time() >= 90


async def test_long_sleeps_leave_and_short_ones_stay(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async def sleeps(ctx: Context, seconds: float) -> str:
        await ctx.sleep(seconds)
        return "awake"

    assert await Custody(sleeps).value(seconds=2) == "awake"
    custody = Custody(sleeps)
    assert (await custody.attempt(seconds=3600)).status == "away"
    custody.end("1")
    assert await custody.value(seconds=3600) == "awake"


async def test_a_handler_that_waits_for_children_leaves_after_a_while(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async def waits(ctx: Context) -> list[int]:
        return await ctx.map("slow", [{}, {}])

    custody = Custody(waits, slow=Custody.OPEN)
    end = await custody.attempt()
    assert (end.status, decode(end.value)) == ("away", ["1.2.1"])
    assert trio.current_time() >= 10
    custody.end("1.1.1", 1)
    custody.end("1.2.1", 2)
    assert await custody.value() == [1, 2]


async def test_an_unanswered_question_is_a_timeout() -> None:
    async def asks(ctx: Context) -> str:
        try:
            return await ctx.ask("Well?", timeout=1)
        except TimeoutError as error:
            return type(error).__name__

    custody = Custody(asks)
    await custody.attempt()
    custody.end("1", kind="Unanswered", message="nobody did")
    assert await custody.value() == "Unanswered"


async def test_a_question_has_a_type_for_its_answer() -> None:
    async def asks(ctx: Context) -> float:
        score = await ctx.ask("How good?", type=Score)
        return score.value

    custody = Custody(asks)
    await custody.attempt()
    custody.end("1", {"value": 0.5})
    assert await custody.value() == 0.5


async def test_a_message_is_received() -> None:
    async def hears(ctx: Context) -> Any:
        return await ctx.receive("order")

    custody = Custody(hears)
    assert (await custody.attempt()).status == "away"
    assert (custody.steps["1"].kind, custody.steps["1"].label) == ("receive", "order")
    custody.end("1", {"tea": 2})
    assert await custody.value() == {"tea": 2}


async def test_a_long_history_is_cut() -> None:
    async def counts(ctx: Context, to: int) -> Any:
        count = ctx.state or 0
        for _ in range(3):
            count = await ctx.call("add", n=count)
        return count if count >= to else ctx.go_on(count)

    custody = Custody(counts, add=lambda n: n + 1)
    assert (await custody.attempt(to=6)).status == "anew"
    assert custody.steps == {}
    assert await custody.value(to=6) == 6


async def test_chance_is_the_same_in_each_replay_and_another_after_going_on() -> None:
    async def draws(ctx: Context) -> Any:
        async def branch() -> float:
            return ctx.random.random()

        drawn = [ctx.random.random(), *await ctx.gather(branch(), branch())]
        return drawn if ctx.state is None else ctx.go_on(drawn)

    custody = Custody(draws)
    first = await custody.value()
    assert len(set(first)) == 3
    assert await custody.value() == first
    custody.state = raw([1, "later"])
    assert decode((await custody.attempt()).value)[1] != first


async def test_the_blackboard_answers_from_record_as_what_it_is() -> None:
    async def writes(ctx: Context) -> list[Any]:
        written = await ctx.board.put("a", 1)
        return [written.replicated, await ctx.board.sense("b")]

    left = iter([2.5, 1.25])
    custody = Custody(writes)
    custody.skills["board.write"] = {"replicated": True}
    custody.skills["board.get"] = lambda asked: {
        "key": "default/b", "type": "pheromone", "value": next(left)
    }  # fmt: skip
    assert await custody.value() == [True, 2.5]
    assert await custody.value() == [True, 2.5]


async def test_a_refused_call_stays_refused() -> None:
    async def tries(ctx: Context) -> str:
        try:
            return await ctx.call("later")
        except Refused as error:
            return error.kind

    custody = Custody(tries)
    assert await custody.value() == "UnknownSkill"
    custody.skills["later"] = "there"
    assert await custody.value() == "UnknownSkill"


async def test_a_decision_is_kept_and_waited_for_without_the_slot() -> None:
    async def settles(ctx: Context) -> Any:
        return (await ctx.decide("judge", {"text": "tide"})).outcome

    custody = Custody(settles, decide={"outcome": "ship", "status": "certified", "margin": 3,
                                       "needed": 1, "votes": []})  # fmt: skip
    assert [await custody.value(), await custody.value()] == ["ship", "ship"]
    assert custody.parked == [True, False]


async def test_a_childs_error_reads_the_same_from_record_and_ends_its_caller() -> None:
    async def passes(ctx: Context) -> None:
        await ctx.call("bad")

    async def catches(ctx: Context) -> str:
        try:
            await ctx.call("bad")
        except TaskFailed as error:
            return str(error)
        return ""

    custody = Custody(catches, bad=ValueError("no"))
    first = await custody.value()
    assert "1 attempt: ValueError: no" in first
    assert await custody.value() == first
    custody.become(passes)
    assert (await custody.attempt()).status == "spent"


async def test_a_handle_may_be_awaited_later() -> None:
    async def later(ctx: Context) -> list[int]:
        handles = [await ctx.submit("double", n=n) for n in range(3)]
        return list(await ctx.gather(*handles))

    custody = Custody(later, double=lambda n: 2 * n)
    assert await custody.value() == [0, 2, 4]
    assert await custody.value() == [0, 2, 4]


async def test_a_fresh_child_is_another_one_in_each_attempt() -> None:
    async def calls(ctx: Context) -> int:
        return await ctx.options(fresh=True).call("count")

    counted = iter(range(9))
    custody = Custody(calls, count=lambda: next(counted))
    assert [await custody.value(), await custody.value()] == [0, 1]
    assert [m.fresh for m in custody.asked if isinstance(m, Submit)] == [True, True]


async def test_a_step_within_a_step_is_refused() -> None:
    async def nested(ctx: Context) -> Any:
        async def inner() -> Any:
            return await ctx.call("one")

        return await ctx.options(retries=0).step(inner)

    end = await Custody(nested, one=1).attempt()
    assert "do it in the handler" in end.error_message


async def test_a_plain_skill_asks_too_and_is_told_what_it_lacks() -> None:
    async def flow(ctx: Context) -> None: ...

    custody = Custody(flow)
    async with trio.open_nursery() as nursery:
        port = Port(custody, nursery.start_soon)
        ctx = Context(custody.job({}), port)
        for call in (ctx.step(int), ctx.receive("order")):
            with pytest.raises(TypeError, match=r"write @agent\.workflow"):
                await call
        with pytest.raises(TypeError, match=r"write @agent\.workflow"):
            ctx.go_on()
        nursery.start_soon(answer_first, custody, "", "yes")
        assert await ctx.ask("Well?") == "yes"
    assert ctx.state is None
    assert await ctx.now() > 0


async def answer_first(custody: Custody, place: str, value: Any) -> None:
    await trio.testing.wait_all_tasks_blocked()
    custody.end(place, value)


def test_a_workflow_is_a_coroutine_function() -> None:
    with pytest.raises(TypeError, match=r"write `async def`.*ctx.step"):

        @Agent("a").workflow
        def plain(ctx: Context) -> None: ...


def test_a_workflow_says_so_in_its_schema() -> None:
    agent = Agent("a")

    @agent.workflow(version="2", backoff=5)
    async def flow(ctx: Context, n: int) -> int:
        return n

    declared = agent.skills["flow", "2"].declaration()
    schema = msgspec.json.decode(declared.input_schema)
    assert schema["x-mesh"] == {"workflow": True, "backoff": [5000, 1000, 5000]}
    assert (declared.slots, declared.timeout_ms) == (16, 0)


def test_bodies_are_laid_out_as_the_leader_reads_them() -> None:
    noted = Noted("failed", raw(None), "ValueError", "no")
    assert msgspec.msgpack.decode(noted.body(), type=messages.Noted).error_kind == "ValueError"
    asked = Question("Well?", ("yes",), b"{}", raw([1]), "editor", 5, (raw("yes"),))
    read = msgspec.msgpack.decode(msgspec.msgpack.encode(asked), type=messages.Question)
    assert msgspec.structs.astuple(read) == msgspec.structs.astuple(asked)


async def test_ten_thousand_steps_are_replayed_with_few_questions() -> None:
    async def long(ctx: Context) -> int:
        total = 0
        for n in range(10_000):
            total += await ctx.step(int, n)
        return total

    custody = Custody(long)
    custody.page = 2048
    for n in range(10_000):
        place = f"{n + 1}"
        custody.steps[place] = KeptStep(
            place=place, kind="note", label="int", state="done", value=raw(n)
        )
        custody.ended.append(place)
    began = time.perf_counter()
    assert await custody.value() == sum(range(10_000))
    print(f"replayed in {time.perf_counter() - began:.2f} s")


def test_a_worker_puts_a_handler_away_and_goes_on(loop: LoopHost) -> None:
    cleaned: list[str] = []

    async def publish(ctx: Context) -> list[str]:
        async def ask(text: str) -> str:
            try:
                return await ctx.ask(text)
            finally:
                cleaned.append(text)

        return list(await ctx.gather(ask("one?"), ask("two?")))

    custody = Custody(publish)
    end = custody.attempt_in_worker(loop)
    assert (end.status, decode(end.value)) == ("away", ["1.1.1", "1.2.1"])
    assert sorted(cleaned) == ["one?", "two?"]
    custody.end("1.2.1", "yes")
    end = custody.attempt_in_worker(loop)
    assert (end.status, decode(end.value)) == ("away", ["1.1.1"])
    custody.end("1.1.1", "no")
    end = custody.attempt_in_worker(loop)
    assert (end.status, decode(end.value)) == ("ok", ["no", "yes"])


def test_a_worker_runs_plain_functions_in_threads(loop: LoopHost) -> None:
    async def flow(ctx: Context) -> list[Any]:
        async def on_loop() -> int:
            return threading.get_ident()

        return [
            await ctx.step(threading.get_ident),
            await ctx.step(on_loop),
            await ctx.step(lambda: on_loop()),
        ]

    custody = Custody(flow)
    end = custody.attempt_in_worker(loop)
    thread, main, also_main = decode(end.value)
    assert thread != main == also_main
    assert custody.attempt_in_worker(loop).value == end.value


def test_a_step_that_takes_too_long_is_given_up(loop: LoopHost) -> None:
    gate = threading.Event()

    async def flow(ctx: Context, repeatable: bool) -> str:
        options = ctx.options(timeout=0.01, retries=0, repeatable=repeatable)
        try:
            await options.step(gate.wait, 10)
        except (StepFailed, OutcomeUnknown) as error:
            return type(error).__name__
        return ""

    ends = [Custody(flow).attempt_in_worker(loop, repeatable=each) for each in (True, False)]
    gate.set()
    assert [decode(end.value) for end in ends] == ["StepFailed", "OutcomeUnknown"]


async def test_a_nested_gather_that_never_waits_is_not_overtaken_by_the_next_branch() -> None:
    order: list[str] = []

    async def note(name: str) -> None:
        order.append(name)

    async def nested(ctx: Context) -> None:
        async def first() -> None:
            await ctx.gather(note("inner"))
            order.append("first")

        await ctx.gather(first(), note("second"))

    await Custody(nested).value()
    assert order == ["inner", "first", "second"]


@pytest.mark.parametrize("is_sequential", [True, False])
async def test_waiting_for_a_record_is_reported_only_if_nothing_else_could_run(is_sequential):
    async def one() -> int:
        return 1

    async def flow(ctx: Context) -> None:
        if is_sequential:
            await ctx.step(one)
        else:
            await ctx.gather(ctx.step(one), ctx.step(one))

    end = await Custody(flow).attempt()
    assert end.status == "ok"
    assert (0 < end.workflow.recording_us <= end.elapsed_us) == is_sequential
