"""Handlers under concurrency and rate limits; see `simulations/workloads/limits.py`."""

from typing import Any

from mesh.agent import Agent, Context
from simulations.handlers.attempt import ATTEMPT
from simulations.workloads.limits import (
    AUDIT_MS,
    CONCURRENCY,
    CRUNCH,
    FETCH,
    RATE,
    SETTLE,
    WINDOW_S,
    LimitedWork,
)
from simulations.workloads.programs import Stumble


def declare(agent: Agent) -> None:
    """Add the skills to an agent."""
    options: dict[str, Any] = {"slots": 8, "retries": 3, "timeout": 30, "per": "customer"}
    agent.skill(concurrency=CONCURRENCY, **options)(crunch)
    agent.workflow(concurrency=CONCURRENCY, **options)(settle)
    agent.skill(rate=f"{RATE}/{WINDOW_S}s", **options)(fetch)


async def crunch(ctx: Context, customer: str, ms: int) -> None:
    """A plain skill that is sometimes retried."""
    _tell(ctx, CRUNCH, customer, ms, is_start=True)
    await ATTEMPT.get().work(ms)
    _tell(ctx, CRUNCH, customer, ms, is_start=False)
    await ATTEMPT.get().stumble(Stumble(0.1 * (ms < AUDIT_MS)))


async def settle(ctx: Context, customer: str, ms: int) -> None:
    """A workflow that is sometimes suspended or retried."""
    _tell(ctx, SETTLE, customer, ms, is_start=True)
    await ctx.sleep(ms / 1000)
    _tell(ctx, SETTLE, customer, ms, is_start=False)
    await ATTEMPT.get().stumble(Stumble(0.1))


async def fetch(ctx: Context, customer: str, sent_ns: int) -> None:
    """A plain skill that only starts."""
    attempt = ATTEMPT.get()
    attempt.observe(LimitedWork(FETCH, customer, ctx.task, attempt.key[2], True, False, sent_ns))


def _tell(ctx: Context, skill: str, customer: str, ms: int, is_start: bool) -> None:
    attempt = ATTEMPT.get()
    attempt.observe(
        LimitedWork(skill, customer, ctx.task, attempt.key[2], is_start, ms == AUDIT_MS)
    )
