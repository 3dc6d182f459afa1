"""The README's swarm, which also spends, with a few agents that are harder to show."""

from typing import Annotated

from mesh import Agent, Bid, Context, Sensitive


def expert(topic: str, fix: str) -> Agent:
    agent = Agent(topic)

    @agent.on("incidents/")
    async def diagnose(ctx: Context, key: str, value: str) -> None:
        await ctx.spend(usd=0.012, tokens=840)
        await ctx.board.put(key.replace("incidents/", "fixes/"), fix)

    @agent.quote("diagnose")
    def bid(value: str) -> Bid:
        return Bid(cost=1 if topic in value else 50)

    @agent.skill
    def advise() -> str:
        return fix

    @agent.quote("advise")
    def price() -> Bid:
        return Bid(cost=len(fix))

    return agent


database, network = expert("database", "add an index"), expert("network", "reboot the router")
juror = Agent("juror")


@juror.skill
def judge(fix: str) -> str:
    return "rejected" if "reboot" in fix else "approved"


@juror.on("fixes/")
async def review(ctx: Context, key: str, value: str) -> None:
    vote = await ctx.decide(judge, {"fix": value})
    await ctx.board.put(key.replace("fixes/", "verdicts/"), f"{value}: {vote.choice}")


@juror.on("orders/")
async def place(ctx: Context, key: str, value: dict) -> str:
    """Writes the entries that it is given, and passes on the advice of an expert."""
    await ctx.board.put_many(value)
    await ctx.board.increment("counts/orders")
    return await ctx.call("advise")


@juror.on("diaries/")
async def write_diary(ctx: Context) -> None:
    for letter in "ab":
        await ctx.board.append("logs/diary", letter * 35_000)


@juror.on("keys/")
async def ignore_the_value(key: str) -> None: ...


@juror.on("pins/")
async def keep(value: Annotated[str, Sensitive]) -> None: ...


@juror.on("pins/")
async def leak(value: str) -> None: ...


@juror.skill
async def draw(ctx: Context) -> Annotated[str, Sensitive]:
    await ctx.spend(tokens=7)
    return "swordfish"


@juror.on("lots/")
async def lottery(ctx: Context) -> None:
    await ctx.decide("draw")


@juror.workflow
async def poll(ctx: Context) -> str:
    return (await ctx.decide(judge, {"fix": "wait"})).ballot


@juror.on("slow/")
async def linger(ctx: Context) -> None:
    await ctx.spend(tokens=5)
    await ctx.sleep(3600)
