"""The judge accepts a right day, and notices each way in which one can go wrong."""

from dataclasses import replace

import pytest

from mesh import ChainReport
from tests.support.applications.research_swarm.judge import Posting, Request, Use, judge

REQUEST = Request(1, "Summarise ada/0@0#0 ada/0@0#0", 30)
USE = Use(0.9, REQUEST.prompt, 300, 1.1)
DURING, BEFORE, AFTER = [(1, 1)], [(0.8, 0.8)], [(1.5, 1.5)]


def report(state="done", tokens=30, **lists):
    return ChainReport(chain="", state=state, spent={"tokens": tokens}, **lists)


def faults(requests=(REQUEST,), bill=30, kills=(), **changes):
    summary = {"text": "ada/0@0#0 ada/0@0#0", "complete": True}
    posting = Posting("ada", "0", 0, 1, report=report(), ended=2, summary=summary)
    uses = [replace(USE, prompt=requests[0].prompt)]
    return set(judge([replace(posting, **changes)], requests, uses, {"ada": bill}, kills))


def test_right_days_have_no_faults():
    assert not faults()
    assert not faults(report=report("cancelled"), cancelled=1.5, summary=None)
    assert not faults(report=report(superseded=["docs/ada/0"]), was_edited=True, summary=None)
    assert not faults(report=report(tokens=300), bill=300, cancelled=1)
    assert not faults([REQUEST, REQUEST], bill=300, kills=DURING)
    assert not faults(bill=0, kills=DURING)
    assert not faults([replace(REQUEST, was_cut_off=True), REQUEST], 330, report=report(tokens=330))


@pytest.mark.parametrize(
    ("fault", "day"),
    [
        ("it ended as cancelled", {"report": report("cancelled")}),
        ("work began after the end", {"ended": 0.5}),
        ("a chain's cost is wrong", {"report": report(tokens=31)}),
        ("a chain's cost is wrong", {"report": report(tokens=0), "cancelled": 1}),
        ("a tenant's bill is wrong", {"bill": 29}),
        ("a tenant's bill is wrong", {"bill": 300, "cancelled": 1}),
        ("a tenant's bill is wrong", {"bill": 301, "kills": DURING}),
        ("a tenant's bill is wrong", {"bill": 31, "kills": BEFORE}),
        ("a tenant's bill is wrong", {"bill": 29, "kills": AFTER}),
        ("a chain's cost is wrong", {"report": report(tokens=31), "cancelled": 1.5}),
        ("work was done twice", {"requests": [REQUEST, REQUEST], "kills": AFTER}),
        ("work was done twice", {"requests": [REQUEST, REQUEST]}),
        ("done without its summary", {"summary": None, "was_edited": True}),
        ("done without its summary", {"summary": {"text": "ada/0@0#0", "complete": True}}),
        ("a summary mixes versions", {"summary": {"text": "a@0#0 a@1#0", "complete": True}}),
        ("a request mixes versions", {"requests": [Request(1, "Summarise a@0#0 a@1#0", 30)]}),
    ],
)
def test_a_fault_is_noticed(fault, day):
    assert fault in faults(**day)
