"""Where in a running graph the current code is: in which node, and in which call of a tool."""

from collections import Counter
from contextvars import ContextVar
from threading import Lock
from typing import Any, NamedTuple

from langchain_core.runnables.config import var_child_runnable_config

from mesh.agent.workflow.step_positions import Branch, below
from mesh.integrations.langgraph.patches import CONFIG_KEY_SCRATCHPAD

TOOL_CALL: ContextVar[tuple[str, str]] = ContextVar("mesh_tool_call", default=("", ""))
"""Within a `ToolNode`: the namespace of that node, and what identifies the call in it."""
LASTING_CALL: ContextVar[str] = ContextVar("mesh_lasting_call", default="")
"""The nearest tool call around the current code that has the same id in each leg."""
RUN = "__mesh_run"
"""Among the configurable values of a durable graph and of all its subgraphs: the run's thread.

A graph that is given only a `thread_id` inherits nothing from its node, and is a separate one.
"""
UNKEPT = "__mesh_unkept"
"""The configurable key that marks the code inside a subgraph without checkpoints."""


class Started(NamedTuple):
    """A subgraph or a call of a `@task` that a node has started.

    Attributes:
        call: The id of the tool call that started it, or "".
        name: The name of the subgraph or of the task's function.
        digest: A hash of what was started and of its input.
    """

    call: str
    name: str
    digest: str


class Nodes:
    """Gives each graph node its own sequence of steps (a lane) during one leg of a run.

    A node that runs again in a later leg finds its recorded steps in the same lane.

    Args:
        run: The lane of the whole run.
        thread_id: The LangGraph thread that has the run's checkpoints.

    Attributes:
        lanes: The lanes, by a node's namespace and by the tool call if that has its own lane.
    """

    def __init__(self, run: Branch, thread_id: str) -> None:
        self._thread_id = thread_id
        self.lanes: dict[tuple[str, str], Branch] = {}
        self._place = f"{run.place}0"
        self._counts: dict[int, tuple[Any, Counter[str]]] = {}
        self._lock = Lock()

    def is_current(self) -> bool:
        """Returns whether the running node belongs to this run, and not to a separate graph."""
        return _settings().get(RUN) == self._thread_id

    def lasting_position(self) -> tuple[str, str]:
        """Returns the current `position` in a form that stays the same from one leg to the next.

        If the current node may get a new id in each leg, the outermost node is used instead.
        """
        settings, (node, call) = _settings(), position()
        if settings["thread_id"] == self._thread_id and not settings.get(UNKEPT):
            return node, call
        return node.partition("|")[0], LASTING_CALL.get()

    def lane(self) -> Branch:
        """The lane of the current tool call, or else of the current node."""
        node, call = position()
        return self.lanes.get((node, call)) or self.open_lane(node, "")

    def open_lane(self, node: str, call: str) -> Branch:
        """The lane of a node, or of one tool call in it."""
        with self._lock:
            if (node, call) not in self.lanes:
                self.lanes[node, call] = self.new_lane(node, call)
            return self.lanes[node, call]

    def new_lane(self, node: str, call: str = "") -> Branch:
        """The same lane as it is before its first step."""
        return below(self._place).lane(f"{node}/{call}" if call else node)

    def count(self, name: str) -> int:
        """Counts from 1 how often a name has come up since the current node began to run."""
        # LangGraph makes a scratchpad for each execution of a node, also for each retry.
        execution = _settings().get(CONFIG_KEY_SCRATCHPAD)
        with self._lock:
            _, counts = self._counts.setdefault(id(execution), (execution, Counter()))
            counts[name] += 1
            return counts[name]


def position() -> tuple[str, str]:
    """The namespace of the current node, and the current tool call in it or ""."""
    node = _settings().get("checkpoint_ns", "")
    owner, call = TOOL_CALL.get()
    return node, call if owner == node else ""


def name_of_node(node: str) -> str:
    """The name of a node, from its namespace."""
    return node.rpartition("|")[2].partition(":")[0]


def id_of_node(node: str) -> str:
    """The id under which a node's writes are kept, from its namespace."""
    return node.rpartition(":")[2]


def _settings() -> dict[str, Any]:
    return (var_child_runnable_config.get() or {}).get("configurable", {})
