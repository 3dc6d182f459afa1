"""One question to a scripted endpoint, through each framework and its real client."""

import json

import agents
import openai
import pydantic_ai
from langchain_openai import ChatOpenAI
from langgraph.graph import START, MessagesState, StateGraph
from pydantic_ai.models.openai import OpenAIChatModel
from pydantic_ai.providers.openai import OpenAIProvider

from mesh.integrations.langgraph import MeshSaver, run_graph
from mesh.integrations.openai_agents import run_agent
from mesh.integrations.pydantic_ai import MeshDurability


def client_of(url):
    return openai.AsyncOpenAI(base_url=url, api_key="none", max_retries=0)


async def with_pydantic_ai(url, max_tokens=None, output=None):
    async with client_of(url) as client:
        agent = pydantic_ai.Agent(
            OpenAIChatModel("m", provider=OpenAIProvider(openai_client=client)),
            name="a",
            output_type=pydantic_ai.PromptedOutput(output) if output else str,
            retries=0,
            model_settings={"max_tokens": max_tokens} if max_tokens else None,
            capabilities=[MeshDurability()],
        )
        return (await agent.run("go")).output


async def with_openai_agents(url, max_tokens=None, output=None):
    async with client_of(url) as client:
        model = agents.OpenAIChatCompletionsModel("m", client)
        settings = agents.ModelSettings(max_tokens=max_tokens)
        agent = agents.Agent("a", model=model, model_settings=settings, output_type=output)
        return (await run_agent(agent, "go")).final_output


async def with_langgraph(url, max_tokens=None, output=None):
    async def node(state):
        return {"messages": [await chat.ainvoke("go")]}

    async def parsing(state):
        return {"messages": [json.dumps(json.loads((await chat.ainvoke("go")).content))]}

    async with openai.DefaultAsyncHttpxClient() as http:
        chat = ChatOpenAI(
            model="m", base_url=url, api_key="none", max_retries=0, max_tokens=max_tokens,
            http_async_client=http,
        )  # fmt: skip
        builder = StateGraph(MessagesState).add_node("node", parsing if output else node)
        graph = builder.add_edge(START, "node").compile(checkpointer=MeshSaver())
        text = (await run_graph(graph, {"messages": []}))["messages"][0].content
        return output.model_validate_json(text) if output else text


FRAMEWORKS = [with_pydantic_ai, with_openai_agents, with_langgraph]
