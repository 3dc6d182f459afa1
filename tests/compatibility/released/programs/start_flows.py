"""Starts the workflows of `flows.py`, waits until each is half-way, and prints their ids.

Its argument is a JSON object: the folder for the `logs`, and the `names` of the runs to start.
"""

import json
import sys
import time
from pathlib import Path

from mesh import Client

wanted = json.loads(sys.argv[1])
PATIENCE_S = 120
BUDGET = {"tokens": 1000}
SPECIAL = {
    "budgeted": ("budgeted", {}, {"budget": BUDGET}),
    "principal": ("budgeted", {}, {"budget": BUDGET, "principal": wanted["logs"]}),
    "overdrawn": ("overdrawn", {}, {"budget": {**BUDGET, "ask": True}}),
    "nap": ("sleeper", {"seconds": 15}, {}),
    "hibernation": ("sleeper", {"seconds": 86_400}, {}),
    "resent": ("interrupted", {"repeatable": True}, {}),
    "uncertain": ("interrupted", {"repeatable": False}, {}),
    "idempotent": ("question", {}, {"key": f"{wanted['logs']}/idempotent"}),
}
"""The skill, inputs and options of runs; any other run is the skill of its name."""
EFFECTS = {"parent": 3, "branches": 4, "mapped": 3, "messages": 1, "nap": 1, "hibernation": 1}
"""How many effects come before a run's stop, where its state alone does not say so."""


def log_of(name):
    return Path(wanted["logs"], name)


def until(holds, what):
    ends = time.monotonic() + PATIENCE_S
    while not (found := holds()):
        assert time.monotonic() < ends, (what, what in tasks and client.task(tasks[what]))
        time.sleep(0.05)
    return found


def start(name):
    skill, inputs, options = SPECIAL.get(name, (name, {}, {}))
    log_of(name).touch()
    return client.options(**options).submit(skill, log=str(log_of(name)), **inputs).id


def asked(text):
    return [each["id"] for each in client.questions() if text in each["question"]]


def is_half_way(name):
    effects = len(log_of(name).read_text().splitlines())
    state = client.task(tasks[name])["state"]
    if name in ("dead", "fallback", "failed"):
        return state in ("dead", "failed")
    assert state not in ("dead", "failed"), (name, client.task(tasks[name])["error"])
    if name in ("resent", "uncertain"):
        return effects == 1
    if name == "overdrawn":
        return asked(tasks[name])
    is_asking = name in ("messages", "nap", "hibernation") or asked(f"Continue {name}?")
    # A workflow that waits for a child stays in memory for some seconds before it is suspended.
    return is_asking and state == "waiting" and effects >= EFFECTS.get(name, 0)


with Client() as client:
    tasks = {name: start(name) for name in wanted["names"]}
    if "answered" in tasks:
        client.answer(until(lambda: asked("How many for answered?"), "a question")[0], 7)
    if "messages" in tasks:
        client.send(tasks["messages"], "early", {"sent": "before"})
        client.send(tasks["messages"], "part", "one")
    for name in tasks:
        until(lambda: is_half_way(name), name)  # noqa: B023
print(json.dumps(tasks))
