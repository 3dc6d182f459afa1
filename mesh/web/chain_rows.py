"""Turns the nodes of a trace, with their facts, into the rows that `assets/hop.html` draws."""

from collections import Counter
from collections.abc import Sequence
from typing import Any
from urllib.parse import urlencode

from mesh.local.messages import INCOMPLETE
from mesh.local.requests.chain_trace import Row, parents_of
from mesh.local.wording import traces
from mesh.local.wording.bids import figures_of
from mesh.local.wording.votes import voter_name
from mesh.web.widgets import badge, decision_url, run_url, tone_of
from mesh.web.wording import amounts, compact, counted, error_of, line, literal

INDENT_LIMIT = 6
Said = tuple[str, bool]
"""The message about a viewer's score, and whether the score counts for an agent."""


def url_of(node: Row) -> str:
    """Returns the URL of the page that shows a node's entry, topic or run."""
    if node["kind"] == "entry":
        return f"/blackboard?{urlencode({'prefix': node['name']})}"
    if node["kind"] == "pending":
        return "/reactions"
    return run_url(node["task"]) if node["kind"] == "run" else "/topics"


def places_of(nodes: list[Row]) -> list[Row]:
    """Returns each node's ``indent``, what it comes ``after``, and its ``line`` to the next row."""
    parents = parents_of(nodes)
    children, indents = Counter(parents), {-1: 0}
    places: list[Row] = []
    for at, parent in enumerate(parents):
        indents[at] = min(indents[parent] + (parent >= 0 and children[parent] > 1), INDENT_LIMIT)
        verb = "from" if nodes[at]["kind"] in ("entry", "topic") else "for"
        after = f"{verb} {nodes[parent]['name']}" if parent >= 0 else ""
        if 0 <= parent == at - 1:
            places[-1]["line"] = "branches" if indents[at] > indents[parent] else "leads"
        places.append({"indent": indents[at], "after": after})
    return places


def incomplete_of(nodes: Sequence[Row]) -> str:
    """Returns a note on the runs of a trace whose results are incomplete, or ""."""
    ends = [(it["name"], it["error"]) for it in nodes if it.get("state") == "done"]
    names = [name for name, error in ends if error and error["kind"] == INCOMPLETE]
    said = line(", ".join(dict.fromkeys(names)))
    return f"{counted(len(names), 'run')} ended with an incomplete result: {said}" if names else ""


def row_of(node: Row, *, may_score: bool, said: dict[str, Said]) -> Row:
    """Returns the row of a node. `said` has the answers to this viewer's scores, by task."""
    row: Row = {"kind": node["kind"], "name": node["name"], "href": url_of(node)}
    notes = [*traces.notes_of(node), node.get("why", "")]
    row["notes"] = [_sentence(each) for each in notes if each]
    if content := node.get("content"):
        row["value"] = {
            "text": compact(literal(content["value"])) if "value" in content else None,
            "note": _sentence(traces.source_of(content)),
            "is_exact": content["source"] in traces.EXACT,
        }
    elif "given" in node:
        row["value"] = {
            "text": compact(literal(node["given"])),
            "note": "As this run got it.",
            "is_exact": True,
        }
    if node["kind"] == "run":
        row |= {"hop": node["hop"], "state": node["state"] and badge(node["state"])}
        row["error"] = line(error_of(node).partition("\n")[0])
        row["votes"] = [_vote(vote) for vote in node.get("votes", ())]
        tasks = [node, *node.get("calls", ())] if "peer" in node else []
        row["tasks"] = [_task(it, it is not node, may_score, said.get(it["task"])) for it in tasks]
    return row


def _sentence(words: str) -> str:
    return f"{words[:1].upper()}{words[1:]}."


def _task(task: Row, is_call: bool, may_score: bool, said: Said | None) -> Row:
    auction, scores = task["auction"], traces.scores_of(task)
    return {
        "task": task["task"],
        "name": task["name"],
        "href": run_url(task["task"]) if is_call else "",
        "verb": "Won by" if auction else "Run by",
        "runner": traces.runner_of(task),
        "spent": amounts(task["spent"]),
        "earlier": [line(each) for each in traces.earlier_of(task)],
        "bids": [_bid(bid) for bid in auction["bids"]] if auction else [],
        "reason": auction
        and f"{auction['reason']}.{' Only the best bids are stored.' * auction['is_full']}",
        "may_score": may_score and task["state"] == "done",
        "scores": [
            {"text": _sentence(words), "tone": "good" if counts else "warn"}
            for words, counts in (*scores, *filter(None, [said]))
        ],
    }


def _bid(bid: Row) -> Row:
    figures = figures_of(bid)
    return {
        "bidder": bid["agent"] or bid["bidder"],
        "hosts": counted(bid["hosts"], "host"),
        "outcome": "won" if bid["won"] else line(bid["outcome"]),
        "won": bid["won"],
        "figures": [
            figures.get(name, "") for name in ("cost", "confidence", "expected time", "score")
        ],
    }


def _vote(vote: Row) -> Row:
    row: dict[str, Any] = {"status": badge(vote["status"]), "tally": line(traces.tally_of(vote))}
    if "ballot" not in vote:
        return row
    return row | {
        "skill": vote["skill"],
        "href": decision_url(vote["ballot"], vote["task"], vote["place"]),
        "choice": "" if vote["status"] != "certified" else line(literal(vote["choice"])),
        "voters": [
            {
                "peer": voter_name(each["peer"], each.get("agent")),
                "tone": "good" if each["stance"] == "agrees" else tone_of(each["stance"]),
                "said": _said(each),
            }
            for each in vote["voters"]
        ],
    }


def _said(voter: Row) -> str:
    if "answer" not in voter:
        return line(traces.stance_of(voter))
    answer = line(literal(voter["answer"]))
    return answer if voter["stance"] == "agrees" else f"{answer} ({voter['stance']})"
