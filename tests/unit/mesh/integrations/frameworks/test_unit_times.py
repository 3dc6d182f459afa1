"""A unit's step has its real duration, although other steps lie within it."""

import msgspec
import pytest

from mesh import Agent, Context
from mesh.agent.records.step_records import Noted
from mesh.integrations.durable import units
from mesh.testing import LocalMesh
from tests.support.frameworks.attempts import Workflow


def test_a_fork_from_inside_a_unit_runs_that_unit_again():
    agent, values = Agent("a"), iter(["first", "second"])

    async def look():
        return next(values)

    @agent.workflow
    async def flow(ctx: Context):
        async def tool():
            await ctx.sleep(2)
            return await ctx.step(look)

        with units.run("run"):
            return await units.kept("tool", "", tool)

    with LocalMesh(agents=[agent], peers=1) as mesh:
        run = mesh.client.submit("flow")
        assert run.result() == "first"
        steps = {step["name"]: step for step in mesh.client.steps(run.id)}
        assert steps["tool"]["seconds"] == pytest.approx(2, abs=0.5)  # in virtual time
        fork = mesh.client.fork(run.id, steps["look"]["place"])["task"]
        mesh.run(10)
        assert mesh.client.steps(fork, steps["tool"]["place"])[0]["value"] == "second"


def test_a_run_from_before_the_upgrade_records_its_units_as_it_did():
    async def body(ctx):
        with units.run("run"):
            await units.kept("tool", "", lambda: ctx.step(int))

    workflow = Workflow(body)
    workflow.mesh_version = 0
    workflow.run()
    (kept,) = [each for each in workflow.asked if getattr(each, "label", "") == "tool"]
    assert kept.body == Noted("done", msgspec.Raw(b"\0")).body()
