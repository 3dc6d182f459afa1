"""Strict workflows on a worker's real event loop, and how their attempts end."""

import asyncio
from typing import Any

from mesh.agent import Context
from tests.support.workers.custody import Custody, decode


def strict(body):
    async def flow(ctx: Context) -> Any:
        return await body(ctx)

    custody = Custody(flow, upper=lambda text: text.upper(), never=Custody.OPEN)
    custody.become(flow, strict=True)
    return custody


def value_of(custody, loop):
    end = custody.attempt_in_worker(loop)
    assert (end.status, end.workflow.warnings) == ("ok", []), end
    return decode(end.value)


def awaited(custody, loop):
    end = custody.attempt_in_worker(loop)
    assert end.status == "away", end
    return sorted(decode(end.value))


async def rounds(count):
    """Takes longer than the scheduler's own rounds, as I/O does."""
    for _ in range(count * 100):
        await asyncio.sleep(0)


def cancel(custody: Custody) -> None:
    """What the leader does when a run with undo steps is cancelled."""
    opened = [step for step in custody.steps.values() if step.state == "open"]
    for step in sorted(opened, key=lambda step: step.place != "undo"):
        custody.withdraw(step.place, step.kind, step.label)
