"""The facts of a trace in words, for the command line and the web UI."""

from collections.abc import Mapping
from typing import Any

from mesh.definitions.quantities import amounts_text, size_text, usd_text
from mesh.local.requests.chain_trace import ChainTrace
from mesh.local.wording.votes import missing_voters

Row = dict[str, Any]
SOURCES = {
    "seen": "as {by} got it",
    "written": "as this chain wrote it",
    "last": "as the run last wrote it; the runs that it caused may have had an earlier value",
    "merged": "its value now, which may include other writes",
    "current": "its value now, which may be a later one",
    "later": "a later value, from another write; the earlier one is not stored",
    "gone": "it has been deleted or has expired, and its value is not stored",
}
EXACT = ("seen", "written")
"""The sources of a value that is known to be the chain's own."""
INCLUDES_POSTS = "its spending includes the runs that it has caused, which the bill counts once"
NAMED_LIMIT = 5
NOBODY = "counts for nobody"


def source_of(content: Row) -> str:
    """Say where an entry's value in a trace comes from, and why it is missing if it is."""
    words = SOURCES[content["source"]].format(by=content.get("by"))
    if "value" not in content and "bytes" in content:
        words += (
            f"; its {size_text(content['bytes'])} are too much to show, so use `mesh board get`"
        )
    return words


def runner_of(run: Row) -> str:
    """Return the agent and the peer of a run's last attempt, or "" if it has had none."""
    return " at ".join(filter(None, (run.get("agent"), run.get("peer"))))


def earlier_of(run: Row) -> list[str]:
    """Say which other agents have had a task before, and how they ended."""
    lines = []
    for each in run.get("earlier", ()):
        why = each["message"].partition("\n")[0]
        ended = f"{each['status']}: {why}" if why else each["status"]
        lines.append(f"{each['agent'] or 'another agent'} had it before ({ended})")
    return lines


def scores_of(run: Row) -> list[tuple[str, bool]]:
    """Describe each score of a task, and say whether it is known to count for an agent."""
    lines = []
    for each in run.get("feedback", ()):
        said = f"scored {each['score']:g} by {each['by']}"
        if each.get("agent"):
            said += f", which counts for {each['agent']}"
        else:
            said += f", which {NOBODY}"
            said += ", unless this run has passed on a result" * bool(run.get("may_pass_on"))
        lines.append((said, bool(each.get("agent"))))
    return lines


def tally_of(vote: Row) -> str:
    """Say how many voters agree, or why a vote has no decision."""
    if vote["status"] == "masked":
        return "it is masked, because this run has sensitive values"
    if vote["status"] == "failed":
        return f"{vote['error']['kind']}: {vote['error']['message']}".partition("\n")[0]
    if vote["status"] == "undecided":
        answered = sum("answer" in each for each in vote["voters"])
        return f"{answered} of {len(vote['voters'])} voters answered"
    agreeing = sum(each["stance"] == "agrees" for each in vote["voters"])
    return f"{agreeing} of {len(vote['voters'])} voters agree"


def notes_of(node: Row) -> list[str]:
    """Say what a node waits for, and what the trace lacks of it."""
    waits = node.get("waits_for") and f"it waits for {node['waits_for']}"
    posts = node.get("posts_spent") and INCLUDES_POSTS
    return [each for each in (waits, posts, _spent_by_rivals(node), *node["omitted"]) if each]


def untraced_of(bill: Row) -> str:
    """Name the keys that a posted chain has written, and that no node shows."""
    if not (keys := bill["untraced"]):
        return ""
    more = f" and {len(keys) - NAMED_LIMIT:,} more, which `mesh chain show` lists"
    more *= len(keys) > NAMED_LIMIT
    return f"Also written: {', '.join(keys[:NAMED_LIMIT])}{more}"


def _spent_by_rivals(run: Row) -> str:
    """Say what other agents than its last one have spent on a run, or return ""."""
    parts = [
        f"{_cost(spent)} by {agent or 'an unknown agent'}"
        for agent, spent in sorted(run.get("spenders", {}).items())
        if agent != run["agent"]
    ]
    more = [f"more by {len(parts) - NAMED_LIMIT:,} others"] * (len(parts) > NAMED_LIMIT)
    return f"its spending includes {', '.join(parts[:NAMED_LIMIT] + more)}" if parts else ""


def _cost(spent: Row) -> str:
    return usd_text(spent["usd"]) if spent["usd"] else f"{spent['tokens']:,} tokens"


def amounts_of(spent: Mapping[str, float]) -> str:
    """List what was spent, or return "" if nothing was."""
    return amounts_text({unit: amount for unit, amount in spent.items() if amount})


def stance_of(voter: Row) -> str:
    """Return a voter's stance, such as ``agrees``, with its error if it has failed."""
    if not (error := voter.get("error")):
        return str(voter["stance"])
    first_line = error["message"].partition("\n")[0]
    return f"{voter['stance']} ({error['kind']}: {first_line})"


def basis_of(bill: Row, trace: ChainTrace) -> str:
    """Say what a bill is the sum of, and what it may lack."""
    basis = "the newest runs of the chain only" if trace.is_cut_short else "the chain's stored runs"
    if bill["is_posted"]:
        basis = "the whole chain"
    if absent := bill.get("absent_electors"):
        return f"{basis}; it {missing_voters(absent)}"
    if trace.unanswered:
        return f"{basis}; it may be incomplete: {', '.join(trace.unanswered)} did not answer"
    return basis
