"""The same clerk in each framework, for real peers."""

import os
from pathlib import Path

import agents
import openai
import pydantic_ai
from langchain_openai import ChatOpenAI
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.prebuilt import ToolNode, tools_condition
from langgraph.types import interrupt
from pydantic_ai.models.openai import OpenAIChatModel
from pydantic_ai.providers.openai import OpenAIProvider

from mesh import Agent
from mesh.integrations.durable.metering import set_price
from mesh.integrations.langgraph import MeshSaver
from mesh.integrations.pydantic_ai import MeshDurability

MODEL = "gpt-4o"
WHERE = {"base_url": os.environ["SCRIPTED_URL"], "api_key": "none"}
set_price("our-own", input=1000, output=2000)
agent = Agent("clerks")


def note(path: str, text: str) -> str:
    """Writes a line."""
    with Path(path).open("a") as file:
        print(text, file=file)
    return f"noted {text}"


pydantic_clerk = pydantic_ai.Agent(
    OpenAIChatModel(MODEL, provider=OpenAIProvider(**WHERE)),
    name="pydantic_ai",
    tools=[note, pydantic_ai.Tool(note, name="sign", requires_approval=True)],
    capabilities=[MeshDurability()],
)
agent.add(pydantic_clerk)

sdk_clerk = agents.Agent(
    "openai_agents",
    model=agents.OpenAIChatCompletionsModel(MODEL, openai.AsyncOpenAI(**WHERE)),
    model_settings=agents.ModelSettings(include_usage=True),
    tools=[
        agents.function_tool(note),
        agents.function_tool(note, name_override="sign", needs_approval=True),
    ],
)
agent.add(sdk_clerk)


def sign(path: str, text: str) -> str:
    """Writes a line, if people agree."""
    return note(path, text) if interrupt("May langgraph call sign?") == "yes" else "denied"


chat = ChatOpenAI(model=MODEL, stream_usage=True, **WHERE).bind_tools([note, sign])


class State(MessagesState):
    prompt: str


def think(state: State):
    return {"messages": [chat.invoke([state["prompt"], *state["messages"]])]}


async def think_async(state: State):
    return {"messages": [await chat.ainvoke([state["prompt"], *state["messages"]])]}


for name, node in (("langgraph", think), ("langgraph_async", think_async)):
    builder = StateGraph(State).add_node("think", node).add_node(ToolNode([note, sign]))
    builder.add_edge(START, "think").add_edge("tools", "think")
    builder.add_conditional_edges("think", tools_condition)
    agent.add(builder.compile(checkpointer=MeshSaver()), name)


@agent.skill
async def pydantic_ai_stream(prompt: str) -> str:
    async with pydantic_clerk.run_stream(prompt) as result:
        return await result.get_output()


@agent.skill
async def openai_agents_stream(prompt: str) -> str:
    result = agents.Runner.run_streamed(sdk_clerk, prompt)
    async for _ in result.stream_events():
        pass
    return result.final_output


@agent.skill
def langgraph_stream(prompt: str) -> str:
    return "".join(chunk.content for chunk in chat.stream(prompt))


@agent.skill
async def langgraph_async_stream(prompt: str) -> str:
    return "".join([chunk.content async for chunk in chat.astream(prompt)])


@agent.skill
def pydantic_ai_sync(prompt: str) -> str:
    return pydantic_clerk.run_sync(prompt).output


@agent.skill(retries=0)
def ask_model(model: str, max_tokens: int | None = None) -> str:
    return ChatOpenAI(model=model, max_tokens=max_tokens, **WHERE).invoke("go").content


@agent.skill
async def blocks() -> str:
    return chat.invoke("go").content
