"""The history of a task, as `mesh why` receives it."""

from typing import Any


def story(*peers: str) -> dict[str, Any]:
    """A task of peer-1 with an attempt at each of these peers, and one child at peer-1."""
    attempt = {"lot": None, "started": 1.0, "ended": 2.0, "status": "ok", "message": ""}
    return {
        "task": "t1",
        "skill": "nest@1",
        "state": "done",
        "custodian": "peer-1",
        "parent": None,
        "accepted": 1.0,
        "settled": 2.0,
        "producer": peers[-1],
        "incomplete": False,
        "error": None,
        "lots": [],
        "history": [{**attempt, "attempt": n, "peer": peer} for n, peer in enumerate(peers, 1)],
        "children": ["t2"],
    }
