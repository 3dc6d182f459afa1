"""The judge accepts a right day, and notices each way in which one can go wrong."""

from dataclasses import replace

import pytest

from mesh import ChainReport
from tests.verification.applications.research_swarm.judge import Posting, Request, judge

REQUEST = Request(1, "Summarise ada/0@0#0 ada/0@0#0", 30)


def report(state="done", tokens=30, **lists):
    return ChainReport(chain="", state=state, spent={"tokens": tokens}, **lists)


def faults(requests=(REQUEST,), bill=30, interruptions=0, **changes):
    summary = {"text": "ada/0@0#0 ada/0@0#0", "complete": True}
    posting = Posting("ada", "0", 0, 1, report=report(), ended=2, summary=summary)
    return set(judge([replace(posting, **changes)], requests, {"ada": bill}, interruptions))


def test_right_days_have_no_faults():
    assert not faults()
    assert not faults(report=report("cancelled"), was_cancelled=True, summary=None)
    assert not faults(report=report(superseded=["docs/ada/0"]), was_edited=True, summary=None)
    assert not faults(report=report(tokens=300), bill=300, was_cancelled=True, cut_short=1)
    assert not faults([REQUEST, REQUEST], bill=300, interruptions=1)


@pytest.mark.parametrize(
    ("fault", "day"),
    [
        ("it ended as cancelled", {"report": report("cancelled")}),
        ("work began after the end", {"ended": 0.5}),
        ("a chain's cost is wrong", {"report": report(tokens=31)}),
        ("a tenant's bill is wrong", {"bill": 29}),
        ("a tenant's bill is wrong", {"bill": 300, "cut_short": 1}),
        ("a chain's cost is wrong", {"report": report(tokens=29), "cut_short": 1}),
        ("work was done twice", {"requests": [REQUEST, REQUEST]}),
        ("done without its summary", {"summary": None, "was_edited": True}),
        ("done without its summary", {"summary": {"text": "ada/0@0#0", "complete": True}}),
        ("a summary mixes versions", {"summary": {"text": "a@0#0 a@1#0", "complete": True}}),
        ("a request mixes versions", {"requests": [Request(1, "Summarise a@0#0 a@1#0", 30)]}),
    ],
)
def test_a_fault_is_noticed(fault, day):
    assert fault in faults(**day)
