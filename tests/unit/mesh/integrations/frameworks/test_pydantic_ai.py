"""Agents of pydantic-ai, replayed."""

import asyncio

import pytest
from pydantic_ai import Agent, ModelHTTPError, ModelResponse, RunContext, TextPart
from pydantic_ai.exceptions import ModelRetry, UnexpectedModelBehavior
from pydantic_ai.models.fallback import FallbackModel
from pydantic_ai.models.function import FunctionModel

import mesh
from mesh.agent import current_context
from mesh.integrations.pydantic_ai import MeshDurability
from tests.support.frameworks.attempts import AWAY, Workflow
from tests.support.frameworks.pydantic_agent import agent_of, output


def test_parallel_tools_call_skills_and_agents_and_go_on_from_any_step():
    asked, keys = [], set()
    agent = agent_of(("look", {"at": "a"}), ("look", {"at": "b"}), asked=asked)
    inner = agent_of(asked=asked, name="inner")

    @agent.tool_plain
    async def look(at: str) -> str:
        keys.add(current_context().idempotency_key)
        return await output(inner, await current_context().call("upper", text=at))

    workflow = Workflow(lambda ctx: output(agent), upper=lambda text: text.upper())
    assert workflow.run() == workflow.run() == "A B"
    assert sorted(asked) == ["clerk", "clerk", "inner", "inner"]
    assert len(keys) == 2
    assert set(workflow.finish_from_each_step(None)) == {"A B"}


def test_the_usage_of_delegates_is_counted_once_wherever_the_run_is_lost():
    agent, inner = agent_of(("ask", {"at": "a"}), ("ask", {"at": "b c"})), agent_of(name="inner")

    @agent.tool
    async def ask(run: RunContext, at: str) -> str:
        return (await inner.run(at, usage=run.usage)).output

    async def body(ctx):
        return (await agent.run("go")).usage

    expected = asyncio.run(body(None))
    assert expected.requests == 4
    for usage in Workflow(body).finish_from_each_step(None):
        assert usage == expected


def test_delegates_with_one_name_and_prompt_keep_their_answers_in_any_order():
    agent, names = agent_of(("ask", {})), ["title", "body"]
    model = FunctionModel(lambda messages, info: ModelResponse([TextPart(info.instructions)]))
    inner = Agent(model, name="inner", capabilities=[MeshDurability()])

    @agent.tool_plain
    async def ask() -> bool:
        names.reverse()
        return [(await inner.run("go", instructions=name)).output for name in names] == names

    assert set(Workflow(lambda ctx: output(agent)).finish_from_each_step(None)) == {"True"}


def test_a_retry_keeps_an_answer_whose_tools_have_run():
    asked, ran = [], []
    agent = agent_of(("pay", {}), ("fail", {}), asked=asked)
    agent.tool_plain(name="pay")(lambda: ran.append("pay"))

    @agent.tool_plain(retries=0, sequential=True)
    def fail() -> str:
        raise ModelRetry("no")

    workflow = Workflow(lambda ctx: output(agent))
    for _ in range(2):
        with pytest.raises(UnexpectedModelBehavior):
            workflow.run()
    assert (asked, ran) == (["clerk"], ["pay"])


def test_approvals_are_asked_at_once_and_the_handler_is_put_away():
    agent, paid = agent_of(("pay", {"cents": 1}), ("pay", {"cents": 2})), []
    agent.tool_plain(name="pay", requires_approval=True)(lambda cents: paid.append(cents) or "paid")
    workflow = Workflow(lambda ctx: output(agent))
    assert workflow.run() is AWAY
    assert [each.text for each in workflow.questions().values()] == ["May clerk call pay?"] * 2
    said = workflow.finish(lambda text, about: "yes" if about["arguments"]["cents"] == 2 else "no")
    assert "denied" in said
    assert paid == [2]


