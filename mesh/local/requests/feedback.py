"""The requests that score a result, for clients and handlers alike."""

from typing import Any

from mesh.local.options import typed
from mesh.local.requests.board_requests import BoardAsked

PASSING = ("Unavailable", "OutcomeUnknown", "Busy")
"""The refusals after which the same feedback can simply be sent again."""


def checked_feedback(task: object, entry: str | None, score: float) -> dict[str, Any]:
    """Returns the arguments of ``feedback``, which lack the task if an entry is named.

    The task is an id, or the handle of a client or a context.

    Raises:
        TypeError, ValueError: The arguments are not valid.
    """
    if (task is None) == (entry is None):
        raise TypeError("feedback needs either a task's id or entry=")
    task = getattr(task, "id", task)
    score = float(score) if isinstance(score, bool) else typed("score", score, float)
    if not 0 <= score <= 1:
        raise ValueError(f"score={score}: expected a number from 0 (wrong) to 1 (right)")
    return {"score": score} if task is None else {"score": score, "task": typed("task", task, str)}


def author_of(entry: str) -> BoardAsked:
    """Returns the request for the ``task`` and the ``attempt`` that have written an entry."""
    return BoardAsked("board.author", {"key": typed("entry", entry, str)}, dict)


def scores_asked(authors: list[str]) -> BoardAsked:
    """Returns the request for the sum and the number of the scores of some skills or agents."""
    return BoardAsked("scores", {"authors": authors}, dict)
