"""The A2A server of a real gateway, as the SDK's own client sees it."""

import asyncio
import contextlib
import json
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import httpx
import pytest
from a2a import types
from a2a.client import ClientConfig, ClientFactory
from a2a.types import TaskState
from a2a.utils import errors
from google.protobuf.json_format import MessageToDict, ParseDict

from mesh import AsyncClient, Client
from mesh.gateway.a2a import artifacts, following, listing, parts
from mesh.gateway.a2a.following import with_texts_joined
from mesh.gateway.a2a.routes import NESTING_LIMIT, VALUES_LIMIT, a2a_routes
from mesh.gateway.a2a.tasks import Tasks
from mesh.gateway.limits import TOKEN_STREAMS_LIMIT
from mesh.local.errors import ConnectionLost, Refused
from tests.support.gateway.serving import served
from tests.support.processes.rig import PATIENCE_S, local_mesh, until

AGENTS = [str(Path(__file__).with_name("a2a_desk.py"))]
FLAGS = ("--a2a", "chat,divide,mirror,pay,delegate,draft")
CARD, VERSION = "/.well-known/agent-card.json", {"a2a-version": "1.0"}
both_bindings = pytest.mark.parametrize("binding", ["JSONRPC", "HTTP+JSON"])


@pytest.fixture(scope="module")
def mesh(tmp_path_factory):
    with local_mesh(tmp_path_factory.mktemp("a2a"), 1, AGENTS) as made:
        yield made


@pytest.fixture(scope="module")
def gateway(mesh):
    with served(mesh.path, *FLAGS) as made:
        yield made


def request_of(content, skill="", **fields):
    given = [{"text": content}] if isinstance(content, str) else content
    message = {"messageId": uuid.uuid4().hex, "role": "ROLE_USER", "parts": given, **fields}
    return {"message": message, "metadata": {"skill": skill} if skill else {}}


class Partner:
    """The SDK's client, with blocking methods."""

    def __init__(self, stack, url, token, binding="JSONRPC"):
        self._runner = stack.enter_context(asyncio.Runner())
        headers = {"authorization": f"Bearer {token}"}
        http = httpx.AsyncClient(headers=headers, timeout=PATIENCE_S, trust_env=False, verify=False)
        stack.callback(lambda: self.run(http.aclose()))
        options = {"httpx_client": http, "supported_protocol_bindings": [binding]}
        self.client, self._streaming = (
            self.run(ClientFactory(ClientConfig(streaming=each, **options)).create_from_url(url))
            for each in (False, True)
        )

    def run(self, awaitable):
        return self._runner.run(asyncio.wait_for(awaitable, PATIENCE_S))

    def each(self, events):
        while (event := self.run(anext(events, None))) is not None:
            yield event

    def send(self, *content, wait=True, **fields):
        request = ParseDict(request_of(*content, **fields), types.SendMessageRequest())
        request.configuration.return_immediately = not wait
        (event,) = self.each(self.client.send_message(request))
        return event.task if event.HasField("task") else event.message

    def stream(self, *content, **fields):
        request = ParseDict(request_of(*content, **fields), types.SendMessageRequest())
        return self.each(self._streaming.send_message(request))

    def subscribe(self, task):
        return self.each(self._streaming.subscribe(types.SubscribeToTaskRequest(id=task)))

    def get(self, task, **fields):
        return self.run(self.client.get_task(types.GetTaskRequest(id=task, **fields)))

    def cancel(self, task):
        return self.run(self.client.cancel_task(types.CancelTaskRequest(id=task)))

    def list(self, **fields):
        return self.run(self.client.list_tasks(types.ListTasksRequest(**fields)))


@pytest.fixture
def binding():
    return "JSONRPC"


@pytest.fixture
def partner(gateway, binding):
    with contextlib.ExitStack() as stack:
        yield lambda token, url=gateway.url: Partner(stack, url, token, binding)


@pytest.fixture
def alice(partner, mint):
    return partner(mint())


def text_of(task):
    return "".join(part.text for artifact in task.artifacts for part in artifact.parts)


