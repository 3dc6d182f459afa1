"""What the integrations share."""

import asyncio
import subprocess
import sys

import pytest

from mesh.agent import Refused, StepFailed
from mesh.integrations.durable import units
from mesh.integrations.durable.failures import DETAILS_LIMIT
from tests.integrations.frameworks.attempts import Workflow


def test_units_keep_their_values_in_whatever_order_they_start():
    order, ran = ["a", "b"], []

    async def unit(name):
        async def body():
            ran.append(name)
            return name

        return await units.kept("unit", name, body)

    async def handler(ctx):
        with units.run("run"):
            return await asyncio.gather(*map(unit, order))

    workflow = Workflow(handler)
    assert workflow.run() == ["a", "b"]
    order.reverse()
    assert workflow.run() == ["b", "a"]
    assert ran == ["a", "b"]


def raising(error):
    errors = [error]

    async def body():
        raise errors.pop()

    return Workflow(lambda ctx: units.kept("unit", "", body))


@pytest.mark.parametrize(
    ("error", "kind"),
    [
        (KeyError("k"), KeyError),
        (Refused("Some", "why"), Refused),
        (ExceptionGroup("both", [ValueError()]), StepFailed),
        (ValueError("x" * DETAILS_LIMIT), StepFailed),
    ],
)
def test_an_error_has_the_same_type_the_first_time_and_in_a_replay(error, kind):
    workflow, texts = raising(error), set()
    for _ in range(2):
        with pytest.raises(kind) as caught:
            workflow.run()
        texts.add(str(caught.value))
    assert len(texts) == 1


@pytest.mark.parametrize(
    "details", [7, [["builtins.Exception", "builtins.SystemExit"], "", [], {}]]
)
def test_a_record_that_names_no_known_error_is_a_failed_step(details):
    workflow = raising(KeyError())
    with pytest.raises(KeyError):
        workflow.run()
    workflow.end(workflow.ended[0], details, "Odd")
    with pytest.raises(StepFailed, match="Odd"):
        workflow.run()


@pytest.mark.parametrize("extra", ["pydantic-ai", "langgraph", "openai-agents"])
def test_a_missing_framework_names_its_extra(extra):
    code = (
        "import sys; sys.modules.update(pydantic_ai=None, langchain_core=None, agents=None);"
        f"import mesh.integrations.{extra.replace('-', '_')}"
    )
    ran = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=False)
    assert f"pip install 'stigmesh[{extra}]'" in ran.stderr
