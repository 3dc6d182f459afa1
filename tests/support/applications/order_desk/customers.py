"""Customers who order in bursts, and change their minds while the desk is at work."""

import time

from tests.support.applications.order_desk.judge import ALLOWED, DISPUTED, Act, Order

BURST = 30
OPEN_STATES = ("new", "checked", "approved")


class Customers:
    def __init__(self, client, rng, burst=BURST, between_bursts_s=0):
        self._burst, self._between_bursts_s, self._rested_at = burst, between_bursts_s, 0
        self.orders = {}
        self._board, self._random = client.board, rng
        self._is_burst_due = False
        self._plans = {}
        """For an order, the state in which its customer will act, and what they will do."""

    def move_to(self, client):
        self._board = client.board

    def place_burst(self):
        for _ in range(self._burst):
            self._place()

    def order_more(self):
        """Have another burst of orders placed, however busy the desk is."""
        self._is_burst_due = True

    def shop(self, closing):
        """Order whenever the desk has nearly caught up, until the event `closing` is set."""
        while not closing.wait(0.3):
            shown = {entry.key: entry.value for entry in self._board.ls("orders/")}
            for key, (state, action) in list(self._plans.items()):
                if key in shown and shown[key]["state"] == state and self._random.random() < 0.5:
                    del self._plans[key]
                    action(key)
            backlog = sum(value["state"] in OPEN_STATES for value in shown.values())
            has_rested = time.monotonic() >= self._rested_at
            if self._is_burst_due or (has_rested and backlog < self._burst // 4):
                self._rested_at = time.monotonic() + self._between_bursts_s
                self._is_burst_due = False
                self.place_burst()

    def _place(self):
        key = f"orders/{len(self.orders)}"
        item = DISPUTED if len(self.orders) % 10 == 3 else ALLOWED
        self.orders[key] = Order()
        self._write(key, {"state": "new", "item": item, "quantity": 2, "address": "Quay 0"})
        self._plan(key)

    def _plan(self, key):
        if action := self._random.choice(
            [None, self._edit, self._edit, self._cancel, self._delete]
        ):
            self._plans[key] = self._random.choice([*OPEN_STATES, "approved", "approved"]), action

    def _edit(self, key):
        acts = self.orders[key].acts
        self._write(key, {**acts[-1].value, "address": f"Quay {len(acts)}"})
        if self._random.random() < 0.5:
            self._plan(key)

    def _cancel(self, key):
        self._write(key, {**self.orders[key].acts[-1].value, "state": "cancelled"})

    def _delete(self, key):
        self._board.delete(key)
        self.orders[key].acts.append(Act(time.monotonic(), None))

    def _write(self, key, value):
        self._board.put(key, value)
        self.orders[key].acts.append(Act(time.monotonic(), value))
