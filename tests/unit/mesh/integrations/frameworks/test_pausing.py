"""A framework's run waits between its model calls and tools while it is paused."""

import asyncio

from msgspec.structs import replace

from mesh.agent import Context
from mesh.agent.jobs.children import Children
from mesh.agent.workflow import step_runner
from tests.support.frameworks.attempts import Workflow
from tests.support.frameworks.pydantic_agent import agent_of, output


def test_a_paused_agent_calls_no_tool_until_it_is_resumed(monkeypatch):
    keep, follow = Children.keep, Context._follow_handler  # noqa: SLF001

    async def keep_paused(*arguments):
        seen.append(len(ran))
        return replace(await keep(*arguments), is_paused=len(seen) < 20)

    def follow_with_timers(*arguments, **options):
        return follow(*arguments, **options, after=asyncio.get_running_loop().call_later)

    monkeypatch.setattr(Children, "keep", keep_paused)
    monkeypatch.setattr(Context, "_follow_handler", follow_with_timers)
    monkeypatch.setattr(step_runner, "PAUSED_S", 0.001)
    asked, ran, seen = [], [], []
    agent = agent_of(("look", {"at": "a"}), ("look", {"at": "b"}), asked=asked)

    @agent.tool_plain
    async def look(at: str) -> str:
        ran.append(at)
        return at

    workflow = Workflow(lambda ctx: output(agent))
    assert workflow.run() == "a b"
    assert seen[:20] == [0] * 20
    assert (asked, sorted(ran)) == (["clerk"] * 2, ["a", "b"])
