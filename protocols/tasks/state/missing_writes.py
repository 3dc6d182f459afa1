"""How a task's history shows that it waits for blackboard writes, and the words for that wait.

An attempt whose peer lacks writes that led to its task is given back. If its handler had begun, it
is stored as `AWAY`, and otherwise as refused. Its message says which writes it lacked.
"""

from collections.abc import Iterable

from protocols.machine import SECOND_NS

WRITES_OF = "the blackboard writes of "
"""How the message of such an attempt begins."""
GAVE_UP = "has waited ten minutes for " + WRITES_OF
"""The words in the error of its dead letter, which the errors of its callers quote."""
MISSING = "WritesMissing"
"""The kind of that error."""
PATIENCE_NS = 600 * SECOND_NS
LAST_TRIES_NS = 15 * SECOND_NS
"""How long a task looks for another peer, once earlier tasks have used up that patience."""
PAUSE_LEAST_NS, PAUSE_MOST_NS = SECOND_NS // 4, 15 * SECOND_NS


def awaited_writes(writers: Iterable[str], peer: str) -> str:
    """Return the `waits_for` text of a task whose peer lacks these writers' blackboard writes."""
    names = " and ".join(dict.fromkeys(writers)) or "other peers"
    return f"{WRITES_OF}{names}, which led to it and have not reached {peer}"


def error_after(awaited: str) -> str:
    """Return the error message of a task that has given up waiting for blackboard writes."""
    return (
        f"the mesh {GAVE_UP}{awaited.removeprefix(WRITES_OF)}: start or reconnect those peers, "
        "and then redrive the task; if the writes are lost, a redrive goes on without them"
    )


def has_waited_enough(waited_ns: int, is_long_lacked: bool) -> bool:
    """Return whether a task gives up. `is_long_lacked` says that its peer has waited enough."""
    return waited_ns >= PATIENCE_NS or (is_long_lacked and waited_ns >= LAST_TRIES_NS)


def pause_after(waited_ns: int) -> int:
    """Return the pause before the next try of a task that has waited this long for writes."""
    return min(max(waited_ns // 4, PAUSE_LEAST_NS), PAUSE_MOST_NS)
