"""What each route does for a caller that may use it."""

import os

import httpx
import pytest

from mesh.gateway.json_bodies import JSON_ITEMS_LIMIT
from mesh.gateway.limits import JSON_BYTES_LIMIT, KEY_LIMIT
from tests.support.gateway.serving import served
from tests.support.processes.rig import until
from tests.system.gateway.events import ASYNC, go, refusal, start, stream

KEY = {"idempotency-key": "order-1"}
ORIGIN = "https://app.example.com"


@pytest.fixture(scope="module")
def second_gateway(mesh):
    flags = ("--allow-origin", f"{ORIGIN}/", "--public-url", "https://example.com/mesh/")
    with served(mesh.path, *flags) as made:
        yield made


@pytest.fixture
def elsewhere(http, connect, second_gateway):
    """The same caller at another gateway."""
    return connect(http.headers["authorization"].split()[1], second_gateway.url)


def test_a_call_answers_with_its_result_and_passes_on_its_trace_and_tags(http):
    trace = f"00-{'a' * 32}-{'b' * 16}-01"
    answer = http.post(
        "/v1/skills/add@1?tag=ticket=T=7", json={"a": 1, "b": 2}, headers={"traceparent": trace}
    ).json()
    assert answer == {"task": answer["task"], "state": "done", "result": 3}
    task = http.get(f"/v1/tasks/{answer['task']}").json()
    assert (task["result"], task["trace"], task["tags"]) == (3, trace, {"ticket": "T=7"})


def test_an_actor_is_called_like_a_skill(connect, mint):
    http = connect(mint("carla"))
    for name in ("tea", "ink"):
        answer = http.post("/v1/skills/put_in", json={"customer": "carla", "name": name})
    assert answer.json()["result"] == ["tea", "ink"]


@pytest.mark.parametrize("prefer", ["respond-async", "wait=1", 'x;y, Respond-Async, wait="0"'])
def test_a_task_that_outlasts_the_wait_goes_on(http, prefer):
    accepted = http.post("/v1/skills/hold", headers={"prefer": prefer})
    assert accepted.status_code == 202
    task = accepted.headers["location"]
    assert http.get(f"{task}/result", headers=ASYNC).status_code == 202
    go(http, task)
    assert http.get(task, headers={"prefer": "wait=30"}).json()["state"] == "done"
    assert http.get(f"{task}/result", headers=ASYNC).json()["result"] == "go"


def test_a_failed_task_is_an_error_without_a_traceback_and_can_be_redriven(http):
    failed = http.post("/v1/skills/decline")
    assert refusal(failed) == (424, "TaskFailed")
    task, error = (
        f"/v1/tasks/{failed.json()['task']}",
        {"kind": "ValueError", "message": "no funds"},
    )
    assert failed.json()["error"] == http.get(task).json()["error"] == error
    with stream(http, task) as events:
        assert [(name, data["error"]) for name, data, _ in events] == [("end", error)]
    assert http.post(f"{task}/redrive").status_code == 202
    assert http.get(task).json()["redriven"]


def test_a_step_with_an_unknown_outcome_is_redriven_only_with_repeat(http, connect, mint):
    failed = http.post("/v1/skills/decline", json={"why": "no answer"})
    task, operator = f"/v1/tasks/{failed.json()['task']}", connect(mint(all_runs=True))
    assert refusal(http.post(f"{task}/redrive")) == (409, "NotRedrivable")
    assert refusal(http.post(f"{task}/redrive", json={"repeat": True})) == (403, "Forbidden")
    assert operator.post(f"{task}/redrive", json={"repeat": True}).status_code == 202
    assert http.get(f"{task}/result").json()["state"] == "done"


def test_a_202_has_the_state_of_its_task(http):
    http.post("/v1/skills/charge", headers=KEY).raise_for_status()
    again = http.post("/v1/skills/charge", headers=KEY | ASYNC)
    assert (again.status_code, again.json()["state"]) == (202, "done")


def test_what_cannot_be_honoured_is_refused_with_its_reason(http):
    assert refusal(http.post("/v1/skills/charge?deadline=0")) == (422, "InvalidInput")
    assert "surrogate" in http.post("/v1/skills/decline", content=rb'{"why":"\ud83d"}').text
    task = f"/v1/tasks/{http.post('/v1/skills/decline').json()['task']}"
    assert refusal(http.post(f"{task}/redrive", headers=KEY)) == (400, "Malformed")
    assert not http.get(task).json()["redriven"]


def test_a_task_expires_at_its_deadline(http):
    assert http.post("/v1/skills/hold?deadline=0.2", headers=KEY).status_code in (424, 504)
    until(lambda: http.get("/v1/tasks?state=expired").json()["tasks"], "it to expire")


