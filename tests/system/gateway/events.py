"""Starts tasks and reads server-sent events, as any HTTP client would."""

import contextlib
import json

from tests.support.processes.rig import until

ASYNC = {"prefer": "respond-async"}


def start(http, skill, **inputs):
    """Starts a task, and returns its path."""
    response = http.post(f"/v1/skills/{skill}", json=inputs, headers=ASYNC)
    assert response.status_code == 202, response.text
    return response.headers["location"]


def go(http, task, value="go"):
    http.post(f"{task}/messages/go", json={"value": value}).raise_for_status()


def open_question(http):
    """Starts a task that asks a question, and returns the question."""
    start(http, "approve")
    until(lambda: http.get("/v1/questions").json()["questions"], "the question")
    return http.get("/v1/questions").json()["questions"][0]


def refusal(response):
    """The status and the kind of a problem."""
    assert response.headers["content-type"] == "application/problem+json", response.text
    assert response.json()["status"] == response.status_code
    return response.status_code, response.json()["kind"]


def parsed(lines):
    """Yields the name, the data and the id of each event."""
    fields = {}
    for line in lines:
        if line:
            name, _, fields[name] = line.partition(": ")
            continue
        if "data" in fields:
            yield fields["event"], json.loads(fields["data"]), fields.get("id")
        fields = {}


@contextlib.contextmanager
def stream(http, task, last="", **params):
    headers = {"last-event-id": last} if last else {}
    with http.stream("GET", f"{task}/stream", headers=headers, params=params) as response:
        assert response.status_code == 200, response.read()
        yield parsed(response.iter_lines())
