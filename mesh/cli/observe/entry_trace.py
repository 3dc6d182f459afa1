"""The trace of a chain: its entries with their values, and its runs with their bids and votes."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any

from mesh.cli.terminal.output import fail, fail_refused, json_text, line_of, print_json, say
from mesh.cli.terminal.target import connect
from mesh.client.generated.trace_facts import TraceFacts
from mesh.local.requests.chain_trace import CUT_SHORT, Row, parents_of
from mesh.local.values.json_values import json_bytes
from mesh.local.wording import traces
from mesh.local.wording.bids import figures_of
from mesh.local.wording.votes import voter_name

if TYPE_CHECKING:
    from mesh.client import Client

VALUE_LIMIT = 200
"""The characters of a value that are printed without --full."""
NO_RUN = "no stored run of a reaction or subscription has handled or written"


def print_trace(named: str, folder: Path | None, as_json: bool, full: bool) -> None:
    """Print the chain with an id, or the latest one that the entry with a key was part of."""
    key, chain = (named, "") if "/" in named else ("", named)
    with connect(folder) as client:
        _print(client, key, chain, as_json, full)


def _print(client: "Client", key: str, chain: str, as_json: bool, full: bool) -> None:
    nodes = client.trace(key, chain=chain)
    facts = TraceFacts(client.ask, nodes)
    bill = facts.bill(chain) if nodes and nodes.chain else None
    for at, (line, margin) in enumerate(drawn(nodes)):
        node = facts.node(at)
        if as_json:
            print_json(_plain(node | {"bill": bill} if at == 0 else node))
        else:
            for each in (line, *(margin + fact for fact in facts_of(node, full))):
                print(line_of(each))
    if bill is not None and not as_json:
        if untraced := traces.untraced_of(bill):
            print(line_of(untraced))
        state = f" is {bill['state']}, and" if bill["state"] else ""
        basis = traces.basis_of(bill, nodes)
        spent = traces.amounts_of(bill["spent"]) or "nothing"
        print(f"chain {bill['chain']}{state} has spent {spent} ({basis})")
    if nodes.is_cut_short:
        say(CUT_SHORT)
    if nodes.unanswered:
        silent = ", ".join(nodes.unanswered)
        fail_refused("Unavailable", f"some runs may be missing, because {silent} did not answer")
    if not nodes and key:
        fail(f"{NO_RUN} {key!r}; `mesh reactions` shows the prefixes and what is pending")
    if not nodes:
        fail(
            f"no run of chain {chain} is stored; `mesh chain show` says what it waits for, and a "
            "chain that was posted inside another one is traced as a part of that"
        )


def drawn(nodes: list[Row]) -> Iterator[tuple[str, str]]:
    """Yield each node's line, and the margin of its facts.

    Only branches are indented, so a long loop stays narrow.
    """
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
        yield margins[parent] + joint + _label(node), margins[at] + "    "


def _label(node: Row) -> str:
    if node["kind"] == "pending":
        return f"pending {node['name']} ({node['why']})"
    if node["kind"] != "run":
        return f"{node['kind']} {node['name']}"
    facts = f"hop {node['hop']}", node["state"], node["error"] and node["error"]["kind"]
    return f"run {node['name']} {node['task']} ({', '.join(filter(None, facts))})"


def facts_of(node: Row, full: bool) -> Iterator[str]:
    """Yield the lines below a node."""
    if content := node.get("content"):
        source = traces.source_of(content)
        if "value" not in content:
            yield source
        elif content["source"] in traces.EXACT:
            yield f"{_value(content['value'], full)} ({source})"
        else:  # The warning comes first, where a long value cannot push it out of sight.
            yield f"{source}: {_value(content['value'], full)}"
    if "given" in node:
        yield f"got {_value(node['given'], full)}"
    yield from _placement(node)
    for call in node.get("calls", ()):
        yield f"call {call['name']} {call['task']} ({call['state']})"
        yield from (f"  {line}" for line in _placement(call))
    for vote in node.get("votes", ()):
        yield from _vote(vote, full)
    yield from traces.notes_of(node)


def _placement(run: Row) -> Iterator[str]:
    yield from traces.earlier_of(run)
    auction, spent = run.get("auction"), traces.amounts_of(run.get("spent", {}))
    if runner := traces.runner_of(run):
        yield f"{'won' if auction else 'run'} by {runner}" + (spent and f", spent {spent}")
    for bid in auction["bids"] if auction else ():
        figures = ", ".join(map(" ".join, figures_of(bid).items()))
        yield f"  bid of {bid['agent'] or bid['bidder']} ({bid['outcome']}) {figures}".rstrip()
    if auction and auction["is_full"]:
        yield "  only the best bids are stored"
    yield from (line for line, _ in traces.scores_of(run))


def _vote(vote: Row, full: bool) -> Iterator[str]:
    if "ballot" not in vote:
        yield f"vote: {traces.tally_of(vote)}"
        return
    result = vote["status"]
    if result != "undecided":
        word = "outcome" if vote["status"] == "certified" else "leading"
        result = f"{word} {_value(vote['leading'], full)} ({result})"
    yield f"vote on {vote['skill']}: {result}, {traces.tally_of(vote)}"
    alike: dict[str, list[str]] = {}
    for each in vote["voters"]:
        said = f" {_value(each['answer'], full)}" if "answer" in each else ""
        name = voter_name(each["peer"], each.get("agent"))
        alike.setdefault(traces.stance_of(each) + said, []).append(name)
    yield from (f"  {said}: {', '.join(peers)}" for said, peers in alike.items())


def _value(value: Any, full: bool) -> str:
    text = json_text(_plain(value))
    if full or len(text) <= VALUE_LIMIT:
        return text
    return f"{text[:VALUE_LIMIT]}… ({len(text) - VALUE_LIMIT:,} more characters with --full)"


def _plain(value: Any) -> Any:
    """Return a value that JSON can hold. The blackboard also takes a dict with any keys."""
    try:
        return json.loads(json_bytes(value))
    except (TypeError, ValueError, OverflowError):
        if isinstance(value, dict):
            return {str(name): _plain(each) for name, each in value.items()}
        return [*map(_plain, value)] if isinstance(value, list) else repr(value)
