"""A replay calls no callback again, and comes to what the first run came to."""

import asyncio
import dataclasses
from collections import Counter

import agents
import pydantic_ai as ai
import pytest
from pydantic_ai.capabilities import Hooks

from mesh.agent import Refused, current_context
from mesh.agent.records.fingerprints import SENSITIVE_VALUE
from mesh.integrations.durable.callbacks import recording
from tests.support.frameworks.attempts import AWAY
from tests.unit.mesh.integrations.frameworks.callbacks.cases import (
    CALLS,
    CASES,
    Turns,
    Verdict,
    all_hooks,
    call,
    called,
    clerk,
    clerk_run,
    pay,
    sdk_run,
    sdk_tool,
    then_asking,
)


def yes(*_):
    return "yes"


def guarded(guard):
    tool = sdk_tool("pay", tool_input_guardrails=[agents.ToolInputGuardrail(guard)])
    return agents.Agent("desk", model=Turns([call("pay")]), tools=[tool])


def refusing_once(*_):
    if not CALLS:
        called("refused", PermissionError("frozen"))
    return Verdict.allow()


@pytest.mark.parametrize("case", CASES)
def test_results_and_calls_are_as_without_the_mesh(case):
    expected, calls = asyncio.run(case()), Counter(CALLS)
    CALLS.clear()
    assert then_asking(case).finish(yes) == expected
    assert Counter(CALLS) == calls


@pytest.mark.slow
@pytest.mark.parametrize("case", CASES)
def test_a_run_goes_on_from_each_step(case):
    first, *others = then_asking(case).finish_from_each_step(yes)
    assert others == [first] * len(others)


def test_a_callback_whose_error_failed_the_run_is_called_again_without_its_steps():
    async def guard(_):
        await current_context().step(called, "audit")
        return called("guard", Verdict.allow() if "guard" in CALLS else ConnectionError("down"))

    workflow = then_asking(lambda: sdk_run(guarded(guard)))
    with pytest.raises(agents.UserError, match="down"):
        workflow.run()
    workflow.finish(yes)
    assert CALLS == ["audit", "guard", "guard", "pay"]


async def refusing_the_run(ctx, *, handler):
    refusing_once()
    return await handler()


@pytest.mark.parametrize("hook", [None, {"before_run": refusing_once}, {"run": refusing_the_run}])
def test_a_refusal_that_the_handler_has_caught_stands(hook):
    async def run():
        try:
            if hook is None:
                return await sdk_run(guarded(refusing_once))
            return await clerk_run(clerk([("pay", {})], tools=[pay], using=[Hooks(**hook)]))
        except (PermissionError, agents.UserError):
            return "refused"

    assert (then_asking(run).finish(yes), CALLS) == ("refused", ["refused"])


def test_a_new_answer_gets_a_new_verdict():
    async def wrap(ctx, *, request_context, handler):
        await handler(request_context)
        return ai.ModelResponse([ai.TextPart(called("ask", f"answer {CALLS.count('ask')}"))])

    agent = clerk(using=[Hooks(model_request=wrap)])
    agent.output_validator(lambda it: called(it, it if it == "answer 2" else ai.ModelRetry("no")))
    workflow = then_asking(lambda: clerk_run(agent))
    with pytest.raises(ai.UnexpectedModelBehavior):
        workflow.run()
    assert workflow.finish(yes)[0] == "answer 2"
    assert CALLS[1::2] == ["answer 0", "answer 1", "answer 2"]


@pytest.mark.parametrize("outlives_the_attempt", [False, True])
def test_a_replay_finds_what_hooks_keep_in_memory(outlives_the_attempt):
    def make():
        count = 0

        class Counting(agents.RunHooks):
            def __init__(self):
                self.tools = []

            async def on_tool_start(self, context, agent, tool):
                nonlocal count
                self.tools.append(called("hook", tool.name))
                await asyncio.sleep(0.05 * (tool.name == "a"))
                count += 1
                context.context["count"] += 1

        return Counting(), lambda: count

    lasting = make()

    async def run():
        (hooks, count), context = lasting if outlives_the_attempt else make(), {"count": 0}
        agent = agents.Agent("desk", model=Turns([*map(call, "ab")]), tools=[*map(sdk_tool, "ab")])
        await sdk_run(agent, hooks=hooks, context=context)
        return hooks.tools, count(), context

    assert then_asking(run).finish(yes) == (["a", "b"], 2, {"count": 2})
    assert CALLS.count("hook") == 2


def test_a_verdict_that_cannot_be_recorded_is_compared(warnings):
    def guard(_):
        info = object()
        return Verdict.allow(info) if CALLS else Verdict.reject_content("frozen", info)

    workflow = then_asking(lambda: sdk_run(guarded(guard)))
    assert "frozen" in workflow.finish(yes)[0]
    called("unfrozen")
    with pytest.raises(Refused, match="came to another result"):
        workflow.run()
    assert CALLS == ["unfrozen"]
    assert ["builtins.object" in warnings.pop() for _ in range(2)] == [True, True]


def test_records_beyond_the_limit_are_reported(warnings, monkeypatch):
    monkeypatch.setattr(recording, "TOTAL_LIMIT", 2000)
    then_asking(lambda: sdk_run(guarded(lambda _: Verdict.allow("x" * 3000)))).finish(yes)
    assert "larger than 2 KiB" in warnings.pop()


