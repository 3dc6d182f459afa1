"""A stopped turn's partial answer does not repeat what its thread has stored."""

import asyncio

import pytest
from langchain_core.language_models import FakeListChatModel
from langchain_core.messages import HumanMessage
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.types import interrupt

from mesh import Agent, Context
from mesh.agent import current_context
from mesh.agent.actors.memory import Memory
from mesh.integrations.langgraph import MeshSaver, run_graph, stopped_answers, stream_graph
from mesh.integrations.langgraph.threads.actor_memory import OwnMemory
from mesh.testing import LocalMesh


def chatbot(stop: str) -> Agent:
    agent = Agent("bot")
    threads = agent.actor("chat", key="thread_id")

    async def say(text):
        return {"messages": await FakeListChatModel(responses=[text]).ainvoke("go")}

    async def route(state):
        await say("day")

    async def look(state):
        return await say("Let me look.")

    async def approve(state):
        interrupt("Go on?")

    async def reply(state):
        said = await say("It is Monday.")
        if stop == "in a node":
            await current_context().ask("Stop?")
        return said

    builder = StateGraph(MessagesState).add_sequence([route, look, approve, reply])
    graph = builder.add_edge(START, "route").compile(MeshSaver(threads))

    @threads.handler(keep_partial="stopped")
    async def chat(ctx: Context, thread_id: str):
        async for token, about in stream_graph(graph, {"messages": "?"}, stream_mode="messages"):
            if about["langgraph_node"] != "route":
                yield token.content
        await ctx.sleep(600)
        await ctx.ask("Stop?")

    @threads.handler
    async def kept(ctx: Context, thread_id: str):
        return (await ctx.memory.pop("stopped", {})).get("content")

    return agent


@pytest.mark.parametrize(("stop", "kept"), [("in a node", "It is Monday."), ("in a replay", None)])
def test_the_text_of_finished_nodes_is_left_out(stop, kept):
    with LocalMesh(agents=[chatbot(stop)], peers=1) as mesh:
        client = mesh.client
        run = client.submit("chat", thread_id="ada")
        mesh.run(30)
        client.answer(client.questions()[0]["id"], "yes")
        mesh.run(700)
        assert "Stop?" in str(client.questions())
        client.cancel(run.id)
        assert client.call("kept", thread_id="ada") == kept


@pytest.mark.parametrize("writes", range(6))
def test_a_kept_answer_reaches_the_thread_once_wherever_the_next_turn_stops(monkeypatch, writes):
    agent = Agent("bot")
    threads = agent.actor("chat", key="thread_id")
    builder = StateGraph(MessagesState).add_node("idle", idle).add_edge(START, "idle")
    graph, write, begun = builder.compile(MeshSaver(threads)), OwnMemory.write, []

    @threads.handler(keep_partial="stopped")
    async def chat(ctx: Context, thread_id: str, text: str):
        state = await run_graph(graph, {"messages": [*await stopped_answers(), text]})
        if text == "first":
            yield "half"
            await ctx.ask("Stop?")
        yield [each.content for each in state["messages"]]

    async def stalling(*given, **named):
        begun.append(ctx := current_context())
        if len(begun) > writes:
            await ctx.sleep(600)
        await write(*given, **named)

    with LocalMesh(agents=[agent], peers=1) as mesh:
        for text in ("first", "second"):
            run = mesh.client.submit("chat", thread_id="ada", text=text)
            mesh.run(5)
            mesh.client.cancel(run.id)
            mesh.run(5)
            monkeypatch.setattr(OwnMemory, "write", stalling if text == "first" else write)
        assert len(begun) > writes
        (said,) = mesh.client.call("chat", thread_id="ada", text="third")
    assert said == ["first", "half", "second", "third"]


@pytest.mark.parametrize(
    ("seconds", "form"), [(5, str), (630, str), (630, HumanMessage), (1230, str), (2430, str)]
)
def test_a_stopped_turns_message_reaches_the_thread_once(monkeypatch, seconds, form):
    """The turn is suspended before its first read, in its router, in its node, and twice after."""
    agent = Agent("bot")
    threads, values = agent.actor("chat", key="thread_id"), OwnMemory.values

    async def pause(state=None):
        await current_context().sleep(600)

    async def route(state):
        await pause()
        return "pause"

    async def stalling(*given):
        monkeypatch.setattr(OwnMemory, "values", values)
        await pause()
        return await values(*given)

    builder = StateGraph(MessagesState).add_node(pause).add_conditional_edges(START, route)
    graph = builder.compile(MeshSaver(threads))

    @threads.handler(keep_partial="stopped", busy="interrupt")
    async def chat(ctx: Context, thread_id: str, text: str):
        state = await run_graph(graph, {"messages": [*await stopped_answers(), form(text)]})
        await pause()
        await pause()
        yield [f"{each.type}: {each.content}" for each in state["messages"]]

    monkeypatch.setattr(OwnMemory, "values", stalling)
    with LocalMesh(agents=[agent], peers=1) as mesh:
        mesh.client.submit("chat", thread_id="ada", text="first")
        mesh.run(seconds)
        (said,) = mesh.client.call("chat", thread_id="ada", text="second")
    assert said == ["human: first", "human: second"]


