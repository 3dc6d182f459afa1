"""The judge finds each fault, and accepts what a customer would."""

import pytest

from tests.support.applications.order_desk.judge import (
    ALLOWED,
    DISPUTED,
    Act,
    Order,
    Shipment,
    faults_of,
    judge,
)


def value(state, address="a", item=ALLOWED):
    return {"state": state, "address": address, "item": item}


PLACED, EDITED = Act(0, value("new")), Act(10, value("new", "b"))
CANCELLED, DELETED = Act(10, value("cancelled")), Act(10, None)
CROSSED, LATE = Shipment(11, "a"), Shipment(20, "a")


@pytest.mark.parametrize(
    ("acts", "shipments", "shown", "fault"),
    [
        ([PLACED], [LATE], value("shipped"), None),
        ([PLACED, EDITED], [CROSSED], value("shipped", "b"), None),
        ([PLACED, DELETED], [CROSSED], None, None),
        ([PLACED, EDITED], [CROSSED], value("shipped"), "lost edit"),
        ([PLACED, DELETED], [CROSSED], value("shipped"), "lost withdrawal"),
        ([PLACED, CANCELLED], [], value("checked"), "lost withdrawal"),
        ([PLACED], [], value("declined"), "never shipped"),
        ([PLACED], [LATE], value("approved"), "wrong state"),
        ([PLACED], [CROSSED, LATE], value("shipped"), "double shipment"),
        ([PLACED, CANCELLED], [LATE], value("cancelled"), "shipped after its withdrawal"),
        ([PLACED, EDITED], [LATE], value("shipped", "b"), "shipped to an old address"),
        (
            [Act(0, value("new", item=DISPUTED))],
            [LATE],
            value("shipped"),
            "shipped despite objections",
        ),
    ],
)
def test_an_order_has_exactly_its_fault(acts, shipments, shown, fault):
    order = Order(acts, shipments, shown, [each.address for each in shipments])
    assert list(faults_of(order, grace_s=5)) == ([fault] if fault else [])


@pytest.mark.parametrize("receipts", [[], ["a", "a"]])
def test_a_lost_or_repeated_receipt_is_a_fault(receipts):
    order = Order([PLACED], [LATE], value("shipped"), receipts)
    assert list(faults_of(order, grace_s=5)) == ["wrong receipts"]


def test_a_dead_letter_that_is_gone_or_stays_dead_is_a_fault():
    verdict = judge({}, 5, [("a", "done"), ("b", None), ("c", "dead"), ("d", "superseded")])
    assert verdict == {"lost dead letter": ["b"], "dead letter not redriven": ["c"]}
