"""An agent with something to do for each dialog and each field of the page."""

from dataclasses import dataclass
from datetime import date

from mesh import Agent, Context, NoRetry

agent = Agent("counter")
customers = agent.actor("customer", key="id")


@dataclass
class Parcel:
    weight: int
    is_fragile: bool = False


@agent.skill
async def ship(parcel: Parcel, on: date) -> str:
    return repr((parcel, on))


@agent.skill
async def measure(text: str = "nothing", n: int = 1) -> int:
    return len(text) * n


@agent.workflow
async def pay(ctx: Context) -> None:
    def transfer() -> None:
        raise TimeoutError("the bank has not answered")

    await ctx.options(repeatable=False).step(transfer)


@agent.skill(retries=0)
async def permit(ctx: Context) -> None:
    if not await ctx.board.get("gamble/allowed"):
        raise NoRetry("not allowed")


@agent.workflow(strict=True, retries=0)
async def gamble(ctx: Context) -> None:
    """Fails when it is first sent a message, and waits for another one once it is redriven."""
    await ctx.receive("go")
    await ctx.call("permit")
    await ctx.receive("end")


@agent.workflow
async def settle(ctx: Context) -> None:
    await ctx.step(str, "booked")
    await ctx.receive("go")
    await ctx.options(repeatable=False).step(str, "paid")


@agent.on("slow/")
async def linger(ctx: Context) -> None:
    await ctx.sleep(3600)


@agent.workflow
async def repeat(ctx: Context, text: str = "nothing", n: int = 1) -> str:
    return await ctx.step(str, f"{len(text)} {text[:20]} x{n}")


@agent.workflow
async def listen(ctx: Context) -> list:
    return [await ctx.receive("note"), await ctx.receive("note")]


@agent.workflow
async def wonder(ctx: Context) -> str:
    return await ctx.ask("What next?")


@customers.handler
async def talk(ctx: Context, id: int, text: str, tone: str = "plain") -> str:
    await ctx.memory.append("said", text)
    return f"{tone}: {text}"
