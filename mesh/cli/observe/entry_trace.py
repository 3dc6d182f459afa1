"""The trace of a blackboard entry: the runs that it caused, and the entries that they wrote."""

from collections.abc import Iterator
from pathlib import Path

from mesh.cli.terminal.output import fail, fail_refused, line_of, print_json, say
from mesh.cli.terminal.target import connect
from mesh.local.requests.chain_trace import CUT_SHORT, Row, parents_of


def trace_entry(key: str, folder: Path | None, as_json: bool) -> None:
    """Print the latest chain that an entry was part of."""
    with connect(folder) as client:
        nodes = client.trace(key)
    for node, line in zip(nodes, drawn(nodes), strict=True):
        if as_json:
            print_json(node)
        else:
            print(line_of(line))
    if nodes.is_cut_short:
        say(CUT_SHORT)
    if nodes.unanswered:
        silent = ", ".join(nodes.unanswered)
        fail_refused("Unavailable", f"some runs may be missing, because {silent} did not answer")
    if not nodes:
        fail(
            f"no stored run of a reaction or subscription has handled or written {key!r}; "
            "`mesh reactions` shows the prefixes and what is pending"
        )


def drawn(nodes: list[Row]) -> Iterator[str]:
    """Yield a line for each node. Only branches are indented, so a long loop stays narrow."""
    parents = parents_of(nodes)
    last = {parent: at for at, parent in enumerate(parents)}
    margins = {-1: ""}
    for at, (node, parent) in enumerate(zip(nodes, parents, strict=True)):
        if parent < 0:
            joint, margin = "", ""
        elif last[parent] == parent + 1:
            joint, margin = "→ ", ""
        else:
            joint, margin = ("└─ ", "   ") if last[parent] == at else ("├─ ", "│  ")
        margins[at] = margins[parent] + margin
        yield margins[parent] + joint + _label(node)


def _label(node: Row) -> str:
    if node["kind"] == "pending":
        return f"pending {node['name']} ({node['why']})"
    if node["kind"] != "run":
        return f"{node['kind']} {node['name']}"
    facts = f"hop {node['hop']}", node["state"], node["error"] and node["error"]["kind"]
    return f"run {node['name']} {node['task']} ({', '.join(filter(None, facts))})"