def test_a_key_holds_across_gateways_and_for_one_body(http, elsewhere):
    first = http.post("/v1/skills/charge", json={"cents": 5}, headers=KEY).raise_for_status()
    quoted = {"idempotency-key": '"order-1"'}
    assert elsewhere.post("/v1/skills/charge", json={"cents": 5}, headers=quoted).text == first.text
    other = elsewhere.post("/v1/skills/charge", json={"cents": 6}, headers=KEY)
    assert refusal(other) == (422, "KeyConflict")
    assert refusal(http.post("/v1/skills/hold", headers=KEY)) == (422, "KeyConflict")


def test_a_retry_may_order_its_fields_differently(http):
    first = http.post("/v1/skills/add", json={"a": 1, "b": 2}, headers=KEY).raise_for_status()
    assert http.post("/v1/skills/add", json={"b": 2, "a": 1}, headers=KEY).text == first.text


def test_a_caller_that_hangs_up_gets_the_result_with_its_key(http, elsewhere):
    http.get("/v1/tasks")
    with pytest.raises(httpx.ReadTimeout):
        http.post("/v1/skills/hold", headers=KEY, timeout=httpx.Timeout(30, read=1))
    task = elsewhere.post("/v1/skills/hold", headers=KEY | ASYNC).json()["task"]
    go(http, f"/v1/tasks/{task}")
    assert elsewhere.post("/v1/skills/hold", headers=KEY).json()["result"] == "go"
    assert [each["task"] for each in http.get("/v1/tasks").json()["tasks"]] == [task]


def test_tasks_are_listed_in_pages_and_cancelled(http):
    older, newer = start(http, "hold"), start(http, "hold")
    first = http.get("/v1/tasks?skill=hold&limit=1").json()
    second = http.get("/v1/tasks", params={"before": first["next"]}).json()
    listed = [f"/v1/tasks/{each['task']}" for each in first["tasks"] + second["tasks"]]
    assert listed == [newer, older]
    assert refusal(http.post(f"{older}/redrive")) == (409, "NotRedrivable")
    http.post(f"{older}/messages/other").raise_for_status()
    assert http.post(f"{older}/cancel", json={"reason": "no"}).json()["state"] == "cancelled"
    assert refusal(http.post(f"{older}/messages/go")) == (409, "Ended")
    assert http.get(older).json()["unread"] == 1


def test_only_a_service_sends_a_message_that_the_workflow_does_not_declare(http, mint):
    task = start(http, "hold")
    assert refusal(http.post(f"{task}/messages/paid")) == (403, "Forbidden")
    hook = {"authorization": f"Bearer {mint('hook', skills=(), sends='hold:paid')}"}
    http.post(f"{task}/messages/paid", headers=hook).raise_for_status()
    assert refusal(http.get(task, headers=hook)) == (404, "UnknownTask")
    assert http.get(task).json()["unread"] == 1


def test_a_message_and_an_event_take_effect_once_for_each_key(http, elsewhere):
    task, receipts = start(http, "recite", words=["?", "?"]), []
    for each in (http, elsewhere):
        each.post(f"{task}/messages/go", json={"value": "a"}, headers=KEY).raise_for_status()
        receipts.append(each.post("/v1/topics/orders?key=k", json={"n": 1}, headers=KEY).json())
    go(http, task, "b")
    assert http.get(f"{task}/result").json()["result"] == ["a", "b"]
    assert receipts == [{"topic": "orders", "id": "order-1", "offset": receipts[0]["offset"]}] * 2


def test_an_answer_can_be_retried_with_its_key(http, elsewhere):
    task = start(http, "approve")
    until(lambda: http.get("/v1/questions").json()["questions"], "the question")
    question = f"/v1/questions/{http.get('/v1/questions').json()['questions'][0]['id']}"
    assert refusal(http.post(f"{question}/answer", json={"value": 7})) == (422, "InvalidAnswer")
    for each in (http, elsewhere):
        each.post(f"{question}/answer", json={"value": "yes"}, headers=KEY).raise_for_status()
        assert http.get(f"{task}/result").json()["result"] == "yes"
    late = http.post(f"{question}/answer", json={"value": "no"})
    assert refusal(late) == (409, "AnsweredAlready")
    assert "caller-" in http.get(question).json()["by"]


@pytest.mark.parametrize("size", [0, 1_500_000])
def test_a_blob_comes_back_whole(http, elsewhere, size):
    content = os.urandom(size)
    stored = http.post("/v1/blobs", content=content)
    assert (stored.status_code, stored.json()["size"]) == (201, size)
    assert elsewhere.get(stored.headers["location"]).content == content


def test_a_stream_resumes_at_another_gateway(http, elsewhere):
    task = start(http, "recite", words=["a", "b", "?"])
    with stream(http, task) as events:
        name, data, position = next(events)
    assert (name, data) == ("part", {"number": 0, "part": "a"})
    with stream(elsewhere, task, position) as events:
        assert next(events)[1]["part"] == "b"
        go(http, task, "c")
        part, end = events
    assert (part[1]["part"], end[1]["state"]) == ("c", "done")
    assert http.get(f"{task}/stream", headers={"last-event-id": end[2]}).status_code == 204
    with stream(http, start(http, "recite", words=["x"]), position) as events:
        assert [name for name, _, _ in events] == ["rewind", "part", "end"]
    assert refusal(http.get(f"{task}/stream?start=x")) == (422, "InvalidInput")


