"""Which agent said what to a workflow's `ctx.consult_all`, for `mesh why` and the web page."""

from collections.abc import Mapping
from itertools import dropwhile
from typing import Any

from mesh.definitions.panel_labels import DECLINED, named_agent

Row = dict[str, Any]
LISTING = ("note", "panel")
"""The kind and label of the step in which a workflow records the agents of a skill."""


def panel_calls(task: Mapping[str, Any]) -> list[Row]:
    """Return the steps of a task, as ``why`` has it, that may be calls of single agents.

    These are its calls from its first listing of agents on, in the order of their places.
    """
    steps = dropwhile(lambda it: (it["kind"], it["label"]) != LISTING, task.get("journal", ()))
    calls = [step for step in steps if step["kind"] == "call" and step["task"]]
    return sorted(calls, key=lambda step: [(len(it), it) for it in step["place"].split(".")])


def answer_in(step: Mapping[str, Any], child: Mapping[str, Any]) -> Row | None:
    """Return what one agent has said, or None if the child was not meant for one agent."""
    if not (agent := named_agent(child.get("requires", ()))):
        return None
    error = child["error"] if child["state"] != "done" else None
    return {
        "place": step["place"],
        "task": child["task"],
        "skill": child["skill"].rpartition("@")[0],
        "agent": agent,
        "state": "declined" if error and error["kind"] == DECLINED else child["state"],
        "answer": child["result"] if child["state"] == "done" else None,
        "error": error and f"{error['kind']}: {error['message'].partition(chr(10))[0]}",
        "scores": [each["score"] for each in child.get("feedback", ())],
    }


def scores_in_words(answer: Mapping[str, Any]) -> str:
    """Return the scores of an answer, such as ``scored 1, 0.5``, or "" if it has none."""
    scores = ", ".join(f"{score:g}" for score in answer["scores"])
    return scores and f"scored {scores}"
