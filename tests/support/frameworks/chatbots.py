"""One turn of the same chatbot in pydantic-ai and the Agents SDK, streamed and not streamed.

Each is an async generator of the answer's text. The tool `pay` needs an approval.
"""

import agents
import openai
import pydantic_ai
from openai.types.responses import ResponseTextDeltaEvent
from pydantic_ai import PartDeltaEvent, PartStartEvent
from pydantic_ai.models.openai import OpenAIChatModel
from pydantic_ai.providers.openai import OpenAIProvider

from mesh.integrations.openai_agents import MeshSession, run_agent, run_agent_streamed
from mesh.integrations.pydantic_ai import MeshDurability, MeshHistory

agents.set_tracing_disabled(True)


def client_of(url):
    # Loading certificates would take most of a test's time, and the endpoint has no TLS.
    http = openai.DefaultAsyncHttpxClient(verify=False)
    return openai.AsyncOpenAI(base_url=url, api_key="none", max_retries=0, http_client=http)


def pydantic_bot(client, tool, **history):
    return pydantic_ai.Agent(
        OpenAIChatModel("gpt-4o", provider=OpenAIProvider(openai_client=client)),
        name="bot",
        system_prompt="Be kind.",
        tools=[
            pydantic_ai.Tool(tool, name="look"),
            pydantic_ai.Tool(tool, name="pay", requires_approval=True),
        ],
        capabilities=[MeshDurability(), MeshHistory(**history)],
    )


def sdk_bot(client, tool):
    return agents.Agent(
        "bot",
        instructions="Be kind.",
        model=agents.OpenAIChatCompletionsModel("gpt-4o", client),
        tools=[
            agents.function_tool(tool, name_override="look", failure_error_function=None),
            agents.function_tool(tool, name_override="pay", needs_approval=True),
        ],
    )


async def pydantic_run(client, tool, text, **how):
    yield (await pydantic_bot(client, tool, **how).run(text)).output


async def pydantic_stream(client, tool, text, **how):
    async with pydantic_bot(client, tool, **how).run_stream(text) as result:
        async for delta in result.stream_text(delta=True):
            yield delta


async def pydantic_events(client, tool, text, **how):
    async with pydantic_bot(client, tool, **how).run_stream_events(text) as events:
        async for event in events:
            match event:
                case PartStartEvent(part=pydantic_ai.TextPart(content=delta)):
                    yield delta
                case PartDeltaEvent(delta=pydantic_ai.TextPartDelta(content_delta=delta)):
                    yield delta


async def sdk_run(client, tool, text, limit=None, **how):
    session = MeshSession(session_settings={"limit": limit})
    yield (await run_agent(sdk_bot(client, tool), text, session=session, **how)).final_output


async def sdk_stream(client, tool, text, limit=None, **how):
    session = MeshSession(session_settings={"limit": limit})
    result = run_agent_streamed(sdk_bot(client, tool), text, session=session, **how)
    async for event in result.stream_events():
        if event.type == "raw_response_event" and isinstance(event.data, ResponseTextDeltaEvent):
            yield event.data.delta


STREAMING = [pydantic_stream, pydantic_events, sdk_stream]
BOTS = [pydantic_run, sdk_run, *STREAMING]


def said(body):
    """The messages of a request after the system prompt. Asserts that OpenAI would accept them."""
    system, *messages = body["messages"]
    assert system["content"] == "Be kind."
    texts, open_calls = [], []
    for message in messages:
        if message["role"] == "tool":
            open_calls.remove(message["tool_call_id"])
        else:
            assert not open_calls
            open_calls = [each["id"] for each in message.get("tool_calls", ())]
        texts += [message["content"]] if message.get("content") else []
        texts += [f"{each['function']['name']}()" for each in message.get("tool_calls", ())]
    assert not open_calls
    return texts
