"""Runs rounds of concurrent tool calls on a context, through each framework.

A tool is a function of the context. One whose name is ``book`` needs an approval.
"""

import inspect

import agents
import pydantic_ai
from langchain_core.messages import AIMessage
from langchain_core.tools import tool
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.prebuilt import ToolNode, tools_condition
from langgraph.runtime import get_runtime
from langgraph.types import interrupt
from openai.types.responses import Response
from pydantic_ai.models.function import FunctionModel

from mesh.integrations.langgraph import MeshSaver, run_graph
from mesh.integrations.openai_agents import run_agent
from mesh.integrations.pydantic_ai import MeshDurability


def adapted(function, find, annotation=None):
    def plain(run=None):
        return function(find(run))

    async def waiting(run=None):
        return await function(find(run))

    wrapper = waiting if inspect.iscoroutinefunction(function) else plain
    wrapper.__name__ = wrapper.__doc__ = function.__name__
    wrapper.__annotations__ = {"run": annotation} if annotation else {}
    return wrapper


def next_names(rounds, done):
    names = ([getattr(each, "__name__", each) for each in calls] for calls in rounds)
    return next((calls for calls in names if calls[0] not in done), [])


class Rounds(agents.Model):
    def __init__(self, rounds):
        self.rounds = rounds

    async def get_response(self, input, **_):
        text = {"type": "output_text", "text": "done"}
        output = [
            {"type": "function_call", "call_id": name, "name": name, "arguments": "{}"}
            for name in next_names(self.rounds, {each.get("call_id") for each in input})
        ] or [{"type": "message", "id": "m", "role": "assistant", "content": [text]}]
        return agents.ModelResponse(Response.construct(output=output).output, agents.Usage(), None)

    def stream_response(self, *_, **__):
        raise AssertionError("it does not stream")


def openai_agent(*rounds):
    tools = [
        agents.function_tool(
            adapted(each, lambda run: run.context, agents.RunContextWrapper),
            needs_approval=each.__name__ == "book",
            failure_error_function=None,
        )
        for calls in rounds
        for each in calls
    ]
    return agents.Agent("desk", model=Rounds(rounds), tools=tools)


async def openai_tools(context, *rounds):
    await run_agent(openai_agent(*rounds), "go", context=context)


async def pydantic_tools(context, *rounds):
    async def model(messages, info):
        done = {getattr(part, "tool_name", "") for each in messages for part in each.parts}
        calls = [pydantic_ai.ToolCallPart(name, {}, name) for name in next_names(rounds, done)]
        return pydantic_ai.ModelResponse(calls or [pydantic_ai.TextPart("done")])

    tools = [
        pydantic_ai.Tool(
            adapted(each, lambda run: run.deps, pydantic_ai.RunContext),
            requires_approval=each.__name__ == "book",
        )
        for calls in rounds
        for each in calls
    ]
    durable = [MeshDurability()]
    agent = pydantic_ai.Agent(FunctionModel(model), name="desk", tools=tools, capabilities=durable)
    await agent.run("go", deps=context)


def in_graph(function):
    def find(_):
        if function.__name__ == "book":
            interrupt("Book?")
        return get_runtime().context

    return adapted(function, find)


async def graph_tools(context, *rounds):
    async def model(state):
        names = next_names(rounds, {each.name for each in state["messages"]})
        calls = [{"name": name, "id": name, "args": {}} for name in names]
        return {"messages": [AIMessage("", tool_calls=calls)]}

    tools = ToolNode([tool(in_graph(each)) for calls in rounds for each in calls])
    builder = StateGraph(MessagesState).add_node(model).add_node(tools).add_edge(START, "model")
    builder.add_conditional_edges("model", tools_condition).add_edge("tools", "model")
    await run_graph(builder.compile(MeshSaver()), {"messages": []}, context=context)


def graph_of(*rounds):
    builder, before = StateGraph(MessagesState), START
    for calls in rounds:
        for each in calls:
            builder.add_node(in_graph(each)).add_edge(before, each.__name__)
        before = [each.__name__ for each in calls]
    return builder


async def graph_nodes(context, *rounds):
    await run_graph(graph_of(*rounds).compile(MeshSaver()), {"messages": []}, context=context)


FRAMEWORKS = [openai_tools, pydantic_tools, graph_tools, graph_nodes]
