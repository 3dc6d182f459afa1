"""Judges a day only by what customers did and saw, and by what was shipped."""

from dataclasses import dataclass, field
from typing import NamedTuple

ALLOWED, DISPUTED = "ink", "fireworks"
"""Every reviewer approves of the first item, and half of them object to the second."""


class Act(NamedTuple):
    """What a customer wrote, or None for a delete, and when that was acknowledged."""

    at: float
    value: dict | None

    @property
    def is_withdrawal(self):
        return self.value is None or self.value["state"] == "cancelled"


class Shipment(NamedTuple):
    began: float
    address: str


@dataclass
class Order:
    """Each edit gives the order a new address, and nothing follows a withdrawal."""

    acts: list[Act] = field(default_factory=list)
    shipments: list[Shipment] = field(default_factory=list)
    shown: dict | None = None
    """The order as its customer sees it at the end of the day."""
    receipts: list[str] = field(default_factory=list)


def faults_of(order, grace_s):
    """Yield what went wrong. A shipment may miss a change that is less than `grace_s` old."""
    last, is_allowed = order.acts[-1], order.acts[0].value["item"] == ALLOWED
    if last.is_withdrawal:
        if order.shown != last.value:
            yield "lost withdrawal"
    elif order.shown is None or order.shown["address"] != last.value["address"]:
        yield "lost edit"
    elif is_allowed and not order.shipments:
        yield "never shipped"
    elif order.shown["state"] not in (["shipped"] if order.shipments else ["declined"]):
        yield "wrong state"

    if len(order.shipments) > 1:
        yield "double shipment"
    if order.shipments and not is_allowed:
        yield "shipped despite objections"
    if order.receipts != [each.address for each in order.shipments]:
        yield "wrong receipts"
    for shipment in order.shipments:
        known = [act for act in order.acts if act.at < shipment.began - grace_s]
        if known and known[-1].is_withdrawal:
            yield "shipped after its withdrawal"
        elif shipment.address in [act.value["address"] for act in known[:-1]]:
            yield "shipped to an old address"


def judge(orders, grace_s, dead_letters=()):
    """Return the keys of the orders, or the ids of the tasks, that had each kind of fault.

    `dead_letters` pairs each one that the operator saw during the day with its state after a
    redrive in the evening, which is None if the mesh no longer knew it. A reaction's is rightly
    superseded if its customer has changed the order since.
    """
    verdict = {}
    for task, state in dead_letters:
        if state not in ("done", "superseded"):
            fault = "lost dead letter" if state is None else "dead letter not redriven"
            verdict.setdefault(fault, []).append(task)
    for key, order in orders.items():
        for fault in faults_of(order, grace_s):
            verdict.setdefault(fault, []).append(key)
    return verdict