@pytest.mark.parametrize("is_stored", [False, True])
def test_a_message_is_kept_once_if_a_later_attempt_is_stopped_before_it_has_read_the_thread(
    monkeypatch, is_stored
):
    agent = Agent("bot")
    threads, values, stalled = agent.actor("chat", key="thread_id"), OwnMemory.values, []

    async def pause(state):
        if not stalled:
            await asyncio.Event().wait()

    async def route(state):
        if not is_stored:
            await pause(state)
        return "pause"

    async def stalling(*given):
        monkeypatch.setattr(OwnMemory, "values", values)
        stalled.append(True)
        await asyncio.Event().wait()

    builder = StateGraph(MessagesState).add_node(pause).add_conditional_edges(START, route)
    graph = builder.compile(MeshSaver(threads))

    @threads.handler(keep_partial="stopped", busy="interrupt")
    async def chat(ctx: Context, thread_id: str, text: str):
        state = await run_graph(graph, {"messages": [*await stopped_answers(), text]})
        yield [each.content for each in state["messages"]]

    with LocalMesh(agents=[agent], peers=3) as mesh:
        run = mesh.client.submit("chat", thread_id="ada", text="first")
        mesh.run(5)
        monkeypatch.setattr(OwnMemory, "values", stalling)
        mesh.kill(*mesh.running(run))
        mesh.run(40)
        assert stalled
        assert mesh.client.call("chat", thread_id="ada", text="second") == [["first", "second"]]


def test_a_message_is_kept_if_its_turn_is_stopped_while_it_reads_the_stopped_answers(monkeypatch):
    agent = Agent("bot")
    threads, read = agent.actor("chat", key="thread_id"), Memory.read
    builder = StateGraph(MessagesState).add_node(idle).add_edge(START, "idle")
    graph = builder.compile(MeshSaver(threads))

    async def stalling(*given):
        monkeypatch.setattr(Memory, "read", read)
        await asyncio.Event().wait()

    @threads.handler(keep_partial="stopped", busy="interrupt")
    async def chat(ctx: Context, thread_id: str, text: str):
        state = await run_graph(graph, {"messages": await stopped_answers(then=text)})
        await ctx.sleep(600)
        await ctx.sleep(600)
        yield [each.content for each in state["messages"]]

    monkeypatch.setattr(Memory, "read", stalling)
    with LocalMesh(agents=[agent], peers=1) as mesh:
        for text, seconds in (("reading", 5), ("replayed", 630)):
            mesh.client.submit("chat", thread_id="ada", text=text)
            mesh.run(seconds)
        (said,) = mesh.client.call("chat", thread_id="ada", text="last")
    assert said == ["reading", "replayed", "last"]


@pytest.mark.parametrize("seconds", [630, 2430])
@pytest.mark.parametrize("form", ["list", "then", "task"])
def test_the_message_of_a_turns_second_run_reaches_the_thread_once(form, seconds):
    """That run is suspended twice before it stores its input, and the turn three times after."""
    agent = Agent("bot")
    threads = agent.actor("chat", key="thread_id")

    async def route(state):
        for _ in range(2 if state["messages"][-1].content == "second" else 0):
            await current_context().sleep(600)
        return "idle"

    async def messages(text):
        if form == "list":
            return [*await stopped_answers(), text]
        reading = stopped_answers(then=text)
        return await (asyncio.create_task(reading) if form == "task" else reading)

    builder = StateGraph(MessagesState).add_node(idle).add_conditional_edges(START, route)
    graph = builder.compile(MeshSaver(threads))

    @threads.handler(keep_partial="stopped", busy="interrupt")
    async def chat(ctx: Context, thread_id: str, texts: list[str], pauses: int = 0):
        for text in texts:
            state = await run_graph(graph, {"messages": await messages(text)})
        for _ in range(pauses):
            await ctx.sleep(600)
        yield [each.content for each in state["messages"]]

    with LocalMesh(agents=[agent], peers=1) as mesh:
        mesh.client.submit("chat", thread_id="ada", texts=["first", "second"], pauses=3)
        mesh.run(seconds)
        (said,) = mesh.client.call("chat", thread_id="ada", texts=["third"])
    assert said == ["first", "second", "third"]


async def idle(state):
    pass
