"""The real handlers of `workloads/quotes.py`, whose quotes are slow and now and then broken."""

import random
from functools import partial
from typing import Any

from mesh.agent import Agent, Bid, Context
from mesh.definitions.limits import AMOUNT_LIMIT
from protocols.scores import MILLION
from protocols.tasks.bounds import Terms
from protocols.tasks.commands import TaskSpec
from simulations.clients.callers import Callers
from simulations.handlers import rivals
from simulations.handlers.attempt import ATTEMPT
from simulations.workloads import quotes
from simulations.workloads.programs import Stumble, encoded
from simulations.world.world import World

BATCH_MOST = 8


def specialist(name: str, takes_orders: bool = False) -> Agent:
    """Return the agent of this name."""
    agent = Agent(name)
    if takes_orders:
        rivals.declare(agent)

    @agent.skill(name=quotes.SKILL, slots=2, retries=4, timeout=10)
    async def advise(ctx: Context, index: int, private: str) -> Any:
        attempt = ATTEMPT.get()
        attempt.observe(quotes.Advised(ctx.task, name, index))
        await attempt.work(attempt.rng.randint(1, 400))
        await attempt.stumble(Stumble(0.7 if name == "braggart" else 0.05))
        return {"index": index, "by": quotes.SKILL}

    @agent.quote(advise, timeout=0.3)
    async def quote(ctx: Context, index: int) -> Bid | None:
        attempt = ATTEMPT.get()
        async with ctx.reserve(tokens=5):
            await attempt.work(attempt.rng.choice((0, 0, 50)))
            ctx.spend(tokens=1)
        await attempt.stumble(Stumble(0.03, attempt.rng.choice(("hangs", "raises"))))
        attempt.observe(quotes.Quoted(ctx.task, name))
        cost = quotes.cost_of(name, index)
        return None if cost is None else Bid(cost=cost)

    return agent


def plan_questions(
    load: quotes.QuoteLoad, callers: Callers, world: World, duration_ns: int, rng: random.Random
) -> None:
    """Plan submissions with limits, priorities and deadlines, on and off the fast path."""

    def submit(specs: tuple[TaskSpec, ...]) -> None:
        if homes := world.homes:
            callers.submit(world, rng.choice(homes), specs, rng.choice(("submitted", "awaited")))

    limited = Terms(
        max_cost=round(quotes.MAX_COST * MILLION), budget=(AMOUNT_LIMIT - 1, *[AMOUNT_LIMIT] * 3)
    )
    for _ in range(load.submissions):
        first, priority = rng.getrandbits(40), rng.choice((0, 0, 3))
        deadline_ms = rng.randint(20, 500) if rng.random() < 0.1 else 0
        specs = tuple(
            TaskSpec(
                skill=quotes.SKILL,
                input=encoded({"index": index, "private": "for the winner"}),
                priority=priority,
                deadline_ms=deadline_ms,
                terms=limited if quotes.is_limited(index) else None,
            )
            for index in range(first, first + 3 * rng.randint(1, BATCH_MOST), 3)
        )
        world.after(rng.randrange(duration_ns), partial(submit, specs))
    rivals.plan_orders(load.orders, callers, world, duration_ns, rng)
