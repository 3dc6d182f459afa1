"""Notices a node that runs again and ends without a task or a subgraph that it had before.

Such a node has gone another way, perhaps because a race of tasks has another winner now that their
results come at once. The earlier work has had its effects, and the node's result does not show it.
"""

from collections.abc import Collection
from typing import Literal

from langgraph._internal._constants import ERROR, INTERRUPT, RESUME

from mesh.agent import WorkflowChanged
from mesh.agent.journal import Journal
from mesh.integrations.langgraph.nodes import id_of_node, name_of_node

Kind = Literal["calling the task", "starting the subgraph"]
INSTEAD = (
    "decide in a task whatever can come out differently, such as the winner of a race or whether "
    "a request fails"
)


class LeftOver:
    """What earlier legs and attempts have recorded, and the current leg has not asked for yet."""

    def __init__(self, journal: Journal) -> None:
        self._journal = journal
        self._differences: dict[str, dict[tuple[Kind, int], str]] = {}
        """What to report if a node ends now, by the id of the node."""

    def clear(self) -> None:
        """Forgets what the previous leg expected."""
        self._differences.clear()

    def expect(self, node: str, kind: Kind, number: int, name: str) -> None:
        """Has a node ask for this again before it ends."""
        difference = f"{name_of_node(node)} ends without {kind} {name}, which is on record"
        self._differences.setdefault(id_of_node(node), {})[kind, number] = difference

    def meet(self, node: str, kind: Kind, number: int) -> None:
        """A node has asked for this."""
        self._differences.get(id_of_node(node), {}).pop((kind, number), None)

    def check(self, id: str, channels: Collection[str]) -> None:
        """Reports what a node has left over, if its writes to these channels are its result.

        Raises:
            WorkflowChanged: it has left something over, and the workflow is strict.
        """
        if ERROR in channels or set(channels) <= {INTERRUPT, RESUME}:
            return
        for difference in dict.fromkeys(self._differences.pop(id, {}).values()):
            with self._journal.fatal(WorkflowChanged):
                self._journal.history.differs(f"{difference} ({INSTEAD})")
