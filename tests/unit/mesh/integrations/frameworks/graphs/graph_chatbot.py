"""A LangGraph chatbot with tools, approvals and a store, for real peers."""

import os
from collections.abc import AsyncIterator
from typing import Any

from langchain_openai import ChatOpenAI
from langgraph.checkpoint.conformance import checkpointer_test, validate
from langgraph.config import get_store
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.prebuilt import ToolNode, tools_condition
from langgraph.types import interrupt

from mesh import Agent, Context
from mesh.agent import current_context
from mesh.integrations.langgraph import MeshSaver, MeshStore, stopped_answers, stream_graph

INDEX = {"dims": 3, "embed": lambda texts: [[*map(each.count, "xyz")] for each in texts]}

agent = Agent("chatbot")
threads = agent.actor("chat", key="thread_id")
saver, store = MeshSaver(threads), MeshStore(agent, index=INDEX)


def remember(fact: str) -> str:
    """Counts how often a fact was approved."""
    if interrupt(f"Remember {fact}?", response_schema=bool):
        known = get_store().get(("facts",), fact)
        get_store().put(("facts",), fact, {"times": known.value["times"] + 1 if known else 1})
    return "[noted]"


async def step_aside() -> str:
    """Lets other turns run until a person answers."""
    async with (ctx := current_context()).actor.released():
        return await ctx.ask("Go on?")


TOOLS = [remember, step_aside]
model = ChatOpenAI(model="gpt-4o", base_url=os.environ["SCRIPTED_URL"], api_key="none")


def chatbot(state: MessagesState):
    return {"messages": [model.bind_tools(TOOLS).invoke(state["messages"])]}


builder = StateGraph(MessagesState).add_node(chatbot).add_node(ToolNode(TOOLS))
builder.add_edge(START, "chatbot").add_edge("tools", "chatbot")
graph = builder.add_conditional_edges("chatbot", tools_condition).compile(saver, store=store)


async def chat(ctx: Context, thread_id: str, text: str) -> AsyncIterator[str]:
    async for token, _ in stream_graph(graph, {"messages": text}, stream_mode="messages"):
        if token.content:
            yield token.content


@threads.handler(keep_partial="stopped", strict=True)
async def keeping(ctx: Context, thread_id: str, text: str) -> AsyncIterator[str]:
    async for part in chat(ctx, thread_id, [*await stopped_answers(), text]):
        yield part


async def transcript(ctx: Context, thread_id: str) -> list[str]:
    state = await graph.aget_state({"configurable": {"thread_id": thread_id}})
    return [each.content for each in state.values.get("messages", ())]


threads.handler(strict=True)(chat)
threads.handler(name="cut_in", busy="interrupt")(chat)
threads.query(transcript)


@agent.workflow
async def copy(ctx: Context, source: str, target: str) -> list[str]:
    await saver.acopy_thread(source, target)
    return await transcript(ctx, target)


@agent.workflow(retries=0)
async def conformance(ctx: Context) -> dict[str, Any]:
    @checkpointer_test(name="MeshSaver")
    async def savers():
        yield saver

    results = (await validate(savers)).results
    return {name: [each.tests_passed, each.failures] for name, each in results.items()}


@agent.workflow(strict=True)
async def use_store(ctx: Context, method: str, given: list, named: dict) -> Any:
    given = [tuple(each) if isinstance(each, list) else each for each in given]
    found = await getattr(store, method)(*given, **named)
    if method == "asearch":
        return [each.key for each in found]
    return getattr(found, "value", found)
