"""A workflow whose steps depend on how answers are counted. `counted_run.json` is its history."""

from typing import Any

from mesh import Agent, Answer, Best, Context, Deliberate, Vote

agent = Agent("counted")


@agent.skill
def says(it: Any) -> Any:
    return it


@agent.skill
def silent(question: Any, answers: list[dict]) -> None:
    return None


@agent.skill
def unsure(question: Any, answers: list[dict]) -> Answer:
    return Answer(42, confidence=0.4)


@agent.skill
def last(question: Any, answers: list[dict]) -> int:
    return len(answers) - 1


@agent.workflow(strict=True)
async def counts(ctx: Context) -> list:
    spelled = await ctx.gather(*(ctx.call(says, it=it) for it in ("no", "yes", "yes.")))
    nothing = await ctx.consult(says, it=None)
    won = [
        await ctx.combine(spelled, Vote()),
        await ctx.combine(spelled, Vote("record")),
        await ctx.combine([nothing, nothing, 1], Vote()),
        await ctx.combine([*spelled, nothing], Best(last)),
        await ctx.combine(
            [Answer(1, confidence=0.9), Answer(2, confidence=85)], Vote("confidence")
        ),
        await ctx.combine(spelled, Deliberate(agents=[silent, unsure], rounds=2)),
    ]
    try:
        await ctx.combine([1, ValueError("lost")], Vote())
    except TypeError:
        won.append("refused")
    await ctx.call(says, it=[won, nothing, Best("last")])
    return won
