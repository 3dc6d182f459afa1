"""Turns the tasks of a chain into a tree of entries, topics and the runs between them.

A trace stores nothing. This module makes the tree from one list of tasks.
`mesh/client/async_trace_facts.py` then asks for the facts of one node at a time, so the web UI
reads only the page that it shows. The command line uses the blocking version of the same module,
and both take their words from `mesh/local/wording/traces.py`.
"""

from collections.abc import Iterable, Mapping
from types import MappingProxyType
from typing import Any
from unicodedata import normalize

from mesh.local.requests.task_search import MeshList

TASKS_LIMIT = 1000
"""The most tasks of a chain that a trace is made of. It takes the newest."""
CUT_SHORT = f"only the newest tasks of this chain are shown, at most {TASKS_LIMIT:,}"

Row = dict[str, Any]
Target = tuple[str, str]
"""Something that a run writes to: ``("entry", key)`` or ``("topic", name)``."""


class ChainTrace(MeshList):
    """The nodes of a trace. Each comes before the nodes that follow from it.

    Attributes:
        is_cut_short: Whether the chain has older tasks, which are left out.
        chain: The chain's id, or "" if no run has handled or written the entry.
        spent: What the listed runs of the whole chain have spent, by the units of a budget.
    """

    is_cut_short = False
    chain = ""
    spent: Mapping[str, float] = MappingProxyType({})


def spent_by_hop(run: Row, unit: str) -> float:
    """Return a run's spending without the runs that it has caused, which are hops too."""
    spent: float = run["spent"].get(unit, 0) - run.get("posts_spent", {}).get(unit, 0)
    return spent


def spent_by_runs(tasks: Iterable[Row]) -> dict[str, float]:
    """Add up the hops among a chain's tasks. A hop's account includes all that it has called.

    Calls and seconds are left out unless every hop has a budget, because only that counts them.
    """
    hops: dict[str, Row] = {}
    for task in (each for each in tasks if each.get("cause")):
        run = task["cause"]["run"]
        if run == task["task"] or (run == task["called_by"] and run not in hops):
            hops[run] = task
    units = dict.fromkeys(unit for task in hops.values() for unit in task["spent"])
    is_metered = all(task["budget"] is not None for task in hops.values())

    return {
        unit: round(sum(spent_by_hop(task, unit) for task in hops.values()), 9)
        for unit in units
        if is_metered or unit in ("tokens", "usd")
    }


def nodes_of(tasks: Iterable[Row], key: str = "") -> list[Row]:
    """Return a chain's nodes. With a key, only those that lead to that entry or follow from it."""
    runs: dict[str, Row] = {}
    causes: dict[str, Row] = {}
    below: dict[str, dict[Target, list[str]]] = {"": {}}
    for task in sorted(tasks, key=lambda task: (task["accepted_ns"], task["task"])):
        if not (cause := task.get("cause")):
            continue
        run = cause["run"]
        causes[run] = cause
        node = runs.setdefault(run, {
            "kind": "run", "name": cause["name"], "task": run, "hop": cause["hop"], "state": None,
            "error": None,
        })  # fmt: skip
        if run in (task["task"], task["called_by"]):  # A delivery to an actor runs as a turn.
            node.update(task=task["task"], state=task["state"], error=task["error"])
        below.setdefault(run, {}).update({_target(*each): [] for each in task["written"]})
    for run, cause in causes.items():
        targets = below.get(cause["after"], below[""])
        targets.setdefault(_target(cause["kind"], cause["source"]), []).append(run)
    nodes = _walk(runs, below)
    return _around(nodes, _target("entry", key)) if key else nodes


def with_pending(nodes: list[Row], key: str, due: list[Row], lagging: list[Row]) -> list[Row]:
    """Return the nodes with those of the reactions and subscriptions that have yet to begin.

    Args:
        nodes: A trace.
        key: The entry that it is about, which may have had no run yet.
        due: The rows of ``reactions.due`` for its entries.
        lagging: The rows of ``topics``. They do not say which events a subscription lags by, so
            it counts as pending unless the trace has its run.
    """
    pending: dict[Target, dict[str, str]] = {}
    for row in due:
        pending.setdefault(("entry", row["key"]), {})[row["reaction"]] = row["why"]
    for row in (each for each in lagging if each["subscription"] and each["lag"]):
        why = f"it has yet to handle {row['lag']:,} of this topic's events"
        pending.setdefault(("topic", row["topic"]), {})[row["subscription"]] = why
    if not nodes and ("entry", key) in pending:
        nodes = [{"kind": "entry", "name": key, "depth": 0}]
    for node, parent in zip(nodes, parents_of(nodes), strict=True):
        if node["kind"] == "run" and nodes[parent]["kind"] == "topic":
            pending.get(("topic", nodes[parent]["name"]), {}).pop(node["name"], None)
    last = {(node["kind"], node["name"]): at for at, node in enumerate(nodes)}
    shown = []
    for at, node in enumerate(nodes):
        shown.append(node)
        if last[target := (node["kind"], node["name"])] == at:
            shown += [
                {"kind": "pending", "name": name, "depth": node["depth"] + 1, "why": why}
                for name, why in pending.get(target, {}).items()
            ]
    return shown


def _target(kind: str, name: str) -> Target:
    from mesh.local.requests.board_requests import full_prefix  # Most clients never load it.

    return kind, normalize("NFC", full_prefix(name)) if kind == "entry" else name


def _walk(runs: dict[str, Row], below: dict[str, dict[Target, list[str]]]) -> list[Row]:
    """List the tree depth first. A long loop would be too deep for recursion."""
    nodes: list[Row] = []
    waiting: list[tuple[int, str, Target | None]] = [(0, "", it) for it in reversed(below[""])]
    while waiting:
        depth, run, target = waiting.pop()
        if target is None:
            nodes.append({**runs[run], "depth": depth})
            waiting += [(depth + 1, run, each) for each in reversed(below[run])]
        else:
            nodes.append({"kind": target[0], "name": target[1], "depth": depth})
            waiting += [(depth + 1, each, None) for each in reversed(below[run][target])]
    return nodes


def _around(nodes: list[Row], wanted: Target) -> list[Row]:
    parents, kept = parents_of(nodes), set[int]()
    for at, node in enumerate(nodes):
        if parents[at] in kept or (node["kind"], node["name"]) == wanted:
            kept.add(at)
    for at in reversed(range(len(nodes))):
        if at in kept:
            kept.add(parents[at])
    # The run that wrote the entry may not have reported that yet.
    return [node for at, node in enumerate(nodes) if at in kept] or nodes


def parents_of(nodes: Iterable[Row]) -> list[int]:
    """Return the index of the node that each node follows from, or -1."""
    path, parents = [-1], []
    for at, node in enumerate(nodes):
        path[node["depth"] + 1 :] = [at]
        parents.append(path[-2])
    return parents
