"""The reserved labels by which the calls of `ctx.consult_all` say what they need.

A *panel* is the agents that one such call asks. Its tasks require one of these labels, which no
peer declares. They travel and are stored like any other, so these tasks get queues of their own,
and other tasks pay nothing.

    mesh.agent:NAME   Only the agent of that name may run the task.
    mesh.bids         Nobody runs the task. Its result is the names of its bidders, the best first.
"""

from collections.abc import Sequence
from hashlib import blake2b

AGENT, BIDS = "mesh.agent:", "mesh.bids"
DECLINED, AGENT_AWAY, TOO_FEW_AGENTS = "Declined", "AgentAway", "TooFewAgents"
"""The kinds of errors: the agent has made no acceptable bid, stays away, or has no company."""
_NAME_LIMIT = 53
"""The most characters of a name that fit into a label."""


def agent_label(name: str) -> str:
    """Return the label that only the agent of this name has."""
    if len(name) > _NAME_LIMIT:
        digest = blake2b(name.encode(errors="replace"), digest_size=8).hexdigest()
        name = f"{name[: _NAME_LIMIT - len(digest) - 1]}~{digest}"
    return AGENT + name


def panel_labels(requires: Sequence[str]) -> list[str]:
    """Return the reserved ones among some labels."""
    return [label for label in requires if label == BIDS or label.startswith(AGENT)]


def host_labels(requires: Sequence[str]) -> frozenset[str]:
    """Return those of the required labels that a host has to declare."""
    return frozenset(requires).difference(panel_labels(requires)) if requires else frozenset()


def named_agent(requires: Sequence[str]) -> str:
    """Return the name of the only agent that may run a task, perhaps shortened, or ""."""
    return next((it.removeprefix(AGENT) for it in requires if it.startswith(AGENT)), "")


def admits_agent(requires: Sequence[str], name: str) -> bool:
    """Return whether the labels of a task leave it to an agent of this name."""
    return all(label == agent_label(name) for label in requires if label.startswith(AGENT))
