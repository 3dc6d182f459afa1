"""A long workflow of many subtasks, steps and questions. What runs writes a line."""

import time
from pathlib import Path

from mesh import Agent, Context

agent = Agent("campaign")


def mark(path: str, key: str) -> None:
    """Says that something begins, and when; one write, however many write at once."""
    with Path(path).open("a", encoding="utf-8") as file:
        file.write(f"{key} {time.time()}\n")


@agent.skill(retries=5)
def square(ctx: Context, path: str, number: int, seconds: float) -> int:
    mark(path, ctx.task)
    time.sleep(seconds)
    return number * number


@agent.workflow(retries=5)
async def campaign(ctx: Context, path: str, rounds: int, each: int, seconds: float) -> list[int]:
    """In each round a number of squares, their sum as a step, and a question about it."""

    def total(numbers: list[int]) -> int:
        mark(path, ctx.idempotency_key)
        time.sleep(seconds)
        return sum(numbers)

    told = []
    for number in range(rounds):
        numbers = range(number * each, (number + 1) * each)
        inputs = [{"path": path, "number": each, "seconds": seconds} for each in numbers]
        squares = await ctx.map("square", inputs)
        score = await ctx.step(total, squares)
        told.append(score + await ctx.ask(f"{number}: what is to be added to {score}?", type=int))
    return told
