"""Has a retry follow the edges of a node that had returned when it failed or was cancelled.

To LangGraph a node and its conditional edges are one task. If an edge raises, the node's writes are
saved with the error, and a resumed graph takes the task for finished, so it never follows the edge.
Here a task that fails keeps no writes. What its node has returned is recorded beside them, and
stands in for that node in the retry.
"""

import copy
import dataclasses
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from langchain_core.runnables import Runnable, RunnableConfig
from langgraph.errors import GraphBubbleUp

from mesh.integrations.durable.answers import current_answers
from mesh.integrations.langgraph import patches
from mesh.integrations.langgraph.history.current_node import Nodes
from mesh.integrations.langgraph.history.log import Log, Returned


class _Untraced(Runnable[Any, Any]):
    """A part of a task that takes no thread, and that no callback hears of."""

    def __init__(self, function: Callable[[Any], Any]) -> None:
        self._function = function

    def invoke(self, input: Any, config: RunnableConfig | None = None, **kwargs: Any) -> Any:
        return self._function(input)

    async def ainvoke(self, input: Any, config: RunnableConfig | None = None, **kwargs: Any) -> Any:
        return self._function(input)


@contextmanager
def following_edges(log: Log, nodes: Nodes, task: Any) -> Iterator[Any]:
    """Gives the task that is to run in place of `task` inside the block."""
    if task.name in log.with_error_handler:  # The graph goes on with the handler, as in LangGraph.
        yield task
        return
    name, returned = task.config["configurable"]["checkpoint_ns"], list[Returned]()

    def note(value: Any) -> Any:
        current_answers().settle(lane := nodes.open_lane(name, ""))
        returned.append(Returned(value, [*task.writes], lane.count, dict(lane.lanes or {})))
        return value

    def restore(_: Any) -> Any:
        kept, lane = log.returned_by(task.id), nodes.open_lane(name, "")
        task.writes.extend(map(tuple, kept.writes))
        lane.count, lane.lanes = kept.steps, Counter(kept.lanes)
        log.left_over.may_retry(name)
        return kept.value

    node, changed = patches.node_of(task), task
    # A retry policy repeats the node after an edge's error, so such a node may run twice anyway.
    has_edges = node and len(task.writers) > 1 and not task.retry_policy
    if task.id in log.returned:
        changed = _with_node(task, [_Untraced(restore)])
    elif has_edges and log.keeps_returned:
        changed = _with_node(task, [*node, _Untraced(note)])
    try:
        yield changed
    except GraphBubbleUp:
        raise
    except BaseException:
        kept = [each for each in task.writes if each[0] in patches.CONTROL_WRITES]
        task.writes.clear()
        task.writes.extend(kept)
        if returned:
            log.note_returned(task.id, task.name, returned[-1])
        raise


def _with_node(task: Any, node: list[Any]) -> Any:
    sequence = copy.copy(task.proc)
    sequence.steps = [*node, *task.writers]
    return dataclasses.replace(task, proc=sequence)
