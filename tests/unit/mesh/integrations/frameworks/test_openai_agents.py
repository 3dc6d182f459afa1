"""Agents of OpenAI's SDK, replayed."""

import asyncio
from contextlib import suppress

import pytest
from agents import (
    Agent,
    GuardrailFunctionOutput,
    InputGuardrail,
    ModelBehaviorError,
    ModelResponse,
    RunContextWrapper,
    Runner,
    Usage,
    function_tool,
    input_guardrail,
)
from openai.types.responses import Response, ResponseCompletedEvent
from pydantic import BaseModel

from mesh.agent import Refused
from mesh.integrations.openai_agents import run_agent, run_agent_streamed
from tests.support.frameworks.attempts import Workflow
from tests.unit.mesh.integrations.frameworks.sdk_model import Calling


def workflow_of(agent, **how):
    async def body(ctx):
        return (await run_agent(agent, "go", **how)).final_output

    return Workflow(body)


def test_handoffs_guardrails_and_agents_as_tools_are_asked_once_across_approvals():
    paid = []

    @function_tool(needs_approval=True)
    def pay(run: RunContextWrapper[str], cents: int) -> str:
        paid.append(cents)
        return f"{run.context} paid {cents}"

    @input_guardrail
    async def check(run, agent, input):
        await Runner.run(guard, input)
        return GuardrailFunctionOutput(None, tripwire_triggered=False)

    guard = Agent("guard", model=Calling())
    till = Agent("till", model=Calling(("pay", {"cents": 1}), ("pay", {"cents": 2})), tools=[pay])
    clerk = Agent(
        "clerk", model=Calling(("till", {"input": "x"})), tools=[till.as_tool("till", "")]
    )
    desk = Agent(
        "desk", model=Calling(("transfer_to_clerk", {})), handoffs=[clerk], input_guardrails=[check]
    )

    def answer(text, about):
        assert text == "May till call pay?"
        return "yes" if about["arguments"] == {"cents": 2} else "no"

    workflow = workflow_of(desk, context="Ada")
    said = workflow.finish(answer)
    assert "Ada paid 2" in said
    assert workflow.run() == said
    assert paid == [2]
    assert [each.model.asked for each in (guard, desk, clerk, till)] == [1, 1, 2, 2]
    assert set(workflow.finish_from_each_step(answer)) == {said}


class Weather(BaseModel):
    city: str


@pytest.mark.parametrize("value", [Weather(city="Oslo"), [Weather(city="Oslo")], {"a": 1}, (1,), 2])
def test_the_model_is_told_of_a_tool_what_it_would_be_without_the_mesh(value):
    tool = function_tool(lambda: value, name_override="look")
    workflow = workflow_of(Agent("a", model=Calling(("look", {})), tools=[tool]))
    assert set(workflow.finish_from_each_step(None)) == {str(value)}


class Storm(Weather):
    force: int


@pytest.mark.parametrize(
    ("value", "returned", "output_type"),
    [
        (Weather(city="Oslo"), Weather, Weather),
        (Weather(city="Oslo"), None, Weather),
        (Storm(city="Oslo", force=9), Weather | None, Weather),
        ([Weather(city="Oslo")], list[Weather], list[Weather]),
    ],
)
def test_a_tools_object_is_the_final_output_with_its_type(value, returned, output_type):
    def look():
        return value

    look.__annotations__ = {"return": returned} if returned else {}
    agent = Agent(
        "a", model=Calling(("look", {})), tools=[function_tool(look)], output_type=output_type,
        tool_use_behavior="stop_on_first_tool",
    )  # fmt: skip
    for output in workflow_of(agent).finish_from_each_step(None):
        assert output == value


def test_the_usage_that_tools_add_is_counted_once_wherever_the_run_is_lost():
    @function_tool
    async def ask(run: RunContextWrapper[None], tokens: int) -> str:
        run.usage.add(Usage(requests=1, input_tokens=tokens, total_tokens=tokens))
        await asyncio.sleep(0)
        return "asked"

    agent = Agent("a", model=Calling(("ask", {"tokens": 1}), ("ask", {"tokens": 2})), tools=[ask])

    async def body(ctx):
        usage = (await run_agent(agent, "go")).context_wrapper.usage
        return usage.requests, usage.input_tokens, len(usage.request_usage_entries)

    assert set(Workflow(body).finish_from_each_step(None)) == {(4, 3, 2)}


class Echo(Calling):
    async def get_response(self, system_instructions, **_):
        return await super().get_response([{"call_id": "echo0", "output": system_instructions}])


def test_agents_with_one_name_and_input_keep_their_answers_in_any_order():
    names, seen = ["title", "body"], []

    async def ask(name):
        inner = Agent("inner", instructions=name, model=Echo(("echo", {})))
        seen.append((await Runner.run(inner, "go")).final_output == name)
        return GuardrailFunctionOutput(None, tripwire_triggered=False)

    @function_tool
    async def both() -> str:
        for name in names:
            await ask(name)
        return "asked"

    async def body(ctx):
        names.reverse()
        checks = [InputGuardrail(lambda *_, name=name: ask(name), name) for name in names]
        agent = Agent("a", model=Calling(("both", {})), tools=[both], input_guardrails=checks)
        await run_agent(agent, "go")

    Workflow(body).finish_from_each_step(None)
    assert set(seen) == {True}


def test_an_approval_does_not_cover_a_later_call_with_the_same_id():
    paid = []

    class Repeating(Calling):
        async def get_response(self, input, **_):
            self.calls = {"same": ("pay", {"cents": len(input)})}
            return await super().get_response(input if len(input) > 3 else [])

    @function_tool(needs_approval=True)
    def pay(cents: int) -> None:
        paid.append(cents)

    workflow = workflow_of(Agent("a", model=Repeating(), tools=[pay]))
    with suppress(ModelBehaviorError):
        workflow.finish(lambda text, about: "yes" if about["arguments"]["cents"] == 1 else "no")
    assert paid == [1]


def test_a_session_outside_the_mesh_is_refused():
    with pytest.raises(Refused, match="to_input_list"):
        workflow_of(Agent("a", model=Calling()), session=object()).run()


@pytest.mark.parametrize("is_streamed", [False, True])
def test_a_model_can_ask_for_another_turn_where_the_sdk_allows_it(is_streamed):
    can_ask = hasattr(ModelResponse, "end_turn")

    class Thinking(Calling):
        async def get_response(self, input, **_):
            response = await super().get_response(input)
            if can_ask:
                response.end_turn = len(input) > 1
            return response

        async def stream_response(self, input, **_):
            response = Response.construct(id="r", output=(await self.get_response(input)).output)
            event = ResponseCompletedEvent.construct(type="response.completed", response=response)
            yield self.with_turn_decision(event, end_turn=len(input) > 1) if can_ask else event

    async def body(ctx):
        if not is_streamed:
            return len((await run_agent(agent, "go")).raw_responses)
        async for _ in (result := run_agent_streamed(agent, "go")).stream_events():
            pass
        return len(result.raw_responses)

    agent, workflow = Agent("a", model=Thinking()), Workflow(body)
    assert workflow.run() == workflow.run() == agent.model.asked == 1 + can_ask
