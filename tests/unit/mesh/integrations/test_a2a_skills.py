"""`agent.add_a2a` in virtual time, against a real server of the official SDK."""

import contextlib
import gzip
import threading
from datetime import date
from decimal import Decimal

import httpx
import pytest
from starlette.responses import JSONResponse, Response

from mesh import Agent, MeshError, Restart, TaskFailed
from mesh.gateway.problems import json_response, response_for
from mesh.integrations.a2a import card, endpoint, exchanges, skills, values, workflow
from mesh.testing import LocalMesh
from tests.support.frameworks.a2a_server import TRANSPORTS, serving, silence
from tests.support.processes.rig import until

both = pytest.mark.parametrize("transport", TRANSPORTS)
LOST = Response(status_code=502)


@pytest.fixture
def server(monkeypatch):
    monkeypatch.delenv(card.CARDS_FOLDER, raising=False)
    monkeypatch.setattr(exchanges, "QUIET_S", 0.05)
    monkeypatch.setattr(exchanges, "PAGES_LIMIT", 2)
    with serving() as server:
        yield server


@pytest.fixture
def start(server):
    with contextlib.ExitStack() as stack:

        def start(transport="HTTP+JSON", agent=None, **how):
            agent = agent or Agent("far")
            agent.add_a2a(server.url, transport=transport, **how)
            return stack.enter_context(LocalMesh(agents=[agent], peers=1))

        yield start


def question(mesh):
    mesh.run_until(mesh.questions)
    (asked,) = mesh.questions()
    return asked


def reply(*parts):
    return JSONResponse({"message": {"messageId": "m", "parts": parts}})


def refusal(reason):
    details = [{"@type": "type.googleapis.com/google.rpc.ErrorInfo", "reason": reason}]
    return JSONResponse({"error": {"message": "no way", "details": details}}, 400)


def nested(depth):
    return [nested(depth - 1)] if depth else 0


@both
def test_text_data_and_a_context_travel_both_ways(server, start, transport):
    client = start(transport).client
    result = client.call("far_echo", text="tea", data={"cups": 2, "litres": 0.5})
    assert repr(result) == "['tea', {'cups': 2, 'litres': 0.5}]"
    assert client.call("far_reply", text="hi", context="c-1") == ["c-1"]
    assert "traceparent" in server.requests[-1][1]
    with pytest.raises(TaskFailed, match=r"RemoteTaskFailed: .*failed: out of  stock"):
        client.call("far_fail", text="tea")
    assert (len(server.messages), server.count("CancelTask")) == (3, 0)


def test_decimals_and_dates_are_sent_as_text_in_inputs_and_answers(start):
    mesh = start()
    handle = mesh.client.submit("far_ask", data={"price": Decimal("1.10")})
    mesh.answer(question(mesh)["id"], {"due": date(2026, 3, 1)})
    assert question(mesh)["question"] == "What else?"
    mesh.answer(question(mesh)["id"], "enough")
    assert handle.result() == [{"price": "1.10"}, {"due": "2026-03-01"}, "enough"]


def test_each_key_of_an_actor_continues_the_context_that_the_server_chose(start):
    agent = Agent("far")
    client = start(agent=agent, actor=agent.actor("talk", key="user")).client
    ann, bob, again = (client.call("far_reply", user=user, text="hi") for user in "aba")
    assert ann == again != bob


@both
def test_questions_with_equal_texts_are_each_asked_once(server, start, transport):
    mesh = start(transport)
    handle = mesh.client.submit("far_ask", text="tea")
    for answer in ({"sugar": 2}, "enough"):
        assert question(mesh)["question"] == "What else?"
        mesh.run(45)
        assert next(handle.stream()).value == "tea"
        mesh.answer(question(mesh)["id"], answer)
    assert handle.result() == ["tea", {"sugar": 2}, "enough"]
    assert len({each.task_id for each in server.messages}) == 1


def test_a_refused_answer_is_asked_for_again_and_a_lost_reply_is_not(server, start):
    mesh = start()
    handle = mesh.client.submit("far_ask", text="tea")
    asked = question(mesh)
    server.before["SendMessage"], server.after["SendMessage"] = [refusal("INVALID_PARAMS")], [LOST]
    mesh.answer(asked["id"], "gravel")
    assert "refused: no way" in question(mesh)["question"]
    mesh.answer(question(mesh)["id"], "enough")
    assert handle.result() == ["tea", "enough"]
    assert server.count("SendMessage") == 3