def said(task):
    return "".join(part.text for part in task.status.message.parts)


def assembled(events):
    text = ""
    for event in events:
        if event.HasField("task"):
            text = text_of(event.task)
        elif event.HasField("artifact_update"):
            update = event.artifact_update
            text = (text if update.append else "") + "".join(p.text for p in update.artifact.parts)
    return text


def test_the_card_says_more_to_a_caller_with_a_token(connect, mint):
    public = connect("").get(CARD)
    assert [skill["id"] for skill in public.json()["skills"]] == FLAGS[1].split(",")
    assert "Repeats" not in public.text
    cached = {"if-none-match": public.headers["etag"]}
    assert connect("").get(CARD, headers=cached).status_code == 304
    card = connect(mint(skills=["chat"])).get(CARD, headers=cached).json()
    assert [skill["description"] for skill in card["skills"]] == ["Repeats the conversation."]
    schemas = card["capabilities"]["extensions"][0]["params"]
    assert json.loads(schemas["chat"]["input"])["required"] == ["text"]


@both_bindings
def test_a_context_is_an_actor_and_a_message_counts_once(alice, partner, mint):
    first = alice.send("one", messageId="m")
    assert alice.send("one", messageId="m") == first
    with pytest.raises(errors.InvalidParamsError, match="used for another message"):
        alice.send("other", messageId="m")
    assert text_of(alice.send("two", contextId=first.context_id)) == "one two"
    assert text_of(alice.send("new")) == "new"
    bob = partner(mint())
    assert text_of(bob.send("mine", messageId="m", contextId=first.context_id)) == "mine"


def test_a_token_that_names_an_actor_reaches_it_by_its_key(partner, mint, operator):
    operator.call("chat", customer="c-42", text="earlier")
    assert (
        text_of(partner(mint(actors=["chats:c-42"])).send("now", contextId="c-42")) == "earlier now"
    )


@both_bindings
def test_a_repeated_answer_never_answers_the_next_question(alice):
    task = alice.send("go", "pay")
    assert task.status.state == TaskState.TASK_STATE_INPUT_REQUIRED
    assert (text_of(task), said(task)) == ("start ", "Pay 5?")
    with pytest.raises(errors.InvalidParamsError, match="does not fit"):
        alice.send("perhaps", taskId=task.id)
    for _ in range(2):
        assert said(alice.send("yes", taskId=task.id, messageId="first")) == "Pay 5000?"
    stale = {"question": task.status.message.metadata["question"]}
    with pytest.raises(errors.UnsupportedOperationError):
        alice.send("yes", taskId=task.id, metadata=stale)
    for _ in range(2):
        done = alice.send([{"data": False}], taskId=task.id, messageId="second")
        assert text_of(done) == "start 5:True 5000:False "
    with pytest.raises(errors.UnsupportedOperationError, match="has ended"):
        alice.send("yes", taskId=task.id)
    question, answer = alice.get(task.id, history_length=2).history
    assert (question.parts[0].text, MessageToDict(answer.parts[0].data)) == ("Pay 5000?", False)


def test_an_answer_moves_the_status_time_forward(alice):
    asking = alice.send("slowly", "pay")
    alice.send("yes", taskId=asking.id, wait=False)
    status = alice.get(asking.id).status
    assert status.state == TaskState.TASK_STATE_WORKING
    assert status.timestamp.ToMicroseconds() > asking.status.timestamp.ToMicroseconds()
    changed = alice.list(status_timestamp_after=asking.status.timestamp)
    assert [each.id for each in changed.tasks] == [asking.id]


def test_the_caller_clarifies_and_is_told_that_staff_approve(alice, operator):
    task = alice.send("with approval", "pay").id
    assert "5000" in said(alice.send("yes", taskId=task))
    alice.send("yes", taskId=task, wait=False)
    until(lambda: "our staff" in str(alice.get(task).status), "the approval")
    assert alice.get(task).status.state == TaskState.TASK_STATE_WORKING
    with pytest.raises(errors.UnsupportedOperationError, match="not waiting"):
        alice.send("no", taskId=task)
    (asked,) = (each for each in operator.questions() if each["run"] == task)
    operator.answer(asked["id"], "honest")
    assert operator.handle(task).result(30)[-1] == "honest"


