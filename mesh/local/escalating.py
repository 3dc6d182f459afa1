"""Escalation of a vote to people, which the `escalate=` argument of `decide` requests."""

import json
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any

import msgspec

from mesh.definitions.limits import CALLER
from mesh.local.deciding import Decision, Vote
from mesh.local.errors import Refused
from mesh.local.options import hold_seconds, timeout_ms
from mesh.local.parsing.durations import Duration

ANSWERED = "answered"
"""The status of a decision that a person made after the vote was escalated."""
NO_END = ("NoDecision", "NoQuorum")
"""The kinds of refusal for a vote that did not finish. Such a vote is treated as undecided."""
OPTIONS_LIMIT = 16
"""The most options that a question offers. With more, people type their answer."""
_KINDS = {bool: "boolean", int: "number", float: "number", str: "string"}


class Escalate(msgspec.Struct, frozen=True, kw_only=True):
    """Says when `decide` asks people instead of accepting the peers' vote, and whom it asks.

    Pass it as ``escalate=``. People are always asked if the vote is not certified.

    Attributes:
        below: Also escalate if the winning voters' average confidence is below this value, from 0
            to 1. A voter that reported no confidence counts as fully confident.
        disagreeing: Also escalate if any voter's answer differs from the winning one, or is none
            of the options.
        question: The question to ask. The default names the skill and the reason for asking.
        who: The role that a peer must have to answer.
        timeout: How long to wait for an answer. None waits indefinitely.
    """

    below: float = 0.0
    disagreeing: bool = False
    question: str = ""
    who: str = ""
    timeout: float | None = None

    if TYPE_CHECKING:

        def __init__(
            self,
            *,
            below: float = 0.0,
            disagreeing: bool = False,
            question: str = "",
            who: str = "",
            timeout: Duration | None = None,
        ) -> None: ...

    def __post_init__(self) -> None:
        hold_seconds(self, "timeout")


class Put(msgspec.Struct, frozen=True):
    """The question that is put to people when a vote is escalated."""

    text: str
    options: tuple[str, ...]
    schema: dict[str, Any]
    about: dict[str, Any]


def escalation_of(given: "bool | Escalate | None") -> Escalate | None:
    """Return the `Escalate` for the argument `escalate=`, or None if people are never asked.

    Raises:
        TypeError, ValueError: The argument is not valid.
    """
    if given is None or given is False:
        return None
    found = Escalate() if given is True else given
    if not isinstance(found, Escalate):
        raise TypeError(f"escalate= takes True or an Escalate, not {type(found).__name__}")
    if not 0 <= found.below <= 1:
        raise ValueError(f"a confidence must be from 0 to 1, not {found.below}")
    return found


def needs_all(escalate: Escalate | None) -> bool:
    """Return whether all votes are needed, because any one of them could cause an escalation."""
    return escalate is not None and (escalate.disagreeing or escalate.below > 0)


def task_of(put: Put, escalate: Escalate) -> dict[str, Any]:
    """Return the inputs of the task with which a client asks people an escalated question."""
    return {
        "text": put.text,
        "options": list(put.options),
        "schema": json.dumps(put.schema),
        "about": put.about,
        "who": "" if escalate.who == CALLER else escalate.who,
        "timeout_ms": timeout_ms(escalate.timeout),
    }


def why_put(decision: Decision, escalate: Escalate, *, takes_leaning: bool = False) -> str:
    """Return the reason to escalate a vote to people, or "" if its outcome stands.

    A run from before `Rule.WINNERS` passes `takes_leaning`.
    """
    if decision.status == "undecided":
        return "the voters are undecided"
    if escalate.disagreeing and decision.dissent:
        return f"{len(decision.dissent)} of {len(decision.votes)} voters disagree"
    sure = [
        1.0 if vote.confidence is None else vote.confidence
        for vote in decision.votes
        if vote.answer == decision.outcome and not vote.abstains
    ]
    mean = sum(sure) / len(sure) if sure else 1.0
    if mean < escalate.below:
        return f"the voters are {mean:.0%} sure"
    return "" if decision.is_certified or takes_leaning else "the vote is not certified"


def put(ballot: Mapping[str, Any], votes: Iterable[Vote], why: str, asked: str) -> Put:
    """Build the question that people are asked about a vote.

    Args:
        ballot: the arguments of the verb ``decide``.
        votes: the votes that were cast.
        why: the reason for asking people.
        asked: the caller's wording of the question, or "" for the default.
    """
    name = ballot["skill"]
    said = [{"peer": vote.peer, "answer": vote.answer, "confidence": vote.confidence}
            | ({"agent": vote.agent, "whole": vote.whole} if "on" in ballot else {})
            for vote in votes if not vote.abstains]  # fmt: skip
    choices = list(ballot["options"])
    schema = {"enum": choices} if choices else _schema_of(each["answer"] for each in said)
    texts = tuple(each for each in choices if isinstance(each, str))
    if len(texts) != len(choices) or len(texts) > OPTIONS_LIMIT:
        texts = ()
    wanted = ballot.get("on", "answer")
    text = asked or f"{name}: what is the {wanted}? People are asked, for {why}."
    return Put(
        text, texts, schema, {"skill": name, "input": ballot["input"], "why": why, "votes": said}
    )


def put_after(
    ballot: Mapping[str, Any],
    held: Decision | Refused,
    escalate: Escalate | None,
    *,
    takes_leaning: bool = False,
) -> Put | None:
    """Return the question for people after a vote, or None if its outcome stands.

    Args:
        ballot: the arguments of the verb ``decide``.
        held: the vote's decision, or its refusal.
        escalate: when people are asked; None for never.
        takes_leaning: as for `why_put`.

    Raises:
        Refused: the vote could not be held, or it did not finish and is not escalated.
    """
    if isinstance(held, Refused):
        why = "" if escalate is None else undecided(held)
        if not why:
            raise held
    else:
        why = "" if escalate is None else why_put(held, escalate, takes_leaning=takes_leaning)
    if escalate is None or not why:
        return None
    votes = () if isinstance(held, Refused) else held.votes
    asked = put(ballot, votes, why, escalate.question)
    if isinstance(held, Refused) or not held.invalid or ballot["options"]:
        return asked
    # An invalid answer says nothing about the type that the caller expects.
    valid = [vote.answer for vote in votes if not vote.abstains and vote not in held.invalid]
    schema = {"type": "number"} if held.rule == "median" else _schema_of(valid)
    return msgspec.structs.replace(asked, schema=schema)


def _schema_of(answers: Iterable[Any]) -> dict[str, Any]:
    """Return a schema for the type of the answers, or an empty one if their types differ."""
    kinds = {_KINDS.get(type(answer), "") for answer in answers}
    (kind,) = kinds if len(kinds) == 1 else ("",)
    return {"type": kind} if kind else {}


def undecided(refused: Refused) -> str:
    """Return the reason to escalate a vote that did not finish, or "" for any other refusal."""
    return f"the ballot came to no end: {refused.message}" if refused.kind in NO_END else ""


def settled(held: Decision | Refused, answer: Any) -> Decision:
    """Return the decision with a person's answer as its outcome. The votes stay in it."""
    if isinstance(held, Refused):
        return Decision(outcome=answer, status=ANSWERED, margin=0, needed=0, votes=[])
    return msgspec.structs.replace(
        held, outcome=answer, _choice=answer, _leading=answer, status=ANSWERED
    )