@pytest.mark.parametrize("is_answered", [False, True])
def test_a_question_that_was_answered_elsewhere_gets_no_answer_from_us(server, start, is_answered):
    mesh = start()
    handle = mesh.client.submit("far_ask", text="tea")
    asked = question(mesh)
    message = {"messageId": "m", "role": "ROLE_USER", "parts": [{"text": "milk"}]}
    message |= {"taskId": server.messages[0].task_id, "metadata": {"skill": "ask"}}
    url, headers = f"{server.url}/message:send", {"A2A-Version": "1.0"}
    httpx.post(url, json={"message": message}, headers=headers).raise_for_status()
    if is_answered:
        mesh.answer(asked["id"], "late")
    mesh.run(45)
    assert question(mesh)["id"] != asked["id"]
    mesh.answer(question(mesh)["id"], "enough")
    assert handle.result() == ["tea", "milk", "enough"]


@pytest.mark.parametrize(("skill", "why"), [("ask", "0 questions"), ("login", "credentials")])
def test_a_task_that_cannot_be_served_is_cancelled(server, start, monkeypatch, skill, why):
    monkeypatch.setattr(workflow, "QUESTIONS_LIMIT", 0)
    with pytest.raises(TaskFailed, match=why):
        start().client.call(f"far_{skill}", text="tea")
    assert len(server.cancelled) == 1


@both
def test_a_task_is_found_again_if_the_reply_is_lost(server, start, transport):
    client = start(transport).client
    client.call("far_echo", text="another")
    server.after["SendMessage"], server.before["ListTasks"] = [LOST], [LOST] * 5
    assert client.call("far_echo", text="tea") == ["tea"]
    assert server.count("SendMessage") == 2


@pytest.mark.parametrize(
    "listing", [refusal("UNSUPPORTED_OPERATION"), JSONResponse({"nextPageToken": "more"}), LOST]
)
def test_a_message_that_is_not_found_is_never_sent_again(server, start, listing):
    response = silence if listing is LOST else LOST
    server.after["SendMessage"], server.before["ListTasks"] = [response], [listing] * 200
    mesh = start(send_timeout=2)
    handle = mesh.client.submit("far_echo", text="tea")
    with pytest.raises(TaskFailed, match="OutcomeUnknown") as failure:
        handle.result()
    until(lambda: server.messages, "the message")
    assert server.messages[0].message_id in str(failure.value)
    with contextlib.suppress(MeshError):
        mesh.client.redrive(handle.id)
    mesh.run(30)
    assert server.count("SendMessage") == 1


def test_an_idempotent_skill_gets_the_same_message_again(server, start):
    server.after["SendMessage"] = [LOST] * (workflow.SENDS_LIMIT + 1)
    server.before["ListTasks"] = [refusal("UNSUPPORTED_OPERATION")] * 20
    client = start(idempotent="echo").client
    with pytest.raises(TaskFailed, match="OutcomeUnknown"):
        client.call("far_echo", text="tea")
    assert client.call("far_echo", text="tea") == ["tea"]
    assert len({each.message_id for each in server.messages}) == 2


def test_a_message_that_was_turned_away_is_retried_and_can_be_redriven(server, start):
    busy = Response(status_code=429, headers={"Retry-After": "100"})
    server.before["SendMessage"] = [busy] + [Response(status_code=401)] * workflow.SEND_RETRIES
    mesh = start()
    handle = mesh.client.submit("far_echo", text="tea")
    mesh.run(90)
    assert server.count("SendMessage") == 1
    with pytest.raises(TaskFailed, match=r"AgentUnavailable: .*HTTP 401"):
        handle.result()
    mesh.client.redrive(handle.id)
    assert mesh.client.handle(handle.id).result() == ["tea"]
    assert len(server.messages) == 1


@both
def test_a_cancellation_reaches_the_agent_through_an_outage(server, start, transport):
    mesh = start(transport, poll=60)
    handle = mesh.client.submit("far_slow", text="tea")
    mesh.run(30)
    assert not mesh.running()
    server.before["CancelTask"] = [LOST] * 3
    handle.cancel()
    mesh.run_until(handle)
    assert server.cancelled == [server.messages[0].task_id]


