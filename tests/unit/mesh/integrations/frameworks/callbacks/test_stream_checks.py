"""A task that checks a stream stops it at the same word in every attempt."""

import asyncio

import agents
import openai
import pydantic_ai as ai
import pytest
from langchain_openai import ChatOpenAI
from langgraph.graph import START, MessagesState, StateGraph
from pydantic_ai.models.openai import OpenAIChatModel
from pydantic_ai.providers.openai import OpenAIProvider

from mesh.agent import Agent, Context, current_context
from mesh.integrations.langgraph import MeshSaver, stream_graph
from mesh.integrations.openai_agents import run_agent, run_agent_streamed
from mesh.integrations.pydantic_ai import MeshDurability
from mesh.testing import LocalMesh
from tests.support.frameworks.scripted_model import Hold, Reply
from tests.unit.mesh.integrations.frameworks.callbacks.cases import CALLS, called, then_asking


def sdk_agent(client, **how):
    return agents.Agent("a", model=agents.OpenAIChatCompletionsModel("m", client), **how)


def pydantic_agent(client):
    model = OpenAIChatModel("m", provider=OpenAIProvider(openai_client=client))
    return ai.Agent(model, name="a", capabilities=[MeshDurability()])


async def sdk_stream(client, goes_on, **how):
    async for event in run_agent_streamed(sdk_agent(client, **how), "Write.").stream_events():
        if (word := getattr(getattr(event, "data", None), "delta", "")) and not goes_on(word):
            break


async def pydantic_stream(client, goes_on):
    async with pydantic_agent(client).run_stream("Write.") as result:
        async for word in result.stream_text(delta=True):
            if not goes_on(word):
                break


async def graph_stream(client, goes_on):
    chat = ChatOpenAI(api_key="none", base_url=str(client.base_url))
    chat.root_async_client, chat.async_client = client, client.chat.completions

    async def write(state):
        return {"messages": [await chat.ainvoke("Write.")]}

    builder = StateGraph(MessagesState).add_node(write).add_edge(START, "write")
    graph = builder.compile(checkpointer=MeshSaver())
    async for message, _ in stream_graph(graph, {"messages": []}, stream_mode="messages"):
        if message.text and not goes_on(message.text):
            break


async def step_stream(client, goes_on):
    async def write():
        async for chunk in await client.chat.completions.create(
            model="m", messages=[], stream=True
        ):
            if chunk.choices and chunk.choices[0].delta.content:
                yield chunk.choices[0].delta.content

    async for word in current_context().stream_step(write):
        if not goes_on(word):
            break


async def sdk_check(client, word):
    return (await run_agent(sdk_agent(client), word)).final_output


async def pydantic_check(client, word):
    return (await pydantic_agent(client).run(word)).output


async def step_check(client, word):
    return await current_context().step(called, "check", word)


def checked(model, stream, check, on_stop=lambda: None):
    async def run():
        words, task = [], None

        def goes_on(word):
            nonlocal task
            task = task or asyncio.create_task(check(client, word.strip()))
            if task.done() and task.result() == "bad":
                on_stop()
                return False
            words.append(word.strip())
            return True

        async with openai.AsyncOpenAI(base_url=model.url, api_key="none") as client:
            await stream(client, goes_on)
            await task
            await current_context().step(called, "ended")
        return words

    return then_asking(run)


def writing(word, **how):
    def script(body):
        if body.get("stream"):
            # Words that arrive during a check reach the reader with the next one.
            return Reply(" ".join([word] * 20), rambles=True, **how)
        return called("check", body["messages"][-1]["content"])

    return script


STREAMS = [sdk_stream, pydantic_stream, graph_stream, step_stream]


@pytest.mark.parametrize("stream", STREAMS)
@pytest.mark.parametrize("check", [sdk_check, pydantic_check, step_check])
def test_no_word_follows_a_bad_one(model, stream, check):
    # An agent's verdict has to come before the answer's end, which waits for it here.
    end = Hold(None)
    model.script = writing("bad", pause=None if check is step_check else end)
    assert checked(model, stream, check, end.release).finish(lambda *_: "yes") == ["bad"]
    assert CALLS == ["check", "ended"]


def test_a_step_that_ends_before_the_answer_is_replayed(model):
    model.script = writing("bad", pause=(end := Hold(None)))

    async def check(client, word):
        verdict = await step_check(client, word)
        end.release()
        return verdict

    assert checked(model, pydantic_stream, check).finish(lambda *_: "yes") == ["bad"]
    assert CALLS == ["check", "ended"]


@pytest.mark.parametrize("stream", STREAMS)
def test_the_verdict_on_a_lost_answer_is_not_used_for_the_next(model, stream):
    end = Hold(None)
    model.script = writing("bad", pause=end)
    before_the_end = []
    workflow = checked(
        model, stream, sdk_check, lambda: (before_the_end.extend(workflow.ended), end.release())
    )
    workflow.run()
    workflow.cut(len(before_the_end))
    model.script = writing("good")
    assert workflow.finish(lambda *_: "yes") == ["good"] * 20
    assert CALLS.count("check") == 2


def test_a_tripped_input_guardrail_lets_no_word_through(model):
    model.script = writing("bad", pause=(end := Hold(None)))

    @agents.input_guardrail
    async def trip(*_):
        await asyncio.to_thread(end.wait)
        asyncio.get_running_loop().call_soon(end.release)
        return called("trip", agents.GuardrailFunctionOutput(None, tripwire_triggered=True))

    async def run():
        async with openai.AsyncOpenAI(base_url=model.url, api_key="none") as client:
            with pytest.raises(agents.InputGuardrailTripwireTriggered):
                await sdk_stream(client, called, input_guardrails=[trip])

    then_asking(run).finish(lambda *_: "yes")
    assert (CALLS, len(model.requests)) == (["trip"], 1)


def test_a_task_that_waits_for_the_reader_does_not_hold_it_for_ever(warnings):
    agent = Agent("a")

    async def write():
        for word in "abc":
            yield word

    @agent.workflow
    async def read(ctx: Context) -> str:
        ended, task, text = asyncio.Event(), None, ""
        async for word in ctx.stream_step(write):
            task, text = task or asyncio.create_task(ctx.step(ended.wait)), text + word
        ended.set()
        await task
        return text

    with LocalMesh(agents=agent) as mesh:
        assert mesh.client.submit("read").result() == "abc"
    assert "went on after waiting" in warnings.pop()
