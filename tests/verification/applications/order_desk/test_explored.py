"""The order desk gives its customers the right result, wherever a fault strikes."""

import json
import time
from pathlib import Path

import pytest

from mesh.agent import current_context
from mesh.testing import ScriptedModel, explore
from mesh.testing.explorer.aiming import Aiming
from mesh.testing.explorer.plans import LONG
from tests.support.applications import order_desk
from tests.support.applications.order_desk.customers import OPEN_STATES
from tests.support.applications.order_desk.judge import (
    ALLOWED,
    DISPUTED,
    Act,
    Order,
    Shipment,
    judge,
)

DESK = Path(order_desk.__file__).with_name("desk.py")
GRACE_S = 5


def script(request):
    if not request.prompt.startswith("Review"):
        return "a label"
    objects = DISPUTED in request.prompt and current_context().peer in ("peer-2", "peer-4")
    return "Reject: it may explode" if objects else "Approve."


@pytest.fixture
def held_up(monkeypatch):
    """The seconds of each long fault in `ship`, which keeps its value once it has begun."""
    seconds_of_faults, strike = [], Aiming._strike  # noqa: SLF001

    def note(self, fault, peer, attempt, seconds):
        if attempt.skill.name == "ship" and fault in LONG:
            seconds_of_faults.append(seconds)
        return strike(self, fault, peer, attempt, seconds)

    monkeypatch.setattr(Aiming, "_strike", note)
    return seconds_of_faults


@pytest.mark.parametrize(
    ("item", "change"),
    [(DISPUTED, ""), (ALLOWED, "edit"), (ALLOWED, "cancel"), (ALLOWED, "delete")],
)
def test_an_order(item, change, tmp_path, monkeypatch, run_seed, held_up):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("DESK_MODEL_URL", "http://127.0.0.1:0/v1")
    desk = {"__name__": __name__, "__file__": str(tmp_path / "desk.py")}
    exec(compile(DESK.read_text(), DESK, "exec"), desk)
    carrier, key = tmp_path / "shipments", "orders/1"

    @explore(
        agents=desk["agent"], model=ScriptedModel(script, takes=0.5), peers=4, runs=3, seed=run_seed
    )
    def test_an_order(mesh):
        board, order = mesh.client.board, Order()
        carrier.write_text("")
        held_up.clear()

        def act(value):
            board.put(key, value) if value else board.delete(key)
            order.acts.append(Act(time.monotonic(), value))

        act(placed := {"state": "new", "item": item, "quantity": 2, "address": "Quay 0"})
        mesh.run_until(lambda: board.get(key)["state"] != "new")
        if change:
            changes = {"edit": {"address": "Quay 1"}, "cancel": {"state": "cancelled"}}
            act(placed | changes[change] if change in changes else None)
        mesh.run_until(lambda: board.get(key, {}).get("state") not in OPEN_STATES)
        mesh.run(5)
        order.shown, order.receipts = board.get(key), mesh.client.call("receipts", order=key)
        # The carrier knows a step that a crash has repeated by its reference.
        sent = map(json.loads, reversed(carrier.read_text().splitlines()))
        order.shipments = list({ref: Shipment(at, to) for _, at, to, ref in sent}.values())
        assert judge({key: order}, GRACE_S + sum(held_up)) == {}, order

    test_an_order()