def test_a_cancellation_finds_a_task_whose_id_was_never_recorded(server, start):
    server.after["SendMessage"] = [LOST]
    mesh = start()
    handle = mesh.client.submit("far_slow", text="tea")
    mesh.run_until(lambda: server.messages)
    handle.cancel()
    mesh.run_until(handle)
    assert server.cancelled == [server.messages[0].task_id]


@pytest.mark.slow
def test_a_long_task_holds_no_slot_and_is_polled_less_and_less(server, start):
    mesh = start(slots=1)
    handle = mesh.client.submit("far_slow", text="tea")
    mesh.run(2)
    other = mesh.client.submit("far_slow", text="milk")
    mesh.run(2)
    assert len(server.messages) == 2
    other.cancel()
    server.before["GetTask"] = [LOST, Response("<html>"), Response(status_code=404)]
    mesh.run(80)
    assert server.count("GetTask") < 70
    server.gate.set()
    assert handle.result() == ["tea", "more"]


@pytest.mark.parametrize("answers", [[refusal("TASK_NOT_FOUND")], [LOST] * 20])
def test_a_task_that_is_gone_is_not_started_again(server, start, monkeypatch, answers):
    monkeypatch.setattr(workflow, "OUTAGE_LIMIT_S", 10)
    server.before["GetTask"] = list(answers)
    with pytest.raises(TaskFailed, match="RemoteTaskFailed: cannot read"):
        start().client.call("far_slow", text="tea")
    assert len(server.messages) == 1


def test_polling_alone_streams_and_a_replaced_artifact_restarts(server, start, monkeypatch):
    monkeypatch.setattr(exchanges, "_subscriptions", threading.Semaphore(0))
    server.last_gate.clear()
    parts = start().client.stream("far_edit", text="tea")
    assert next(parts) == "tea"
    server.gate.set()
    assert [next(parts), next(parts)] == [Restart(), "more"]
    server.last_gate.set()
    assert (list(parts), server.count("SubscribeToTask")) == ([], 0)


def test_inputs_that_would_not_arrive_unchanged_are_not_sent(server, start):
    client = start().client
    for inputs in ({}, {"data": [2**53 + 1]}, {"data": nested(values.DEPTH_LIMIT + 1)}):
        with pytest.raises(TaskFailed, match="nothing was sent"):
            client.call("far_echo", **inputs)
    assert not server.messages


def test_responses_over_a_limit_are_refused(server, start):
    client = start().client
    for why, response in {
        "response is over": Response(b" " * (endpoint.RESPONSE_LIMIT + 1)),
        "parts are over": reply({"text": "x" * values.OUTPUT_LIMIT}),
        "nested": reply({"data": nested(values.DEPTH_LIMIT + 1)}),
        "an id must": JSONResponse({"task": {"id": "x" * (values.ID_LIMIT + 1)}}),
        "compressed": Response(gzip.compress(b"{}"), headers={"Content-Encoding": "gzip"}),
        "JSON": Response("[" * 100_000),
    }.items():
        server.before["SendMessage"] = [response]
        with pytest.raises(TaskFailed, match=f"OutcomeUnknown: .*{why}"):
            client.call("far_echo", text="tea")


def test_no_request_goes_where_a_file_a_redirect_or_a_card_points(server, start):
    with serving() as other:
        client = start().client
        moved = Response(status_code=307, headers={"Location": other.url})
        server.before = {"SendMessage": [moved, reply({"url": other.url})], "card": [moved]}
        assert client.call("far_echo", text="tea") == [{"url": other.url}]
        with pytest.raises(MeshError, match="redirects are not followed"):
            start()
        server.card.supported_interfaces[1].url = other.url
        with pytest.raises(MeshError, match="another origin"):
            start()
        assert not other.requests
        assert start(origins=other.url).client.call("far_echo", text="tea") == ["tea"]
        assert other.messages


@pytest.mark.parametrize("header", ["Bearer ${secret:far}", "Bearer a-literal-far-token"])
def test_an_echoed_credential_is_not_recorded(server, start, monkeypatch, header):
    monkeypatch.setenv("MESH_SECRET_FAR", "a-secret-far-token")
    client = start(headers={"Authorization": header}).client
    sent = server.requests[0][1]["authorization"]
    assert sent.endswith("far-token")
    server.before["SendMessage"] = [reply({"data": {sent: sent}})]
    handle = client.submit("far_echo", text="tea")
    assert "[secret" in str(handle.result())
    assert "far-token" not in str(client.steps(handle.id))


