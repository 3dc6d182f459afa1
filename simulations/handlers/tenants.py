"""The workflow that tenants submit, and the skill for whose slots its calls compete."""

from typing import Any

from mesh.agent import Agent, Context
from simulations.clients.tenants import CALL_MS, SLOTS, CallServed
from simulations.handlers.attempt import ATTEMPT
from simulations.workloads.programs import CONTESTED


def declare(agent: Agent) -> None:
    """Add both to an agent."""
    agent.workflow(slots=64, retries=5)(batch)
    agent.skill(slots=SLOTS, retries=5)(contested)


async def batch(ctx: Context, index: int, calls: int) -> Any:
    """Make calls that state neither a priority nor a principal."""
    await ctx.map(CONTESTED, [{"index": index, "call": call} for call in range(calls)])


async def contested(index: int, call: int) -> Any:
    """Occupy a slot for a while."""
    attempt = ATTEMPT.get()
    attempt.observe(CallServed(index, call))
    await attempt.work(attempt.rng.randint(CALL_MS * 3 // 4, CALL_MS * 5 // 4))
