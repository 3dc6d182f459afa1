"""Tells apart the calls of a subgraph that keeps its state between them (`checkpointer=True`).

All calls of such a subgraph share one series of checkpoints. While its parent resumes, LangGraph
continues the newest of them, whichever call made it, and so drops the input of a new call. A
durable run notes the call in each checkpoint. A call that has checkpoints continues its own, and a
new one starts from the newest with its input.
"""

from typing import Any

from langgraph._internal._constants import CONFIG_KEY_RESUMING, CONFIG_KEY_TASK_ID

CALL = "__mesh_call"
"""Among the configurable values of a subgraph: which call this is, or "" if it is not stateful."""
CALLER = "mesh_caller"
"""The same in the metadata of a checkpoint."""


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
    """The config of any other graph, which would inherit the `CALL` of its parent."""
    return {**config, "configurable": {**config["configurable"], CALL: ""}}


class StatefulCalls:
    """The calls of stateful subgraphs in one run."""

    def __init__(self) -> None:
        self._checkpoints: dict[tuple[str, str], str] = {}
        """The id of the newest one, by namespace and call."""
        self._unnamed: set[str] = set()
        """The namespaces whose newest checkpoint does not name its call."""

    def add(self, namespace: str, id: str, metadata: dict[str, Any]) -> None:
        """Takes a checkpoint that has been kept."""
        if call := metadata.get(CALLER):
            self._checkpoints[namespace, call] = id
            self._unnamed.discard(namespace)
        else:
            self._unnamed.add(namespace)

    def checkpoint_of(self, settings: dict[str, Any]) -> str | None:
        """The id of the checkpoint that the call with these configurable values continues."""
        namespace = settings.get("checkpoint_ns", "")
        if namespace in self._unnamed:
            return None
        return self._checkpoints.get((namespace, settings.get(CALL, "")))

    def resuming_or_not(self, config: dict[str, Any]) -> dict[str, Any]:
        """The config of a subgraph's loop, which resumes only a call that has begun before."""
        settings = config["configurable"]
        if not settings.get(CALL) or settings["checkpoint_ns"] in self._unnamed:
            return config
        own = {**settings, CONFIG_KEY_RESUMING: True}
        if self.checkpoint_of(settings) is None:
            del own[CONFIG_KEY_RESUMING]  # LangGraph then goes by the input, which may be None.
        return {**config, "configurable": own}