def test_the_caller_gets_a_descendants_question_but_not_that_for_a_role(alice, mesh, mint):
    task = alice.send("s3cret", "delegate", wait=False).id
    with Client(mesh.path, token=mint(roles=["manager"])) as manager:
        until(manager.questions, "the manager is asked")
        shown = alice.get(task)
        assert shown.status.state == TaskState.TASK_STATE_WORKING
        assert "[sensitive]" in str(shown)
        with pytest.raises(errors.UnsupportedOperationError, match="not waiting"):
            alice.send("no", taskId=task, messageId="early")
        manager.answer(manager.questions()[0]["id"], "no")
    until(lambda: said(alice.get(task)) == "What?", "the actor asks")
    with pytest.raises(errors.UnsupportedOperationError, match="not waiting"):
        alice.send("no", taskId=task, messageId="early")
    assert [each.id for each in alice.list().tasks] == [task]
    done = alice.send("this", taskId=task)
    assert text_of(done) == "this"
    assert "fraud" not in str(done)


@both_bindings
def test_a_stream_is_live_and_a_rewind_replaces_the_artifact(alice, tmp_path):
    stream, events = alice.stream(str(tmp_path / "gate"), "draft"), []
    while assembled(events) != "kept wrong":
        events.append(next(stream))
    assert text_of(alice.get(events[0].task.id)) == "kept wrong"
    (tmp_path / "gate").touch()
    events += stream
    assert assembled(events) == text_of(alice.get(events[0].task.id)) == "kept right"
    assert events[-2].artifact_update.last_chunk
    assert events[-1].status_update.status.state == TaskState.TASK_STATE_COMPLETED


@both_bindings
def test_cancelling_ends_a_subscription(alice):
    events = list(alice.stream("go", "pay"))
    assert assembled(events) == "start "
    task = events[0].task.id
    subscription = alice.subscribe(task)
    assert said(next(subscription).task) == "Pay 5?"
    for _ in range(2):
        assert alice.cancel(task).status.state == TaskState.TASK_STATE_CANCELED
    assert list(subscription)[-1].status_update.status.state == TaskState.TASK_STATE_CANCELED
    with pytest.raises(errors.TaskNotCancelableError):
        alice.cancel(alice.send("done").id)


def test_data_files_and_messages_arrive_unchanged(alice):
    def mirrored(part):
        return MessageToDict(alice.send([part], "mirror").artifacts[0].parts[0])

    value = {"list": [1, 2.5, None, "\r\ndata: x"]}
    assert mirrored({"data": {"value": value}})["data"] == value
    file = {"raw": "AAEC", "mediaType": "image/png", "filename": "a.png"}
    assert mirrored(file) == file
    deep = "[" * 40 + "]" * 40
    for text in (str(parts.EXACT_LIMIT + 1), deep, f'["{"x" * parts.DATA_BYTES_LIMIT}"]'):
        assert mirrored({"text": f'{{"value": {text}}}', "mediaType": parts.JSON})["text"] == text
    reply = {"role": "ROLE_AGENT", "parts": [{"text": "hello"}]}
    assert alice.send([{"data": {"value": reply}}], "mirror").parts[0].text == "hello"


def test_a_failure_is_reported_without_its_traceback(alice):
    task = alice.send([{"data": {"a": 1, "b": 0}}], "divide")
    assert task.status.state == TaskState.TASK_STATE_FAILED
    assert said(task).startswith("ZeroDivisionError")
    assert "a2a_desk" not in str(task)


@both_bindings
def test_a_message_that_does_not_fit_starts_nothing(alice):
    for content, skill in (("text", "divide"), ([{"raw": "AAEC"}], "chat")):
        with pytest.raises(errors.ContentTypeNotSupportedError):
            alice.send(content, skill)
    for content, skill, fields in (
        ("text", "private", {}),
        ("text", "chat", {"messageId": "x" * 257}),
        ([{}], "chat", {}),
        ([{"data": [1]}], "divide", {}),
        ([{"data": {"a": "one"}}], "divide", {}),
        ([{"data": {"a": 2.0**53, "b": 1}}], "divide", {}),
        ([{"data": {"customer": "a", "text": "b"}}], "chat", {"contextId": "c"}),
    ):
        with pytest.raises(errors.InvalidParamsError):
            alice.send(content, skill, **fields)
    assert not alice.list().tasks


