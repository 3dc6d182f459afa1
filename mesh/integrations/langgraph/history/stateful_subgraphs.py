"""Tells apart the calls of a subgraph that keeps its state between them (`checkpointer=True`).

All calls of such a subgraph share one series of checkpoints. While its parent resumes, LangGraph
continues the newest of them, whichever call made it, and so drops the input of a new call. A
durable run notes the call in each checkpoint. A call that has checkpoints continues its own, and a
new one starts from the newest with its input.

The checkpoints of a run that addc65ee stored name no call. The newest is continued by any call that
may have made it.
"""

from typing import Any, NamedTuple

from mesh.integrations.langgraph.history.current_node import id_of_node, position
from mesh.integrations.langgraph.patches import CONFIG_KEY_RESUMING, CONFIG_KEY_TASK_ID

CALL = "__mesh_call"
"""Among the configurable values of a subgraph: which call this is, or "" if it is not stateful."""
CALLER = "mesh_caller"
"""The key under which a checkpoint's metadata names the subgraph call that made it."""


def is_stateful(settings: dict[str, Any]) -> bool:
    """Whether these are the configurable values with which a stateful subgraph starts."""
    return settings.get(CONFIG_KEY_TASK_ID, "") not in settings.get("checkpoint_ns", "")


def with_call(config: dict[str, Any], number: int) -> dict[str, Any]:
    """The config of a subgraph with its `CALL`; `number` tells apart the subgraphs of a node."""
    settings = config["configurable"]
    if not is_stateful(settings):
        return without_call(config)
    call = f"{settings[CONFIG_KEY_TASK_ID]}/{number}"
    return {**config, "configurable": {**settings, CALL: call}}


def without_call(config: dict[str, Any]) -> dict[str, Any]:
    """Returns a graph's config with `CALL` cleared, so that it does not inherit its parent's."""
    return {**config, "configurable": {**config["configurable"], CALL: ""}}


class _Unnamed(NamedTuple):
    """A checkpoint that does not name its call.

    Attributes:
        parents: the checkpoints at which the graphs around it were.
        interrupted: the ids of the nodes and tasks that have been interrupted since.
    """

    parents: dict[str, str]
    interrupted: set[str]

    def may_be_of(self, settings: dict[str, Any]) -> bool:
        """Whether the current caller may have begun before this checkpoint was made."""
        *around, caller = map(id_of_node, position()[0].split("|"))
        # An interrupt around a caller that had begun would have come from it, or waited for it.
        is_later = caller not in self.interrupted and not self.interrupted.isdisjoint(around)
        return self.parents == settings.get("checkpoint_map", {}) and not is_later


class StatefulCalls:
    """The calls of stateful subgraphs in one run."""

    def __init__(self) -> None:
        self._checkpoints: dict[tuple[str, str], str] = {}
        """The id of the newest one, by namespace and call."""
        self._unnamed: dict[str, _Unnamed] = {}
        """By namespace: the newest checkpoint, if it does not name its call."""

    def add(self, namespace: str, id: str, metadata: dict[str, Any]) -> None:
        """Notes a recorded checkpoint, and the subgraph call that made it."""
        if call := metadata.get(CALLER):
            self._checkpoints[namespace, call] = id
            self._unnamed.pop(namespace, None)
        else:
            self._unnamed[namespace] = _Unnamed(metadata.get("parents", {}), set())

    def add_interrupt(self, task: str) -> None:
        """Notes that the interrupt of the node or task with this id has been recorded."""
        for each in self._unnamed.values():
            each.interrupted.add(task)

    def checkpoint_of(self, settings: dict[str, Any]) -> str | None:
        """The id of the checkpoint that the call with these configurable values continues."""
        namespace = settings.get("checkpoint_ns", "")
        if namespace in self._unnamed:
            return None
        return self._checkpoints.get((namespace, settings.get(CALL, "")))

    def resuming_or_not(self, config: dict[str, Any]) -> dict[str, Any]:
        """The config of a subgraph's loop, which resumes only a call that has begun before."""
        settings = config["configurable"]
        unnamed = self._unnamed.get(settings.get("checkpoint_ns", ""))
        if not settings.get(CALL) or (unnamed and unnamed.may_be_of(settings)):
            return config
        own = {**settings, CONFIG_KEY_RESUMING: True}
        if self.checkpoint_of(settings) is None:
            del own[CONFIG_KEY_RESUMING]  # LangGraph then goes by the input, which may be None.
        return {**config, "configurable": own}
