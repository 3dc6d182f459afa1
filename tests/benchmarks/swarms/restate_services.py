"""The work of `agents.py`, written for Restate. A Python with restate-sdk and hypercorn runs this.

The README's swarm is one workflow, which asks two experts for quotes, has the cheaper one diagnose,
and asks four judges, of which three have to agree. It stores the incident, the fix and the verdict
in its state. Experts and judges are services, because the swarm's agents can be deployed apart too.
The workflow `Inline` calls the same functions as durable steps instead, as one would if they are
all in one program.
"""

import asyncio
import sys
from collections import Counter
from collections.abc import Callable

import restate
from hypercorn.asyncio import serve
from hypercorn.config import Config

FIXES = {"database": "add an index", "network": "reboot the router"}
JUDGES, QUORUM = 4, 3

experts, jurors = restate.Service("Experts"), restate.Service("Jurors")


async def quote(asked: dict) -> int:
    return 1 if asked["expert"] in asked["incident"] else 50


async def diagnose(asked: dict) -> str:
    return FIXES[asked["expert"]]


async def judge(asked: dict) -> str:
    return "rejected" if "reboot" in asked["fix"] else "approved"


def served(service: restate.Service, function: Callable) -> Callable:
    @service.handler(name=function.__name__)
    async def handler(ctx: restate.Context, asked: dict):
        return await function(asked)

    return handler


HANDLERS = {
    quote: served(experts, quote),
    diagnose: served(experts, diagnose),
    judge: served(jurors, judge),
}


def as_call(ctx: restate.Context, function: Callable, **asked: str) -> restate.RestateDurableFuture:
    return ctx.service_call(HANDLERS[function], asked)


def as_step(ctx: restate.Context, function: Callable, **asked: str) -> restate.RestateDurableFuture:
    return ctx.run_typed(function.__name__, function, asked=asked)


def pipeline(name: str, start: Callable) -> restate.Workflow:
    workflow = restate.Workflow(name)

    @workflow.main()
    async def run(ctx: restate.WorkflowContext, incident: str) -> str:
        ctx.set("incident", incident)
        quotes = {each: start(ctx, quote, expert=each, incident=incident) for each in FIXES}
        await restate.gather(*quotes.values())
        _, cheapest = min([(await cost, expert) for expert, cost in quotes.items()])
        fix = await start(ctx, diagnose, expert=cheapest, incident=incident)
        ctx.set("fix", fix)
        votes = await restate.gather(*[start(ctx, judge, fix=fix) for _ in range(JUDGES)])
        [(choice, count)] = Counter([await each for each in votes]).most_common(1)
        if count < QUORUM:
            raise restate.TerminalError("the judges disagree")
        ctx.set("verdict", f"{fix}: {choice}")
        return "done"

    @workflow.handler()
    async def verdict(ctx: restate.WorkflowSharedContext) -> str | None:
        return await ctx.get("verdict")

    return workflow


steps, counter = restate.Workflow("Steps"), restate.VirtualObject("Counter")


async def echo(number: int) -> int:
    """Return the number. Restate would run a plain function in a thread, which is slower."""
    return number


@steps.main(name="run")
async def take_steps(ctx: restate.WorkflowContext, count: int) -> list[int]:
    return [await ctx.run_typed("echo", echo, number=each) for each in range(count)]


@counter.handler()
async def add(ctx: restate.ObjectContext) -> int:
    count = (await ctx.get("count") or 0) + 1
    ctx.set("count", count)
    return count


if __name__ == "__main__":
    config = Config()
    config.bind, config.loglevel = [f"127.0.0.1:{sys.argv[1]}"], "ERROR"
    config.h2_max_concurrent_streams = config.keep_alive_max_requests = 2**31 - 1
    config.keep_alive_timeout = 3600
    swarms = [pipeline("Services", as_call), pipeline("Inline", as_step)]
    asyncio.run(serve(restate.app([experts, jurors, *swarms, steps, counter]), config))