def test_a_run_beside_one_that_asks_is_not_stopped():
    asks, works, asked = agent_of(("pay", {})), agent_of(("work", {})), []
    asks.tool_plain(name="pay", requires_approval=True)(lambda: "paid")

    @works.tool_plain
    async def work() -> str:
        while not workflow.questions():  # noqa: ASYNC110
            await asyncio.sleep(0)
        asked.append("work")
        return "worked"

    workflow = Workflow(lambda ctx: ctx.gather(output(asks), output(works)))
    assert workflow.run() is AWAY
    assert asked == ["work"]
    assert workflow.finish(lambda *_: "yes") == ["paid", "worked"]
    assert asked == ["work"]


def test_runs_in_asyncio_tasks_are_suspended_and_go_on_from_any_step():
    agent, paid = agent_of(("pay", {})), []
    agent.tool_plain(name="pay", requires_approval=True)(lambda: paid.append(1) or "paid")
    workflow = Workflow(lambda ctx: asyncio.gather(output(agent), output(agent)))
    assert workflow.run() is AWAY
    assert len(workflow.questions()) == 2
    assert workflow.finish(lambda *_: "yes") == ["paid", "paid"]
    assert len(paid) == 2
    assert all(
        each == ["paid", "paid"] for each in workflow.finish_from_each_step(lambda *_: "yes")
    )


def test_runs_in_asyncio_tasks_end_in_the_same_order_however_long_the_framework_takes():
    agent, slow = agent_of(), ["a"]

    @agent.output_validator
    async def check(text: str) -> str:
        for _ in range(500 * (text in slow)):
            await asyncio.sleep(0)
        return text

    async def body(ctx):
        return [await each for each in asyncio.as_completed(output(agent, each) for each in "ab")]

    workflow = Workflow(body)
    first = workflow.run()
    slow[0] = first[0]
    assert workflow.run() == first


def test_a_cancelled_run_withdraws_its_question():
    agent = agent_of(("pay", {}))
    agent.tool_plain(name="pay", requires_approval=True)(lambda: "paid")

    async def body(ctx):
        run = asyncio.create_task(output(agent))
        await ctx.receive("stop")
        run.cancel()
        return await ctx.ask("Anything else?")

    workflow = Workflow(body)
    assert workflow.run() is AWAY
    assert [each.text for each in workflow.questions().values()] == ["May clerk call pay?"]
    workflow.end("1")
    assert workflow.run() is AWAY
    assert list(workflow.questions()) == ["2"]
    assert workflow.finish(lambda *_: "no") == "no"


def test_a_tool_gathers_calls_with_asyncio():
    agent = agent_of(("look", {}))

    @agent.tool_plain
    async def look() -> str:
        calls = (current_context().call("upper", text=each) for each in "ab")
        return "".join(await asyncio.gather(*calls))

    workflow = Workflow(lambda ctx: output(agent), upper=lambda text: text.upper())
    assert set(workflow.finish_from_each_step(None)) == {"AB"}


def failing(*statuses):
    left = list(statuses)

    async def respond(messages, info):
        if left:
            raise ModelHTTPError(left.pop(0), "some-model", {"why": "no"})
        return ModelResponse([TextPart("fine")])

    return FunctionModel(respond)


def test_an_error_that_may_pass_is_tried_again_and_a_final_one_replayed_with_its_type():
    agent = Agent(failing(503, 400), name="a", capabilities=[MeshDurability()])
    workflow = Workflow(lambda ctx: output(agent))
    for _ in range(2):
        with pytest.raises(ModelHTTPError) as caught:
            workflow.run()
        assert (caught.value.status_code, caught.value.body) == (400, {"why": "no"})


def test_models_fall_back():
    agent = Agent(FallbackModel(failing(400), failing()), name="a", capabilities=[MeshDurability()])
    assert Workflow(lambda ctx: output(agent)).run() == "fine"


def test_the_ids_of_runs_differ_and_stay():
    agent = agent_of()

    async def body(ctx):
        return [(await agent.run("go")).run_id for _ in range(2)]

    workflow = Workflow(body)
    ids = workflow.run()
    assert ids == workflow.run()
    assert len(set(ids)) == 2


def test_outside_handlers_it_is_the_agent_that_it_was():
    assert asyncio.run(output(agent_of(), "hello")) == "hello"


def test_a_pydantic_ai_agent_is_refused_under_trio():
    with pytest.raises(TypeError, match="needs asyncio"):
        mesh.Agent("a", loop="trio").add(agent_of())
