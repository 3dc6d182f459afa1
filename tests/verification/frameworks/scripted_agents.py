"""Agents whose models call each tool once, in order, and then answer with all that they were told.

Each function returns a coroutine function that runs its agent on a prompt. The agent's callbacks
call `heard` with their names.
"""

import agents
import pydantic_ai
from openai.types.responses import ResponseFunctionToolCall, ResponseOutputMessage
from pydantic_ai.capabilities import Hooks
from pydantic_ai.models.function import FunctionModel

from mesh.integrations.openai_agents import run_agent
from mesh.integrations.pydantic_ai import MeshDurability


async def _script(messages, info):
    if (turn := len(messages) // 2) < len(tools := info.function_tools):
        return pydantic_ai.ModelResponse([pydantic_ai.ToolCallPart(tools[turn].name, {})])
    text = "+".join(each.parts[-1].content for each in messages[::2])
    return pydantic_ai.ModelResponse([pydantic_ai.TextPart(text)])


def of_pydantic_ai(name, tools, heard=None, is_durable=True):
    async def before(ctx, *, call, tool_def, args):
        heard(f"before {call.tool_name}")
        return args

    async def validate(output: str) -> str:
        heard(f"after {name}")
        return output

    capabilities = [Hooks(before_tool_execute=before)] * bool(heard) + [
        MeshDurability()
    ] * is_durable
    agent = pydantic_ai.Agent(
        FunctionModel(_script), name=name, tools=tools, capabilities=capabilities
    )
    if heard:
        agent.output_validator(validate)

    async def run(prompt):
        return (await agent.run(prompt)).output

    return run


class _Model(agents.Model):
    stream_response = None

    async def get_response(self, *, input, tools, **_):
        if (turn := len(input) // 2) < len(tools):
            name = tools[turn].name
            item = ResponseFunctionToolCall(
                type="function_call", name=name, call_id=name, arguments="{}"
            )
        else:
            text = "+".join(each.get("content") or each["output"] for each in input[::2])
            content = [{"type": "output_text", "text": text, "annotations": []}]
            item = ResponseOutputMessage(
                id="1", type="message", role="assistant", status="completed", content=content
            )
        return agents.ModelResponse([item], agents.Usage(), None)


def of_agents_sdk(name, tools, heard=None, is_durable=True):
    class Hearing(agents.AgentHooks):
        async def on_tool_start(self, context, agent, tool):
            heard(f"before {tool.name}")

        async def on_end(self, context, agent, output):
            heard(f"after {name}")

    tools = [agents.function_tool(each, failure_error_function=None) for each in tools]
    agent = agents.Agent(name, model=_Model(), tools=tools, hooks=heard and Hearing())

    async def run(prompt):
        start, config = (
            run_agent if is_durable else agents.Runner.run,
            agents.RunConfig(tracing_disabled=True),
        )
        return (await start(agent, prompt, run_config=config)).final_output

    return run


BUILDERS = [of_pydantic_ai, of_agents_sdk]
