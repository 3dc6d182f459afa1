"""Follows the calls that a task waits for, also into other partitions, for `mesh why`."""

from collections.abc import Callable
from typing import Any

HOPS_LIMIT = 16
Story = dict[str, Any]


def last_awaited(story: Story, why: Callable[[str], Story]) -> Story | None:
    """Return the open task at the end of a task's oldest open calls, or None if there is none."""
    from mesh.local.errors import Refused

    last = None
    for _ in range(HOPS_LIMIT):
        calls = [step["task"] for step in story["journal"] if step["task"] and not step["ended"]]
        below = story.get("stands_for") or next(iter(calls), None)
        if below is None or story["settled"] or story["state"] == "accepted":
            break
        try:
            story = why(below)
        except Refused:
            break  # Its partition is unavailable, or it belongs to somebody else.
        if not story["settled"]:
            last = {key: story[key] for key in ("task", "skill", "state", "waits_for")}
    return last


def chain_line(last: Story) -> str:
    """Describe the task that `last_awaited` has found."""
    reason = last["waits_for"] or ("a free slot" if last["state"] == "accepted" else "")
    doing = f"waits for {reason}" if reason else f"is {last['state']}"
    return f"  below it, task {last['task']} ({last['skill']}) {doing}"
