"""Every route, with no token, a forged one, an expired one, a revoked one and another caller's."""

import re
from concurrent.futures import ThreadPoolExecutor

import pytest

from mesh.gateway.a2a.routes import a2a_routes
from mesh.gateway.app import application
from mesh.gateway.openapi import OPERATIONS
from mesh.gateway.state import Gateway, Settings
from tests.support.gateway.serving import served
from tests.support.gateway.websocket import status_of
from tests.support.processes.rig import until
from tests.system.gateway.events import ASYNC, go, open_question, refusal, start, stream

OF_NOBODY = {
    "task": "a" * 20, "question": "a" * 12, "blob": "a" * 64,
    "name": "go", "skill": "charge", "topic": "orders", "key": "docs/a", "chain": "a" * 32,
    "lock": "repo/a", "queue": "fix",
}  # fmt: skip
RESTRICTED = (
    "/v1/queue/",
    "/v1/board/",
    "/v1/chains",
    "/v1/locks/",
    "/v1/votes",
    "/v1/work/take",
    "/v1/work/queues/",
)
"""These routes need a token for all runs, or a right that tokens lack by default."""
TICKET = f"{'a' * 20}.0.1.{'0' * 16}"
BODIES = {
    "put_entry": {"value": 1},
    "edit_entries": {"edits": [{"action": "delete", "key": "docs/a"}]},
    "post_chain": {"entries": {"docs/a": 1}},
    "search_entries": {"text": "a"},
    "acquire_lock": {"name": "repo/a"},
    "renew_lock": {"name": "repo/a", "fence": 1},
    "release_lock": {"name": "repo/a", "fence": 1},
    "take_work": {"queue": "fix"},
    **{f"{verb}_work": {"ticket": TICKET} for verb in ("renew", "finish", "fail", "give_back")},
    "hold_vote": {"skill": "add"},
    "delete_entries": {"prefix": "docs/"},
}


@pytest.fixture(scope="module")
def gateway(mesh):
    with served(mesh.path, "--a2a", "approve") as made:
        yield made


def request(http, operation, names):
    path = re.sub(r"\{(\w+)(:path)?\}", lambda found: names[found[1]], operation.path)
    body = {"value": "yes"} if path.endswith(("/answer", "/go")) else None
    if path.startswith("/v1/queue/") and operation.method == "POST":
        body = {"task": names["task"]} | ({"priority": 1} if path.endswith("priority") else {})
    if path == "/v1/feedback":
        body = {"task": names["task"], "score": 1}
    body = BODIES.get(operation.handler.__name__, body)
    return http.request(operation.method, path, json=body, headers=ASYNC)


def belongings(http):
    """Makes a task, a question and a blob, and returns the parameters of their paths."""
    question = open_question(http)
    blob = http.post("/v1/blobs", content=question["id"]).json()["blob"]
    return OF_NOBODY | {"task": question["task"], "question": question["id"], "blob": blob}


def test_these_are_all_routes(tmp_path):
    paths = {route.path for route in application(Gateway(Settings(folder=tmp_path))).routes}
    paths.remove("/{path:path}")  # It answers a WebSocket at any other path with 404.
    assert paths - {operation.path for operation in OPERATIONS} == {"/health", "/v1/connect"}


@pytest.mark.parametrize("fault", ["missing", "forged", "expired", "revoked"])
def test_no_route_works_without_a_valid_token(gateway, connect, mint, operator, fault):
    owner = connect(mint(f"owner-{fault}"))
    names = belongings(owner)
    expires = 2 if fault == "expired" else 600
    token = mint(fault, principal=f"owner-{fault}", topics=["*"], expires=expires)
    connect(token).get("/v1/tasks")  # The gateway has a connection for it now.
    if fault == "revoked":
        operator.tokens.revoke(fault)
    token = {"missing": "", "forged": token[:40] + token[:39:-1]}.get(fault, token)
    http = connect(token)
    until(lambda: http.get("/v1/tasks").status_code != 200, "the token to end")
    for operation in OPERATIONS:
        response = request(http, operation, names)
        assert refusal(response) == (401, "Unauthorized"), operation.path
        assert response.headers["www-authenticate"] == "Bearer"
    card, *others = a2a_routes()
    assert http.get(card.path).status_code == (401 if token else 200)
    for route in others:
        for method in route.methods:
            assert http.request(method, route.path).status_code == 401, route.path
    assert status_of(gateway, token) == 401
    assert [each["settled"] for each in owner.get("/v1/tasks").json()["tasks"]] == [None]
    assert http.get("/health").json() == {"status": "ok"}


def test_what_is_another_callers_looks_as_if_it_did_not_exist(http, connect, mint):
    names, other = belongings(http), connect(mint(skills=["add"]))
    for operation in OPERATIONS:
        response = request(other, operation, names)
        if re.search(r"\{(task|question|blob|chain)\}|/feedback", operation.path):
            absent = request(other, operation, OF_NOBODY)
            assert refusal(response) == (404, refusal(absent)[1]), operation.path
        elif "ticket" in BODIES.get(operation.handler.__name__, ()):
            assert refusal(response) == (404, "UnknownTicket"), operation.path
        elif "{" in operation.path or operation.path.startswith(RESTRICTED):
            assert refusal(response) == (403, "Forbidden"), operation.path
        else:
            text = response.raise_for_status().text
            assert not re.search(f"{names['task']}|{names['question']}|approve", text)
    assert len(http.get("/v1/questions").json()["questions"]) == 1


def test_two_callers_can_use_the_same_key(http, connect, mint):
    first, second = (
        each.post("/v1/skills/charge", headers={"idempotency-key": "1"}).json()["result"]
        for each in (http, connect(mint()))
    )
    assert first != second


def test_a_read_only_token_reads_and_changes_nothing(connect, mint):
    names = belongings(connect(mint("writer")))
    reader = connect(mint(principal="writer", read_only=True))
    for operation in OPERATIONS:
        if operation.handler.__name__ == "get_chain":
            assert refusal(request(reader, operation, names)) == (404, "UnknownChain")
        elif operation.method == "POST" or operation.path.startswith(RESTRICTED):
            assert refusal(request(reader, operation, names)) == (403, "Forbidden"), operation.path
        elif not operation.path.endswith("/stream"):
            request(reader, operation, names).raise_for_status()


def test_a_revocation_ends_streams_and_waits_but_not_their_tasks(connect, mint, operator):
    token = mint("leaver")
    http, browser, successor = connect(token), connect(""), connect(mint(principal="leaver"))
    task = start(http, "recite", words=["a", "?"])
    assert browser.get(task, params={"access_token": token}).status_code == 401
    with ThreadPoolExecutor() as threads, stream(browser, task, access_token=token) as events:
        assert next(events)[0] == "part"
        call = threads.submit(http.post, "/v1/skills/hold")
        until(lambda: http.get("/v1/tasks?skill=hold&state=waiting").json()["tasks"], "the call")
        operator.tokens.revoke("leaver")
        assert [(name, data["status"]) for name, data, _ in events] == [("problem", 401)]
    problem = call.result().json()
    assert (problem["status"], problem["outcome_unknown"]) == (504, True)
    go(successor, f"/v1/tasks/{problem['task']}")
    assert successor.get(f"/v1/tasks/{problem['task']}/result").json()["result"] == "go"
