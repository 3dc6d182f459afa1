"""pydantic-ai's own suite for durable engines. It builds its agents here, so they run here."""

import asyncio
import functools
import inspect

import pytest
from pydantic_ai.durable_exec.conformance import DurableEngineSuite, EngineRun

from mesh.integrations.pydantic_ai import MeshDurability
from tests.support.frameworks.attempts import Workflow


class Engine:
    name = "stigmesh"

    def durability(self):
        return MeshDurability(retries=0)

    async def run(self, agent, prompt):
        async def body(ctx):
            return (await agent.run(prompt)).output

        self.workflow = Workflow(body)
        return await self.attempt()

    async def recover(self, run, *, after=None):
        if after is not None:
            done = [i for i, step in enumerate(self.workflow.history()) if step.state == "done"]
            self.workflow.cut(done[after])
        return await self.attempt()

    async def attempt(self):
        output = await self.workflow.arun()
        labels = {"done": [], "failed": []}
        for step in self.workflow.history():
            labels[step.state].append(step.label)
        assert labels["done"], "nothing was kept"
        return EngineRun("t", output, units=labels["done"], failed=labels["failed"])


def under_asyncio(suite):
    """Our tests' coroutines run under trio; these need asyncio."""

    def plain(test):
        return functools.wraps(test)(lambda *args, **kwargs: asyncio.run(test(*args, **kwargs)))

    for name, test in inspect.getmembers(suite, inspect.iscoroutinefunction):
        if name.startswith("test_"):
            setattr(suite, name, plain(test))
    return suite


@under_asyncio
class TestMeshDurability(DurableEngineSuite):
    @pytest.fixture
    def engine(self):
        return Engine()