def test_a_strict_run_never_repeats_an_output_function():
    def open_ticket(text: str):
        return called("opened", dataclasses.make_dataclass("Local", [])())

    with pytest.raises(Refused, match="top of a module"):
        then_asking(lambda: clerk_run(clerk(output_type=ai.TextOutput(open_ticket)))).finish(yes)
    assert CALLS == ["opened"]


def test_a_credential_in_a_record_is_masked():
    workflow = then_asking(
        lambda: sdk_run(guarded(lambda _: Verdict.allow({"api_key": "k3y" * 9})))
    )
    workflow.finish(yes)
    (step,) = (each for each in workflow.history() if b"k3y" in bytes(each.value))
    assert step.fingerprint.startswith(SENSITIVE_VALUE)


def test_a_program_gets_its_own_function_from_a_field():
    async def run():
        return agents.ToolInputGuardrail(yes).guardrail_function is yes

    assert then_asking(run).finish(yes)


def test_an_agent_without_callbacks_takes_no_further_step():
    last = agents.Agent("last", model=Turns([call("pay")]), tools=[sdk_tool("pay")])
    first = agents.Agent("first", model=Turns([call("transfer_to_last")]), handoffs=[last])

    async def run():
        return await sdk_run(first), await clerk_run(clerk([("pay", {}, "1")], tools=[pay]))

    old, new = then_asking(run), then_asking(run)
    old.mesh_version = 9
    assert old.run() is new.run() is AWAY
    assert old.ended == new.ended


LIMITS = {}


def test_module_variables_belong_to_their_process_and_not_to_a_run(monkeypatch):
    monkeypatch.setitem(globals(), "LIMITS", {"left": 100})

    def guard(_):
        LIMITS.update(left=LIMITS["left"] - 10, state="open", token="of the process")
        return Verdict.allow()

    workflow = then_asking(lambda: sdk_run(guarded(guard)))
    assert workflow.run() is AWAY
    LIMITS.update(later := {"left": 100, "state": "frozen", "token": "renewed"})
    workflow.finish(yes)
    assert later == LIMITS
    assert CALLS == ["pay"]


def test_a_callback_registers_its_undo_step_in_every_attempt():
    async def guard(_):
        await current_context().step(called, "reserved")
        current_context().compensate(called, "released")
        return called("registered", Verdict.allow())

    workflow = then_asking(lambda: sdk_run(guarded(guard)))
    assert workflow.run() is workflow.run() is AWAY
    assert CALLS == ["reserved", "registered", "pay", "registered"]


def test_a_callback_that_wakes_the_handler_does_so_in_a_replay(warnings):
    async def run():
        seen = asyncio.Event()
        await sdk_run(guarded(lambda _: Verdict.allow(seen.set())))
        return seen.is_set()

    assert then_asking(run).finish(yes)
    assert "Event" in warnings.pop()


def test_a_factory_must_build_the_same_capability_in_a_replay():
    def build(_):
        return None if "unguarded" in CALLS else Hooks()

    agent = clerk(using=[ai.capabilities.DynamicCapability(build, id="guard")])
    workflow = then_asking(lambda: clerk_run(agent))
    workflow.finish(yes)
    called("unguarded")
    with pytest.raises(Refused, match="came to another result"):
        workflow.run()


def test_a_method_of_the_context_changes_it_once():
    class Desk:
        __mesh_unrecorded__ = ("cache",)

        def __init__(self):
            self.count, self.seen, self.cache = 0, [], {}

        def guard(self, _):
            self.count, self.cache = self.count + 1, object()
            self.seen.append(called("guard", 1))
            return Verdict.allow()

    async def run():
        context, other = Desk(), Desk()
        for each in (context, other):
            await sdk_run(guarded(each.guard), context=context)
        return [(each.count, each.seen) for each in (context, other)]

    assert then_asking(run).finish(yes) == [(1, [1])] * 2
    assert CALLS == ["guard", "pay"] * 2


def test_only_the_wrappers_around_an_approval_run_again():
    agent = clerk([("pay", {})], tools=[ai.Tool(pay, requires_approval=True)], using=[all_hooks()])
    assert then_asking(lambda: clerk_run(agent)).finish(yes)[0] == "['paid 1']"
    calls = Counter(each.rpartition(".")[2] for each in CALLS)
    assert [calls[it] for it in ("wrap_run", "before_run", "function", "after_run")] == [2, 1, 1, 1]


def test_the_state_of_a_capability_is_restored():
    if not hasattr(ai.capabilities, "CapabilityState"):
        pytest.skip("needs a newer pydantic-ai, as in `make newest`")

    class Counting(ai.capabilities.AbstractCapability):
        seen = ai.capabilities.CapabilityState(list)

        async def before_model_request(self, ctx, request_context):
            self.seen(ctx).append(1)
            return called(len(self.seen(ctx)), request_context)

    agent = clerk([("pay", {})], tools=[ai.Tool(pay, requires_approval=True)], using=[Counting()])
    then_asking(lambda: clerk_run(agent)).finish(yes)
    assert CALLS == [1, "Tool.function", 2]


def test_a_hook_that_cancels_its_run_does_so_in_a_replay():
    async def stop(ctx, *, call, tool_def, args):
        ctx.cancel()
        return args

    async def run():
        with pytest.raises(ai.RunCancelled):
            await clerk([("pay", {})], tools=[pay], using=[Hooks(before_tool_execute=stop)]).run(
                "go"
            )

    then_asking(run).finish(yes)
    assert CALLS == []
