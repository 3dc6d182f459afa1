"""Ballots that settle nothing, or not surely enough, are put to people."""

from typing import Any

import pytest

from mesh.local.deciding import Decision, Vote
from mesh.local.errors import Refused
from mesh.local.escalating import Escalate, Put, escalation_of, put_after, settled, why_put

BALLOT = {"skill": "judge", "input": {"text": "tides"}, "options": []}


def vote(answer: Any, confidence: float | None = None, **fields: Any) -> Vote:
    return Vote(peer="peer-1", answer=answer, confidence=confidence, **fields)


def decision(*votes: Vote, outcome: Any = "yes", status: str = "certified") -> Decision:
    dissent = [each for each in votes if each.answer != outcome and not each.abstains]
    return Decision(
        outcome=outcome, status=status, margin=1, needed=0, votes=list(votes), dissent=dissent
    )


UNDECIDED = decision(vote("yes"), vote("no"), outcome=None, status="undecided")
SPLIT = decision(vote("yes", 0.9), vote("yes", 0.5), vote("no", 0.1))


@pytest.mark.parametrize(
    ("held", "escalate", "why"),
    [
        (UNDECIDED, Escalate(), "the voters are undecided"),
        (SPLIT, Escalate(), ""),
        (SPLIT, Escalate(disagreeing=True), "1 of 3 voters disagree"),
        (SPLIT, Escalate(below=0.7), ""),
        (SPLIT, Escalate(below=0.8), "the voters are 70% sure"),
        (decision(vote("yes")), Escalate(below=1.0, disagreeing=True), ""),
        (decision(vote("yes", 0.9), vote(None, abstains=True)), Escalate(disagreeing=True), ""),
    ],
)
def test_each_reason_to_escalate_a_vote_is_named(
    held: Decision, escalate: Escalate, why: str
) -> None:
    assert why_put(held, escalate) == why


def put(held: Decision | Refused, escalate: Escalate | None, **ballot: Any) -> Put | None:
    return put_after({**BALLOT, **ballot}, held, escalate)


def test_an_escalated_question_shows_the_input_and_the_votes() -> None:
    found = put(UNDECIDED, Escalate())
    assert found is not None
    text = "judge: what is the answer? People are asked, for the voters are undecided."
    assert found.text == text
    assert found.about["input"] == {"text": "tides"}
    assert [each["answer"] for each in found.about["votes"]] == ["yes", "no"]
    assert (found.options, found.schema) == ((), {"type": "string"})


def test_a_persons_answer_becomes_the_outcome_and_the_votes_are_kept() -> None:
    made = settled(UNDECIDED, "perhaps")
    assert (made.outcome, made.status, made.votes) == ("perhaps", "answered", UNDECIDED.votes)


def test_a_decision_that_stands_is_not_escalated() -> None:
    assert put(SPLIT, Escalate()) is None
    assert put(UNDECIDED, None) is None


def test_a_vote_that_did_not_finish_is_escalated_like_an_undecided_one() -> None:
    endless = Refused("NoDecision", "too few answered")
    found = put(endless, Escalate(question="So?"))
    assert found is not None
    assert (found.text, found.about["votes"]) == ("So?", [])
    assert settled(endless, "perhaps").outcome == "perhaps"
    with pytest.raises(Refused):
        put(endless, None)
    with pytest.raises(Refused):
        put(Refused("UnknownSkill", "no such skill"), Escalate())


@pytest.mark.parametrize(
    ("options", "shown", "schema"),
    [
        (["yes", "no"], ("yes", "no"), {"enum": ["yes", "no"]}),
        ([1, 2], (), {"enum": [1, 2]}),
        ([str(number) for number in range(17)], (), {"enum": [str(n) for n in range(17)]}),
    ],
)
def test_people_choose_among_the_answers_that_count(
    options: list[Any], shown: tuple[str, ...], schema: dict[str, Any]
) -> None:
    found = put(UNDECIDED, Escalate(), options=options)
    assert found is not None
    assert (found.options, found.schema) == (shown, schema)


def test_escalate_takes_a_bool_or_a_valid_escalate_object() -> None:
    assert escalation_of(False) is None
    assert escalation_of(True) == Escalate()
    with pytest.raises(TypeError, match="takes True or an Escalate, not float"):
        escalation_of(0.8)  # type: ignore[arg-type]
    with pytest.raises(ValueError, match="from 0 to 1, not 80"):
        escalation_of(Escalate(below=80))
