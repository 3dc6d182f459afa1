"""What people are told of a decision, from the certificate that electors have settled."""

from typing import Any

import pytest

from mesh.runtime.local_server.views.certificates import described
from tests.support.protocols.voting_machines import BallotMesh


def decided(*answers: object, **how: Any) -> dict[str, Any]:
    """What is said of a ballot in which voters have answered so."""
    mesh = BallotMesh(len(answers))
    for elector, answer in zip(mesh.peers, answers, strict=True):
        elector.answer = answer
    mesh.open(**how)
    mesh.run()
    return described(mesh.decisions()[0], lambda peer: peer.hex()[:4])


@pytest.mark.parametrize(
    ("answers", "status", "outcome"),
    [
        (["10²", "102", "102", "10²"], "undecided", None),
        (["5!", "5", "5", "5!"], "undecided", None),
        (["はい", "はい。", "はい", "はい。"], "certified", "はい"),
        (["", "", "", "ship"], "undecided", None),
        (["...", "?", "ship", "ship"], "leaning", "ship"),
        (["42", "42", 42, 42], "undecided", None),
    ],
)
def test_only_the_same_is_counted_as_the_same(
    answers: list[object], status: str, outcome: object
) -> None:
    told = decided(*answers)
    assert (told["status"], told["outcome"], told["compared"]) == (status, outcome, "text-3")


def test_answers_that_look_alike_are_told_apart() -> None:
    (pair,) = decided("42", "42", 42, 42)["look_alikes"]
    assert {type(answer) for answer in pair["answers"]} == {int, str}
    assert pair["difference"] in (
        "one is a text, the other a number", "one is a number, the other a text",
    )  # fmt: skip
    assert decided("ship", "ship", "hold", "hold")["look_alikes"] == []


@pytest.mark.parametrize(
    ("answers", "outcome"),
    [
        ([3e-7, 4e-7, 3e-7, 1e-7], 3e-7),
        ([2**53 + 1, 2**53 + 2, 2**53 + 3, 0], 2**53 + 1),
        ([1e300, -0.0, 0, 1e300], 0),
    ],
)
def test_a_median_is_a_number_that_somebody_named(answers: list[float], outcome: float) -> None:
    told = decided(*answers, rule="median", folding="number")
    assert (told["status"], told["outcome"], told["compared"]) == ("certified", outcome, "number-2")


GATE = ("Approve", "REJECT")
OBJECTION = "Reject: it drops a table"


@pytest.mark.parametrize(
    ("rule", "objections", "status"),
    [
        ("unanimous", 2, "undecided"),
        ("unanimous", 1, "undecided"),
        ("majority", 2, "leaning"),
        ("majority", 1, "certified"),
        ("supermajority:2/3", 2, "leaning"),
    ],
)
def test_an_answer_outside_the_options_is_shown_and_raises_the_margin(rule, objections, status):
    answers = ["approve"] * (4 - objections) + [OBJECTION] * objections
    told = decided(*answers, rule=rule, options=GATE)
    assert (told["status"], told["needed"]) == (status, 1 + objections)
    assert told["leading"] == (None if status == "undecided" else "Approve")
    assert told["choice"] == ("Approve" if status == "certified" else None)
    assert [vote["answer"] for vote in told["invalid"]] == [OBJECTION] * objections
    assert all(vote in told["dissent"] for vote in told["invalid"])


def test_an_invalid_answer_never_wins():
    assert decided(*[OBJECTION] * 4, options=GATE)["status"] == "undecided"


def test_a_long_answer_and_a_word_for_a_number_are_invalid():
    (vote,) = decided("a", "a", "a", "No! " * 9_000)["invalid"]
    assert vote["answer"].startswith("No! No!")
    assert vote["answer"].endswith("… (36003 bytes in all)")
    told = decided(1, 2, 3, "about 4", rule="median", folding="number")
    assert (told["choice"], told["invalid"][0]["answer"]) == (2, "about 4")


@pytest.mark.parametrize(("last", "status"), [(..., "leaning"), (None, "certified")])
def test_a_timeout_is_no_abstention(last, status):
    told = decided("a", "a", "a", last, rule="unanimous")
    assert told["status"] == status


def test_the_choice_is_the_commonest_spelling():
    told = decided("/DATA/qa.csv", "/Data/QA.CSV", "/data/qa.csv", "/Data/QA.CSV")
    assert (told["choice"], told["outcome"], told["margin"]) == ("/Data/QA.CSV", "/data/qa.csv", 4)
