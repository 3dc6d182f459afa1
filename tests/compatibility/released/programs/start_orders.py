"""Leaves bills, a claimed entry, kept states and an open vote of `orders.py` behind."""

import json
import time

from mesh import Client


def until(holds):
    ends = time.monotonic() + 180
    while not (found := holds()):
        assert time.monotonic() < ends, client.tasks("dead", "failed")
        time.sleep(0.2)
    return found


def asked(text):
    return [each["id"] for each in client.questions() if each["question"].startswith(text)]


with Client() as client:
    board = client.board
    client.pause(reaction="confirm")
    board.put("orders/brief", {"state": "new", "kind": "brief"}, ttl=3)
    for name in ("claimed", "open"):
        board.put(f"orders/{name}", {"state": "new", "kind": "contested"})

    zenith = client.options(principal="zenith")
    zenith.call("pack", tokens=70)
    zenith.options(budget={"tokens": 500}).call("pack", tokens=300)
    board.put("inspected/decided", True)
    limited = client.options(budget={"tokens": 1000})
    tasks = {it: limited.submit("release_order", order=it).id for it in ("decided", "voting")}

    until(lambda: len(asked("Order orders/")) == 4)
    client.answer(*asked("Order orders/claimed: ship"), "yes")
    until(lambda: board.get("outcomes/orders/claimed"))
    until(lambda: asked("Order decided") and board.get("inspecting/voting"))
    until(lambda: board.get("orders/brief") is None)
    until(lambda: client.budget("zenith")["counted"]["tokens"] == 300)
    bill = client.budget("zenith")
print(json.dumps({"tasks": tasks, "bill": bill}))