def test_another_callers_task_does_not_exist(alice, partner, mint):
    task, bob = alice.send("go", "pay").id, partner(mint())
    for act in (
        bob.get,
        bob.cancel,
        lambda id: bob.send("yes", taskId=id),
        lambda id: list(bob.subscribe(id)),
    ):
        for id in (task, "nothing", "x" * 100):
            with pytest.raises(errors.TaskNotFoundError):
                act(id)
    assert not bob.list().tasks
    assert said(alice.get(task)) == "Pay 5?"


@both_bindings
def test_tasks_are_listed_by_their_last_change(alice):
    oldest, done, asking = alice.send("go", "pay"), alice.send("hi"), alice.send("go", "pay")
    alice.cancel(oldest.id)
    first = alice.list(page_size=2)
    last = alice.list(page_size=2, page_token=first.next_page_token)
    assert [task.id for task in (*first.tasks, *last.tasks)] == [oldest.id, asking.id, done.id]
    assert (first.total_size, last.next_page_token, text_of(last.tasks[0])) == (3, "", "")
    assert [task.id for task in alice.list(status=asking.status.state).tasks] == [asking.id]
    assert alice.list(status_timestamp_after=asking.status.timestamp).total_size == 2
    (found,) = alice.list(
        context_id=done.context_id, include_artifacts=True, history_length=5
    ).tasks
    assert found == done
    with pytest.raises(errors.InvalidParamsError):
        alice.list(page_token="nonsense")


def test_paging_passes_every_task_once_while_new_ones_arrive(partner, mint, mesh, monkeypatch):
    monkeypatch.setattr(listing, "WINDOW_LIMIT", 2)
    monkeypatch.setattr(listing, "PAGE_BYTES", 1)
    alice = partner(token := mint())
    sent, listed, request = [alice.send("hi").id for _ in range(5)], [], types.ListTasksRequest()

    async def next_page():
        async with AsyncClient(mesh.path, token=token) as client:
            return await listing.list_tasks(Tasks(client, ["chat"]), request)

    while request.page_token or not listed:
        page = alice.run(next_page())
        (task,) = page.tasks
        listed.append(task.id)
        request.page_token = page.next_page_token
        alice.send("later")
    assert (listed, page.total_size) == (sent[::-1], 5)


def test_a_revoked_token_ends_its_stream_and_opens_no_route(partner, mint, operator, connect):
    alice = partner(token := mint("leaver"))
    subscription = alice.subscribe(alice.send("go", "pay").id)
    next(subscription)
    operator.tokens.revoke("leaver")
    with pytest.raises(errors.A2AError, match="revoked"):
        next(subscription)
    for http in (connect(""), connect(token)):
        for route in a2a_routes()[1:]:
            assert http.request(min(route.methods), route.path).status_code == 401


def test_permissions_and_limits_are_http_errors(connect, mint):
    def post(http, content="hi"):
        call = {"jsonrpc": "2.0", "id": 1, "method": "SendMessage", "params": request_of(content)}
        return http.post("/a2a", json=call, headers=VERSION)

    assert post(connect(mint(read_only=True))).status_code == 403
    assert post(connect(mint(skills=["pay"]))).status_code == 403
    slow = connect(mint(rate="1/min"))
    refused = [post(slow) for _ in range(3)][-1]
    assert (refused.status_code, "retry-after" in refused.headers) == (429, True)
    for data in ([0] * VALUES_LIMIT, json.loads("[" * NESTING_LIMIT + "]" * NESTING_LIMIT)):
        assert post(slow, [{"data": data}]).status_code == 413


