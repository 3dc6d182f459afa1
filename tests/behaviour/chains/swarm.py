"""The agent of these tests. Each test has keys of its own, so that tests can share a mesh."""

from collections import Counter
from typing import Any

from mesh import Agent, Context, NoRetry
from simulations.world.replica_disks import image_of, replicas_in

agent = Agent("swarm")
desk = agent.actor("desk", key="name")
began: Counter[str] = Counter()
"""How often each thing was done, by what was done and its key."""
repaired: set[str] = set()


def note(what: str) -> None:
    began[what] += 1


def pending(report):
    return [(each.kind, each.name, each.key) for each in report.pending]


def chain_rows(mesh, chain=""):
    replicas = [each for peer in mesh.world.peers for each in replicas_in(image_of(peer))]
    keys = {key for each in replicas for key in each.rows}
    return {key for key in keys if key.startswith(b"C/") and chain.encode() in key}


@agent.on("hop/")
async def hop(ctx: Context, key: str, value: list[Any]) -> None:
    """Does what its value says, and spends a token on it."""
    name, (how, *rest) = key.removeprefix("hop/"), value
    await ctx.step(note, key)
    await ctx.spend(tokens=1)
    match how:
        case "sleep":
            await ctx.sleep(rest[0])
            await ctx.board.put(f"out/{name}", True)
        case "put":
            await ctx.board.put_many(rest[0])
        case "append":
            await ctx.board.append(*rest)
        case "publish":
            for number in range(rest[0]):
                await ctx.publish("news", {"name": f"{name}/{number}"}, key=name)
        case "shout":
            for _ in range(rest[0]):
                await ctx.publish("void", {})
        case "call":
            await ctx.call(rest[0], name=name)
        case "submit":
            await ctx.submit(rest[0], name=name)
        case "catch":
            try:
                await ctx.call(rest[0], name=name)
            except Exception:  # noqa: BLE001
                await ctx.board.put(f"out/{name}", "caught")
        case "ask":
            await ctx.board.put(f"out/{name}", await ctx.ask(f"{name}?"))
        case "fail" if name not in repaired:
            raise NoRetry("it is broken")
        case "undo":
            ctx.compensate(undo, name)
            await ctx.sleep(3600)
        case "join":
            report = await (await ctx.board.post(rest[0])).wait()
            await ctx.board.put(f"out/{name}", [report.chain, report.state, pending(report)])
        case "post":
            await ctx.board.put(f"out/{name}", (await ctx.board.post(rest[0])).id)
        case "own":
            chain = await ctx.ask(f"{name}?")
            await ctx.board.put(f"out/{name}", (await ctx.board.chain(chain).wait()).state)


def undo(name: str) -> None:
    note(f"undone/{name}")


async def _work(ctx: Context, name: str, tokens: int) -> None:
    await ctx.step(note, f"work/{name}")
    await ctx.sleep(10)
    await ctx.spend(tokens=tokens)
    await ctx.board.put(f"out/{name}", True)


@agent.workflow
async def child(ctx: Context, name: str) -> None:
    await _work(ctx, name, 10)


@agent.workflow
async def broken(ctx: Context, name: str) -> None:
    await ctx.sleep(2)
    raise NoRetry("it is broken")


@desk.handler
async def turn(ctx: Context, name: str) -> None:
    await _work(ctx, name, 100)


@agent.subscribe("news", name="read")
@agent.workflow
async def read(ctx: Context, name: str) -> None:
    await _work(ctx, name, 1000)


@agent.subscribe("memos", name="memo")
@desk.handler
async def memo(ctx: Context, name: str) -> None:
    await _work(ctx, name, 100)


@agent.on("memo/", where={"$gt": 0})
async def send_memo(ctx: Context, key: str) -> None:
    await ctx.publish("memos", {"name": key})


@desk.handler
async def join_in_turn(ctx: Context, name: str) -> list[Any]:
    report = await (await ctx.board.post({f"hop/{name}": ["call", "turn"]})).wait()
    return [report.chain, report.state]


@agent.workflow
async def join(ctx: Context, entries: dict[str, Any]) -> list[Any]:
    report = await (await ctx.board.post(entries)).wait()
    return [report.chain, report.state]


@agent.on("lock/")
async def call_exclusively(ctx: Context, key: str) -> None:
    await ctx.options(exclusive="lock").call(child, name=key)


@agent.on("narrow/", concurrency=1)
async def split(ctx: Context, key: str, value: int) -> None:
    if value:
        report = await (await ctx.board.post({f"{key}/{n}": 0 for n in range(value)})).wait()
        await ctx.board.put(f"out/{key}", [report.state, sorted(pending(report))])


@agent.on("house/", principal="operations")
async def audit(ctx: Context, key: str) -> None:
    await _work(ctx, key, 5)


@agent.on("log/")
async def digest(ctx: Context, key: str) -> None:
    await ctx.step(note, key)
    size = await ctx.step(size_of, ctx, key)
    await ctx.sleep(10)
    if "broken" in key and key not in repaired:
        raise NoRetry("it is broken")
    await ctx.board.put(f"out/{key}", size)


async def size_of(ctx: Context, key: str) -> int:
    value = await ctx.board.get(key)
    return value if isinstance(value, int) else len(value)


@agent.on("add/")
async def add(ctx: Context, key: str, value: str) -> None:
    await (ctx.board.increment(value) if "sum" in value else ctx.board.append(value, key))
