"""Finds one page of runs with a bounded number of requests, however many tasks the mesh stores."""

from collections.abc import Awaitable, Callable, Mapping
from typing import Any, NamedTuple

from mesh.definitions.limits import VOTER_PRINCIPAL

PAGE = 50
FURTHER_PAGE = 200
"""How many tasks are asked for once the tasks of voters have been passed over."""
REQUESTS_LIMIT = 5
Cursor = tuple[int, str]
Ask = Callable[[int, dict[str, Any]], Awaitable[dict[str, Any]]]
"""A function that sends the request ``tasks`` with a limit and a selection."""


class Found(NamedTuple):
    """One page of the runs that a search has found.

    Attributes:
        following: Where the next page begins, or None if this is the last.
        is_cut_short: Whether the search stopped before the page was full.
    """

    tasks: list[dict[str, Any]]
    following: Cursor | None
    is_cut_short: bool = False


async def find_page(ask: Ask, only: Mapping[str, Any]) -> Found:
    """Returns the newest tasks of a selection.

    The task with which a voter answers a ballot is part of that decision, as a child is part of its
    run. So a list of top-level tasks omits it, unless the voters' principal was asked for.
    """
    hides_voters = only["roots"] and only["principal"] != VOTER_PRINCIPAL
    tasks: list[dict[str, Any]] = []
    before = only["before"]
    for number in range(REQUESTS_LIMIT):
        told = await ask(FURTHER_PAGE if number else PAGE, {**only, "before": before})
        tasks += [task for task in told["tasks"] if not (hides_voters and _is_vote(task))]
        before = told["next"] and tuple(told["next"])
        if len(tasks) > PAGE or (len(tasks) == PAGE and before):
            last = tasks[PAGE - 1]
            return Found(tasks[:PAGE], (last["accepted_ns"], last["task"]))
        if before is None:
            return Found(tasks, None)
        if told["unsearched_before"]:
            break
    return Found(tasks, before, is_cut_short=True)


def _is_vote(task: Mapping[str, Any]) -> bool:
    is_keyed = (task["key"] or "").startswith(f"{VOTER_PRINCIPAL}/")
    return is_keyed and task["principal"] == VOTER_PRINCIPAL


def tags_typed(text: str) -> list[tuple[str, str]]:
    """Reads tags such as ``ticket=T-7, team=billing``.

    Raises:
        ValueError: One of them has no name or no equals sign.
    """
    pairs = [each.partition("=") for each in text.split(",") if each.strip()]
    if not all(name.strip() and sign for name, sign, _ in pairs):
        raise ValueError("Write tags as name=value, and put commas between them.")
    return [(name.strip(), value.strip()) for name, _, value in pairs]