def test_a_malformed_request_is_the_callers_error(http):
    http.headers.update(VERSION)
    assert http.post("/a2a", content=b"{").json()["error"]["code"] == -32700
    call = {"jsonrpc": "2.0", "id": 1, "method": "ListTasks", "params": {"status": "working"}}
    assert http.post("/a2a", json=call).json()["error"]["code"] == -32602
    huge = json.dumps(request_of([{"data": 0.5}])).replace("0.5", "1e999")
    for body in (b"", b"{", b"[]", b"1", b"null", b'{"message": 1}', b'"\\ud800"', huge):
        assert http.post("/a2a/rest/message:send", content=body).status_code == 400, body
        assert http.post("/a2a", content=body).json()["error"]["code"] in (-32700, -32600), body
    twice = http.post("/a2a", content=b'{"id": 1, "id": 2}').json()["error"]
    assert (twice["code"], "'id' comes twice" in twice["message"]) == (-32700, True)
    assert http.post("/a2a/rest/message:send", data={"a": "b"}).status_code == 415
    for query in (
        "pageSize=x",
        "pageSize=101",
        "status=x",
        "historyLength=-1",
        f"contextId={'x' * 300}",
    ):
        assert http.get(f"/a2a/rest/tasks?{query}").status_code == 400, query


@pytest.mark.slow
def test_open_streams_are_limited_and_a_closed_one_makes_room(partner, mint, gateway):
    task = partner(token := mint()).send("ask").id
    url = f"{gateway.url}/a2a/rest/tasks/{task}:subscribe"
    headers = {"authorization": f"Bearer {token}", **VERSION}
    with httpx.Client(
        headers=headers, limits=httpx.Limits(), timeout=PATIENCE_S, trust_env=False
    ) as http:

        def subscribe():
            return http.send(http.build_request("GET", url), stream=True)

        streams = [subscribe() for _ in range(TOKEN_STREAMS_LIMIT + 1)]
        assert [each.status_code for each in streams[-2:]] == [200, 429]
        streams[0].close()
        until(lambda: subscribe().status_code == 200, "there is room")


@pytest.mark.slow
def test_a_stopping_gateway_tells_a_waiting_caller_to_retry(partner, mint, mesh, connect, tmp_path):
    alice, gate = partner(token := mint()), tmp_path / "gate"
    with served(mesh.path, *FLAGS) as stopping, ThreadPoolExecutor() as threads:
        body = request_of(str(gate), "draft", messageId="m")
        post = connect(token, stopping.url).post
        waiting = threads.submit(post, "/a2a/rest/message:send", json=body, headers=VERSION)
        until(lambda: alice.list().tasks, "the task is accepted")
        task = alice.list().tasks[0].id
        subscription = partner(token, stopping.url).subscribe(task)
        next(subscription)
        stopping.process.terminate()
        assert waiting.result().status_code == 504
        with contextlib.suppress(errors.A2AError):
            list(subscription)
        stopping.process.wait(PATIENCE_S)
    gate.touch()
    done = alice.send(str(gate), "draft", messageId="m")
    assert (done.id, text_of(done)) == (task, "kept right")


@pytest.mark.slow
def test_a_task_outlives_its_gateway_and_its_leader(partner, tmp_path):
    with (
        local_mesh(tmp_path, 3, AGENTS) as mesh,
        mesh.client() as operator,
        served(mesh.path, *FLAGS) as one,
        served(mesh.path, *FLAGS) as other,
    ):
        token = operator.tokens.create("alice", skills="*").token
        before, after = partner(token, one.url), partner(token, other.url)
        data = [{"data": {"value": dict.fromkeys("abcdefgh", 1)}}]
        mirrored = before.send(data, "mirror", messageId="data").id
        task = before.send("go", "pay", messageId="start").id
        subscription = after.subscribe(task)
        events = [next(subscription)]
        before.send("yes", taskId=task, messageId="first")
        one.process.kill()
        mesh.kill(operator.task(task)["custodian"])

        def is_back():
            with contextlib.suppress(errors.A2AError):
                return after.list().total_size == 2

        until(is_back, "every partition has a leader")
        assert after.send(data, "mirror", messageId="data").id == mirrored
        assert after.send("go", "pay", messageId="start").id == task
        assert said(after.send("yes", taskId=task, messageId="first")) == "Pay 5000?"
        after.send("no", taskId=task)
        assert assembled([*events, *subscription]) == "start 5:True 5000:False "


