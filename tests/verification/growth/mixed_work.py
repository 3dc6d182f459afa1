"""One round of every common kind of work. Its ids and keys are new, and it deletes its entries."""

from collections.abc import AsyncIterator

import pytest

from mesh import Agent, Bid, Context, TaskFailed

agent = Agent("office")
visits = agent.actor("visits", key="name", expire="1h")
repair = agent.add_queue("repair")


@agent.skill
async def double(number: int) -> int:
    return 2 * number


@agent.skill(retries=1)
async def broken(number: int) -> None:
    raise ValueError(number)


@agent.skill
async def spell(number: int) -> AsyncIterator[str]:
    for digit in str(number):
        yield digit


@agent.skill
async def judge(fix: str) -> str:
    return "approved"


@agent.workflow
async def order(ctx: Context, number: int) -> int:
    await ctx.step(abs, number)
    await ctx.spend(usd=0.01)
    await ctx.map(double, [{"number": number}, {"number": -number}])
    await ctx.sleep(0.5)
    await ctx.ask(f"May order {number} go out?", options=["yes", "no"])
    return await ctx.receive("paid", type=int)


@visits.handler
async def visit(ctx: Context, name: str) -> None:
    await ctx.memory.set("count", await ctx.memory.get("count", 0) + 1)


@agent.subscribe("orders", name="billing", strict=True)
async def bill(ctx: Context, number: int) -> None:
    await ctx.board.increment("billed")


@agent.on("incidents/", strict=True)
async def diagnose(ctx: Context, value: int) -> None:
    await ctx.board.put(f"fixes/{value}", f"fix {value}")


@agent.quote("diagnose")
def quote(value: int) -> Bid:
    return Bid(cost=1)


@agent.on("fixes/", strict=True)
async def review(ctx: Context, key: str, value: str) -> None:
    vote = await ctx.decide(judge, {"fix": value})
    await ctx.board.put(key.replace("fixes/", "verdicts/"), vote.is_certified)


def call(local, client, number):
    assert client.call(double, number=number) == 2 * number
    assert client.options(key=f"call-{number}").call(double, number=number) == 2 * number
    assert "".join(client.stream(spell, number=number)) == str(number)
    with pytest.raises(TaskFailed):
        client.call(broken, number=number)


def run_workflow(local, client, number):
    run = client.options(budget={"usd": 1}).submit(order, number=number)
    local.run(1)
    (question,) = client.questions()
    local.answer(question["id"], "yes")
    client.send(run.id, "paid", number)
    assert run.result() == number


def call_actor(local, client, number):
    client.call(visit, name=f"guest-{number}")


def publish(local, client, number):
    client.publish("orders", {"number": number}, key=f"order-{number}", id=f"event-{number}")


def post_chain(local, client, number):
    assert client.board.post({f"incidents/{number}": number}).wait().state == "done"
    assert client.board.get(f"verdicts/{number}") is True
    for prefix in ("incidents", "fixes", "verdicts"):
        client.board.delete(f"{prefix}/{number}")


def write(local, client, number):
    client.board.put("latest", number)
    client.board.put(f"notes/{number}", number, ttl="1m")
    client.board.add("present", number)
    client.board.remove("present", number)
    client.board.strong.release(client.board.strong.lease(f"lock-{number}"))


def take_work(local, client, number):
    task = client.submit("repair", number=number)
    client.finish(client.take("repair", wait=10).ticket, number)
    assert task.result() == number


def store_blob(local, client, number):
    client.blobs.rm(client.blobs.put(b"file %d" % number))


KINDS = (call, run_workflow, call_actor, publish, post_chain, write, take_work, store_blob)
