"""The real handlers of `workloads/fallbacks.py`, and their callers."""

import random
from functools import partial
from typing import Any

from mesh.agent import Agent, Bid, Context, current_context
from mesh.agent.failures.outages import Outage, blame_provider, mark
from protocols.tasks.commands import TaskSpec
from simulations.clients.callers import Callers
from simulations.handlers.attempt import ATTEMPT
from simulations.workloads import fallbacks
from simulations.workloads.programs import encoded
from simulations.world.world import World

FAILING = 0.7


async def book(agent: str) -> str:
    """Have an effect, and return its key."""
    attempt, context = ATTEMPT.get(), current_context()
    assert context is not None, "it is a step"
    attempt.observe(fallbacks.Booked(*attempt.key[1:], agent, context.idempotency_key))
    await attempt.work(attempt.rng.randint(1, 200))
    return context.idempotency_key


async def unbook(agent: str, key: str) -> None:
    """Undo an effect."""
    attempt = ATTEMPT.get()
    attempt.observe(fallbacks.Booked(*attempt.key[1:], agent, key, is_undone=True))
    await attempt.work(attempt.rng.choice((1, 300, 1_500)))


def consult(agent: str, index: int) -> None:
    """Fail in one of three ways, if this agent does at this task."""
    rng = random.Random(f"{agent} {index}")
    if agent == fallbacks.RELIABLE or rng.random() >= FAILING:
        return
    error, way = ConnectionError("it has no answer"), rng.choice(("own", "credit", "outage"))
    ATTEMPT.get().cover(f"a rival fails: {way}")
    if way == "credit":
        blame_provider(error, "simulated", may_pass=False)
    elif way == "outage":
        mark(error, Outage("simulated"))
    raise error


async def request(agent: str, index: int) -> None:
    """Fail as a step."""
    consult(agent, index)


def declare(agent: Agent) -> None:
    """Give a specialist the three workflows."""
    for skill in fallbacks.SKILLS:
        _declare(agent, skill)


def _declare(agent: Agent, skill: str) -> None:
    name = agent.name

    @agent.workflow(
        name=skill, retries=fallbacks.RETRIES, timeout=20, provider_wait=3, strict=True,
        fallback=skill == fallbacks.UNDOING,
    )  # fmt: skip
    async def run(ctx: Context, index: int) -> Any:
        await ctx.sleep(0.1 * len(name))  # No other agent can replay this.
        for _ in range(0 if skill == fallbacks.READING else 2):
            key = await ctx.step(book, name)
            ctx.compensate(unbook, name, key)
            ATTEMPT.get().observe(fallbacks.BookingSeen(ctx.task, name, key))
        if index % 2:
            consult(name, index)
        else:
            await ctx.step(request, name, index)
        return {"index": index, "by": skill}

    agent.quote(run)(lambda: Bid(cost=fallbacks.COSTS[name]))


def plan_orders(
    count: int, callers: Callers, world: World, duration_ns: int, rng: random.Random
) -> None:
    """Plan submissions, some with deadlines that pass while a run falls back."""

    def submit(spec: TaskSpec) -> None:
        if homes := world.homes:
            callers.submit(world, rng.choice(homes), (spec,))

    for _ in range(count):
        spec = TaskSpec(
            skill=rng.choice((*fallbacks.SKILLS, fallbacks.UNDOING)),
            input=encoded({"index": rng.getrandbits(40)}),
            deadline_ms=rng.randint(1_000, 4_000) if rng.random() < 0.2 else 0,
        )
        world.after(rng.randrange(duration_ns), partial(submit, spec))