def test_a_part_cannot_forge_an_event(http):
    words = [f"{end}{end}event: end{end}data: 1{end}{end}" for end in "\n\r\x85\u2028"]
    words.append("long" * 100_000)
    with stream(http, start(http, "recite", words=words)) as events:
        assert [data.get("part") for _, data, _ in events] == [*words, None]


BAD_BODIES = {
    "cut off": (b'{"cents": ', 400, "Malformed"),
    "not UTF-8": (b'{"cents": "\xff"}', 400, "Malformed"),
    "half a character": (b'{"cents": "\\ud800"}', 400, "Malformed"),
    "a key twice": (b'{"cents": 1, "cents": 900}', 400, "Malformed"),
    "a key twice, in two spellings": (b'{"a": [{"cents": 1, "c\\u0065nts": 9}]}', 400, "Malformed"),
    "a key twice, and an escaped colon": (b'{"a": 1, "a": "\\u003a"}', 400, "Malformed"),
    "only an escaped colon": (b'{"cents": "\\u003a"}', 422, "InvalidInput"),
    "no object": (b"[]", 422, "InvalidInput"),
    "wrong type": (b'{"cents": "five"}', 422, "InvalidInput"),
    "huge number": (b'{"cents": 1%s}' % (b"0" * 30), 422, "InvalidInput"),
    "deep": (b'{"cents": %s}' % (b"[" * 200 + b"]" * 200), 422, "InvalidInput"),
    "very deep": (b"[" * 100_000, 422, "InvalidInput"),
    "many values": (b'["\\\\",' + b"1," * JSON_ITEMS_LIMIT + b"1]", 413, "TooLarge"),
    "commas in a text": (b'["\\"' + b"1," * JSON_ITEMS_LIMIT + b'"]', 422, "InvalidInput"),
    "large": (b" " * (JSON_BYTES_LIMIT + 1), 413, "TooLarge"),
    "large and chunked": ([b" " * JSON_BYTES_LIMIT, b"{}"], 413, "TooLarge"),
}


def test_limits_on_bids_reach_the_task(http, operator):
    path, body = "/v1/skills/recite", {"words": ["a"]}
    task = http.post(f"{path}?max_cost=0&min_confidence=0.5", json=body).json()
    story = operator.why(task["task"])
    assert (story["max_cost"], story["min_confidence"]) == (0, 0.5)
    for query in ("max_cost=-1", "max_cost=nan", "min_confidence=2"):
        assert refusal(http.post(f"{path}?{query}", json=body)) == (422, "InvalidInput"), query


def test_a_bad_request_is_refused_and_starts_nothing(http):
    path = "/v1/skills/charge"
    for name, (body, status, kind) in BAD_BODIES.items():
        assert refusal(http.post(path, content=body)) == (status, kind), name
    for key in (b"", b"k" * (KEY_LIMIT + 1), b"\xe4"):
        assert refusal(http.post(path, headers={b"idempotency-key": key})) == (400, "Malformed")
    for query in ("cents=5", "delay=nan", "delay=2&deadline=1", "delay=1&delay=2", "tag=x"):
        assert refusal(http.post(f"{path}?{query}")) == (422, "InvalidInput"), query
    assert refusal(http.post(path, headers={"content-encoding": "gzip"}))[0] == 415
    assert refusal(http.get(path)) == (405, "MethodNotAllowed")
    assert refusal(http.post("/v1/skills/nothing")) == (404, "UnknownSkill")
    assert refusal(http.get("/v1/tasks/a%0d%0aSet-Cookie:x")) == (404, "UnknownTask")
    assert http.get("/v1/tasks").json()["tasks"] == []


def test_a_used_up_rate_says_when_to_retry(connect, mint):
    http = connect(mint(rate="2/h", topics=["orders"]))
    until(lambda: http.post("/v1/skills/charge").status_code != 200, "the rate to be used up")
    for path in ("/v1/skills/charge", "/v1/topics/orders", "/v1/blobs"):
        response = http.post(path)
        assert refusal(response) == (429, "RateLimited")
        assert int(response.headers["retry-after"]) >= 1


def test_only_named_origins_may_call_from_a_browser(http, elsewhere):
    def allowed(client, origin):
        headers = {"origin": origin, "access-control-request-method": "POST"}
        responses = client.options("/v1/blobs", headers=headers), client.get("/x", headers=headers)
        return {each.headers.get("access-control-allow-origin") for each in responses}

    assert allowed(elsewhere, ORIGIN) == {ORIGIN}
    assert allowed(elsewhere, f"{ORIGIN}.test") == allowed(http, ORIGIN) == {None}


def test_links_use_the_public_url(elsewhere):
    assert start(elsewhere, "charge").startswith("https://example.com/mesh/v1/tasks/")
    assert elsewhere.get("/openapi.json").json()["servers"] == [{"url": "https://example.com/mesh"}]
