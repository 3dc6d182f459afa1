"""Notices a node that runs again and ends without a task or a subgraph that it had before.

Such a node has gone another way, perhaps because a race of tasks has another winner now that their
results come at once. The earlier work has had its effects, and the node's result does not show it.
The check comes just before that result is kept, so a redrive runs into it again.
"""

from typing import Any, Literal

from langgraph.errors import ParentCommand

from mesh.agent import WorkflowChanged
from mesh.agent.workflow.step_runner import StepRunner
from mesh.integrations.langgraph import patches
from mesh.integrations.langgraph.history.current_node import Started, id_of_node, name_of_node
from mesh.packages.patching import Function

Kind = Literal["calling the task", "starting the subgraph"]
INSTEAD = (
    "decide in a task whatever can come out differently, such as the winner of a race or whether "
    "a request fails"
)


class LeftOver:
    """Tracks the recorded task calls and subgraphs that re-executed nodes have not repeated yet."""

    def __init__(self, step_runner: StepRunner) -> None:
        self._step_runner = step_runner
        self._expected: dict[str, dict[tuple[Kind, int], Started]] = {}
        """By the namespace of a node, and by their numbers in it."""
        self._ended: list[str] = []
        """The namespaces of those nodes that have run to their end."""

    def clear(self) -> None:
        """Forgets what the previous leg expected."""
        self._expected.clear()
        self._ended.clear()

    def expect(self, node: str, kind: Kind, number: int, started: Started) -> None:
        """Notes that a node, or a tool call in it, must repeat this work before it ends."""
        self._expected.setdefault(node, {})[kind, number] = started

    def meet(self, node: str, kind: Kind, number: int) -> None:
        """Notes that a node has repeated a recorded task call or subgraph."""
        self._expected.get(node, {}).pop((kind, number), None)

    def end(self, node: str) -> None:
        """Notes that a node has run to its end. This does not apply if its result was cached."""
        if self._expected.get(node):
            self._ended.append(node)

    def may_retry(self, node: str) -> None:
        """Exempts a node with a retry policy, whose recorded work may belong to a failed try."""
        self._expected.pop(node, None)

    def check_writes(self, id: str) -> None:
        """Checks the node with this id, and nodes below it that ended with a command to it.

        Raises:
            WorkflowChanged: something is left over, and the workflow is strict.
        """
        for node in tuple(self._ended):
            if id in map(id_of_node, node.split("|")):
                self._ended.remove(node)
                self.check(node)

    def check(self, node: str, call: str = "") -> None:
        """Reports the recorded work that a node, or one tool call in it, has not repeated.

        Raises:
            WorkflowChanged: something is left over, and the workflow is strict.
        """
        for (kind, _), (its_call, name, _) in tuple(self._expected.get(node, {}).items()):
            if call in ("", its_call):
                difference = f"{name_of_node(node)} ends without {kind} {name}, which is on record"
                with self._step_runner.fatal(WorkflowChanged):
                    self._step_runner.history.differs(f"{difference} ({INSTEAD})")


def wrap_node_ends() -> None:
    """Wraps the method that takes the end of a node, which has no hook; to be called once."""
    patches.NODE_END.apply(_commit)


def _commit(original: Function) -> Function:
    def commit(runner: Any, task: Any, exception: BaseException | None) -> None:
        loop = patches.loop_of(runner)
        left_over: LeftOver | None = getattr(loop, "mesh_left_over", None)
        if left_over is not None and isinstance(exception, ParentCommand | None):
            node = task.config["configurable"]["checkpoint_ns"]
            if task.retry_policy:
                left_over.may_retry(node)
            left_over.end(node)
        original(runner, task, exception)

    return commit