def test_a_card_is_limited_and_cannot_choose_names_freely(server):
    server.card.skills.add(id="a@2/\n" + "x" * 99, description="\x1b" + "y" * 9999)
    agent = Agent("far")
    agent.add_a2a(server.url, skills="a@*")
    (skill,) = agent.skills.values()
    assert skill.name == "far_" + "a_2__".ljust(skills.NAME_LIMIT, "x")
    assert skill.description == "y" * (values.TEXT_LIMIT - 1)
    with pytest.raises(ValueError, match="which is taken"):
        agent.add_a2a(server.url)
    for number in range(skills.SKILLS_LIMIT):
        server.card.skills.add(id=str(number))
    with pytest.raises(ValueError, match="choose some"):
        agent.add_a2a(server.url)
    server.card.description = "x" * card.CARD_LIMIT
    with pytest.raises(MeshError, match="over the limit"):
        agent.add_a2a(server.url)


def test_mistaken_arguments_are_explained(server):
    for how in ({"skills": "x"}, {"each": {"x": {}}}, {"poll": 0}, {"transport": "GRPC"}):
        with pytest.raises(ValueError, match=next(iter(how))):
            Agent("far").add_a2a(server.url, **how)
    with pytest.raises(ValueError, match="no credentials"):
        Agent("far").add_a2a(server.url.replace("//", "//user:password@"))


def test_json_text_is_read_as_data(server, start):
    texts = ('{"cents": 9007199254740993}', '{"cut', str(2**70))
    parts = [{"text": text, "mediaType": "application/json"} for text in texts]
    server.before["SendMessage"] = [reply(*parts)]
    assert start().client.call("far_reply", text="hi") == [{"cents": 2**53 + 1}, *texts[1:]]


def test_the_last_usable_card_or_a_given_one_stands_in(server, monkeypatch, tmp_path):
    def count(*responses, **how):
        server.before["card"] = list(responses)
        return len(Agent("far").add_a2a(server.url, skills="e*", **how))

    monkeypatch.setenv(card.CARDS_FOLDER, str(tmp_path))
    copy = httpx.get(f"{server.url}/.well-known/agent-card.json").json()
    assert count() == 2
    server.card.skills.add(id="extra")
    assert count() == 3
    monkeypatch.setattr(card, "REFRESH_S", 0.2)
    for fault in (Response(status_code=401), JSONResponse(copy | {"skills": []}), silence):
        assert count(fault, card=copy, start_timeout=3600) == 3
    (saved,) = tmp_path.iterdir()
    saved.write_text("{")
    assert count(LOST, card=copy) == 2
    with pytest.raises(MeshError, match="HTTP 502"):
        count(LOST)
    with pytest.raises(MeshError, match="card= must be"):
        count(card=saved)


@both
def test_a_503_is_retried_only_if_it_says_that_nothing_happened(server, start, transport):
    mesh = start(transport)
    server.before["SendMessage"] = [response_for(TimeoutError())] * workflow.SEND_RETRIES
    handle = mesh.client.submit("far_echo", text="tea")
    mesh.run(8)
    assert not server.messages, "the pauses grow"
    assert handle.result() == ["tea"]
    for body in ({}, {"outcome_unknown": True}):
        server.before["SendMessage"] = [json_response({"status": 503, "detail": "", **body}, 503)]
        with pytest.raises(TaskFailed, match="OutcomeUnknown"):
            mesh.client.call("far_echo", text="tea")


def test_empty_texts_are_kept(server, start):
    client = start().client
    assert client.call("far_echo", text="") == [""]
    server.before["SendMessage"] = [reply({"text": "a"}, {"text": ""}, {"text": "b"})]
    assert client.call("far_reply", text="hi") == ["a", "", "b"]


@pytest.mark.parametrize("skill", ["far_slow", "far_ask"])
def test_a_task_shows_a_refused_token_for_as_long_as_it_is_refused(server, start, skill):
    mesh = start(poll=20)
    task = mesh.client.submit(skill, text="tea").id
    mesh.run(5)
    server.before["GetTask"] = [Response(status_code=401)] * 20
    mesh.run(32)
    assert "HTTP 401" in mesh.client.task(task)["progress"]
    server.before.clear()
    mesh.run(32)
    assert not mesh.client.task(task)["progress"]
