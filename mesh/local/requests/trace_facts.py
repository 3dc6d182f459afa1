"""Reads the values, bids, votes and scores of a trace from the peers' answers. This does no I/O.

The blackboard keeps no earlier values. So an entry's value comes from the input of a run that it
has caused, or else from the blackboard, together with the run that has written it. Each value says
which of these it is. See docs/design/architecture.md#views-are-computed-from-what-is-stored-anyway.

Bids come from the awards of attempts, and votes from the steps that recorded them.

The peer at which a task holds a vote logs `tasks.voted`, by which a decision finds its run. A link
from a run names the step, whose certificate is verified if no elector remembers the decision. A
decision finds its run only while the event log has that event, and a vote outside a step of its own
is in no trace. A page costs a few requests for each run.
"""

from typing import Any

import msgspec

from mesh.local.values.sensitive import MASK, holds_any

Row = dict[str, Any]
JOURNAL_STEPS = 256
"""How many of a task's latest steps ``why`` lists."""


class _Cast(msgspec.Struct):
    peer: str
    answer: Any
    abstains: bool = False
    contradicts: list[Any] = []
    agent: str = ""


class Decided(msgspec.Struct):
    """What the step of a vote has recorded. The releases before 0.3.0 lack some fields."""

    ballot: str
    skill: str
    status: str
    outcome: Any
    votes: list[_Cast]
    dissent: list[_Cast]
    missing: list[str]
    choice: Any = msgspec.UNSET
    leading: Any = msgspec.UNSET
    invalid: list[_Cast] = []
    unanswered: list[str] = []


def given_to(task: Row) -> Row | None:
    """Return the ``value`` that a hop was started with, or None if its input does not have it."""
    given = task["input"]
    if task["cause"]["kind"] != "entry":
        return {"value": given} if given else None
    if given == MASK:
        return {"value": MASK}
    return {"value": given["value"]} if isinstance(given, dict) and "value" in given else None


def is_masked(value: Any) -> bool:
    """Return whether a part of a value is hidden."""
    return holds_any(value, [MASK])


def on_the_board(told: Row, chain: str, writer: str | None) -> Row:
    """Return an entry's present value, with a ``source`` that says if the chain wrote it.

    Args:
        told: The answer to ``board.chain`` with ``with_write``.
        chain: The chain's id.
        writer: The run whose write the trace means, "" for a client, or None if that is not known.
    """
    if (write := told["write"]) is None:
        return {"source": "gone"}
    if writer is None or not (writer or write["run"] or write["posts"]):
        source = "current"  # Nothing tells one plain write of a client from the next.
    elif write["run"] != writer or not (writer or chain in write["posts"]):
        source = "later"
    else:
        source = "written" if write["type"] == "register" else "merged"
    return {"source": source, **{name: write[name] for name in ("value", "bytes") if name in write}}


def placement_of(task: Row) -> Row:
    """Return who has run a task, the bids that they won against, and the scores of the result."""
    ran = [each for each in task["history"] if each["status"] != "refused"]
    agent = ran[-1].get("agent") if ran else None
    rivals = [each for each in ran if each.get("agent") != agent]
    awards = [each["award"] for each in ran if each.get("award") and each.get("agent") == agent]
    # An award that an earlier release has stored does not say which agents have competed.
    award = next((each for each in awards if each.get("agents")), None)
    return {
        "agent": agent,
        "peer": ran[-1]["peer"] if ran else None,
        "auction": award and _auction(award),
        "earlier": [
            {"agent": it.get("agent"), "status": it["status"], "message": it["message"]}
            for it in {each.get("agent"): each for each in rivals}.values()
        ],
        "spent": task["spent"],
        "spenders": {
            each["agent"] or "": {"usd": each["usd"], "tokens": each["tokens"]}
            for each in task.get("by_agent", ())
            if each["usd"] or each["tokens"]
        },
        "posts_spent": task.get("posts_spent"),
        "feedback": task.get("feedback", []),
    }


def _auction(award: Row) -> Row:
    """Summarise an auction with each agent's best bid. Its other hosts only compete to serve it."""
    bids = award["bids"]
    named = {place for agent in award["agents"] for place in agent["bids"]}
    groups = [(it["agent"], it["bids"]) for it in award["agents"]]
    groups += [(None, [place]) for place in range(len(bids)) if place not in named]
    return {
        "reason": award["reason"],
        "is_full": award["is_full"],
        "bids": [
            bids[places[0]] | {"agent": agent, "hosts": len(places), "won": places[0] == 0}
            for agent, places in sorted(groups, key=lambda group: group[1][0])
        ],
    }


def places_of_votes(task: Row) -> list[str]:
    """Return the places of the steps called ``decide``, which are votes or a user's own steps."""
    steps = task.get("journal", ())
    return [it["place"] for it in steps if (it["kind"], it["label"]) == ("note", "decide")]


def decided_in(step: Row) -> Decided | None:
    """Return the decision in a row of ``steps``, or None if it has none."""
    try:
        return msgspec.convert(step["value"], tuple[float, Decided])[1]
    except msgspec.ValidationError:
        return None


def vote_of(decided: Decided) -> Row:
    """Return a decision with the stance of each voter."""

    def cast(each: _Cast) -> Row:
        stance = "dissents" if each in decided.dissent else "agrees"
        voter = {"peer": each.peer} | ({"agent": each.agent} if each.agent else {})
        if each.contradicts:
            return {**voter, "stance": "contradicts itself"}
        if each.abstains:
            stance = "no answer" if each.peer in decided.unanswered else "abstains"
            return {**voter, "stance": stance}
        stance = "invalid" if each in decided.invalid else stance
        return {**voter, "stance": stance, "answer": each.answer}

    spellings = (decided.leading, decided.choice, decided.outcome)
    leading = next(each for each in spellings if each is not msgspec.UNSET)
    absent = [{"peer": peer, "stance": "no answer"} for peer in decided.missing]
    return {
        "ballot": decided.ballot,
        "skill": decided.skill.rpartition("@")[0],
        "status": decided.status,
        "choice": leading if decided.status == "certified" else None,
        "leading": None if decided.status == "undecided" else leading,
        "voters": [*map(cast, decided.votes), *absent],
    }