def test_an_answer_gets_through_a_rate_that_allows_one_request_at_a_time(partner, mint, connect):
    task = partner(mint("frugal")).send("go", "pay")
    http, answer = connect(mint("frugal", rate="1/s")), request_of("yes", taskId=task.id)
    assert "Pay 5000?" in http.post("/a2a/rest/message:send", json=answer, headers=VERSION).text


def test_a_refused_answer_is_told_to_wait_for_both_of_its_requests(partner, mint, connect):
    token = mint(rate="2/h")
    answer = request_of("yes", taskId=partner(token).send("go", "pay").id)
    refused = connect(token).post("/a2a/rest/message:send", json=answer, headers=VERSION)
    assert (refused.status_code, round(int(refused.headers["retry-after"]) / 1800)) == (429, 2)


def test_each_context_has_its_own_memory_whatever_its_name(partner, mint):
    carol = partner(mint("carol"))
    for expected in ("x", "x x"):
        for context in ("c", "carol/c", "carol", "x" * 256, "x" * 255, "é" * 200):
            assert text_of(carol.send("x", contextId=context)) == expected
    with pytest.raises(errors.InvalidParamsError, match="needs a contextId"):
        partner(mint(actors=["chats:*"])).send("x", contextId="é" * 200)


def test_an_event_has_no_character_that_ends_a_line(http):
    body = request_of(text := "a\x85\u2028\u2029b")
    call = {"jsonrpc": "2.0", "id": 1, "method": "SendStreamingMessage", "params": body}
    for path, sent in (("/a2a", call), ("/a2a/rest/message:stream", body)):
        stream = http.post(path, json=sent, headers=VERSION).text
        assert stream.isascii()
        assert json.dumps(text) in stream


def test_neighbouring_texts_are_one_part_only_for_a_caller_that_waits(alice, tmp_path):
    task = alice.send(str(tmp_path), "draft")
    assert [it.text for it in task.artifacts[0].parts] == ["kept right"]
    assert [it.text for it in alice.get(task.id).artifacts[0].parts] == ["kept ", "right"]
    assert with_texts_joined(["a", "b", 1, 2, "c"]) == ["ab", 1, 2, "c"]


def test_a_long_artifact_is_written_in_turns(monkeypatch):
    monkeypatch.setattr(artifacts, "TURN_S", 0)

    async def write():
        unsent, turns = artifacts.Artifacts(), 0
        adding = asyncio.create_task(unsent.add(range(50)))
        while not adding.done():
            turns += await asyncio.sleep(0, 1)
        assert turns >= 50
        assert len(adding.result().parts) == 1
        return unsent.fill_in(json.dumps(MessageToDict(adding.result())).encode())

    assert [it["data"] for it in json.loads(asyncio.run(write()))["parts"]] == list(range(50))


def test_a_task_is_followed_through_an_outage_up_to_a_limit(partner, mint, mesh, monkeypatch):
    monkeypatch.setattr(following, "LAST_POLL_S", 0.01)
    alice = partner(token := mint())

    async def follow(task):
        faults = [Refused("Unavailable", "no leader"), ConnectionLost("no peer")]

        class Failing(Tasks):
            async def read(self, *arguments):
                if faults:
                    raise faults.pop()
                return await super().read(*arguments)

        async with AsyncClient(mesh.path, token=token) as client:
            asking = await Tasks(client, ["pay"]).read(task)
            follower = following.Follower(Failing(client, ["pay"]), asking)
            await client.cancel(task)
            return [each async for each in follower.updates(until_question=False)][-1].status.state

    assert alice.run(follow(alice.send("go", "pay").id)) == TaskState.TASK_STATE_CANCELED
    monkeypatch.setattr(following, "OUTAGE_LIMIT_S", -1)
    with pytest.raises(ConnectionLost):
        alice.run(follow(alice.send("go", "pay").id))
