"""`agent.add_mcp` with HTTP servers that behave as real ones do, and not as the SDK's."""

import json
import threading
from contextlib import suppress
from datetime import date, timedelta
from decimal import Decimal
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from mesh import Agent, RetryAfter, TaskFailed
from mesh.testing import LocalMesh

PATIENCE_S = 60
TOOL = {"name": "look", "inputSchema": {"type": "object"}}
HELLO = {
    "protocolVersion": "2025-11-25",
    "capabilities": {"tools": {}},
    "serverInfo": {"name": "scripted", "version": "1"},
}


def error(message, code=-32000):
    return {"error": {"code": code, "message": message}}


class Handler(BaseHTTPRequestHandler):
    def log_message(self, *_):
        pass

    def do_GET(self):
        self.send_error(405)

    def do_DELETE(self):
        self.send_error(405)

    def do_POST(self):
        asked = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        status, body, headers = self.server.answer(asked, self.headers["mcp-session-id"])
        kind = "text/plain"
        if isinstance(body, dict):
            kind = "application/json"
            body = json.dumps({"jsonrpc": "2.0", "id": asked.get("id"), **body})
        with suppress(ConnectionError):
            self.send_response(status)
            for name, value in {"Content-Type": kind, **headers}.items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(body.encode())


class Server(ThreadingHTTPServer):
    """Has one session at a time. `refusals` are the answers to the next requests of a method."""

    request_queue_size = 64

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}/mcp"
        self.session, self.sessions_opened, self.calls = "first", 0, 0
        self.unknown_session = (400, error("no such session"), {})
        self.pages = {None: {"tools": [TOOL]}}
        self.result = {"content": [{"type": "text", "text": "fine"}]}
        self.refusals, self.arguments = {}, None

    def answer(self, asked, session):
        method = asked["method"]
        if self.refusals.get(method):
            return self.refusals[method].pop()
        if method == "initialize":
            self.sessions_opened += 1
            return 200, {"result": HELLO}, {"mcp-session-id": self.session}
        if session != self.session:
            return self.unknown_session if session else (400, error("no session"), {})
        if method == "tools/list":
            page = self.pages.get(asked.get("params", {}).get("cursor"))
            return 200, {"result": page} if page else error("bad cursor", -32602), {}
        if method == "tools/call":
            self.calls += 1
            self.arguments = asked["params"].get("arguments")
            return 200, {"result": self.result}, {}
        return (200, {"result": {}}, {}) if "id" in asked else (202, "", {})


@pytest.fixture
def server():
    with Server() as made:
        threading.Thread(target=made.serve_forever, args=(0.01,), daemon=True).start()
        yield made
        made.shutdown()


@pytest.fixture
def begin(server):
    """Begins a call on one connection, and returns its future."""
    from mesh.integrations.mcp.connection import Connection
    from mesh.integrations.mcp.endpoints import Url

    async def progress(*_):
        pass

    connection = Connection(Url(server.url, {}), PATIENCE_S)
    return lambda: connection.call("look", {}, "", progress)


def agent_of(server, **how):
    agent = Agent("a")
    agent.add_mcp(server.url, **how)
    return agent


@pytest.mark.parametrize(
    "answer", [(404, "", {}), (400, "Bad session", {}), (400, error("no such session"), {})]
)
def test_calls_after_a_restart_run_once_each_in_one_new_session(server, begin, answer):
    begin().result(PATIENCE_S)
    server.session, server.unknown_session = "second", answer
    for future in [begin() for _ in range(4)]:
        assert future.result(PATIENCE_S).content[0].text == "fine"
    assert (server.calls, server.sessions_opened) == (5, 2)


@pytest.mark.parametrize("status", [200, 500])
def test_another_error_for_a_lost_session_fails_only_the_first_call(server, begin, status):
    begin().result(PATIENCE_S)
    server.session, server.unknown_session = "second", (status, error("who?"), {})
    assert type(begin().exception(PATIENCE_S)).__name__ == "ToolFailed"
    assert begin().result(PATIENCE_S).content[0].text == "fine"


@pytest.mark.parametrize("status", [200, 400])
def test_an_invalid_call_is_not_repeated_and_keeps_its_session(server, begin, status):
    server.refusals["tools/call"] = [(status, error("no such place", -32602), {})]
    failure = begin().exception(PATIENCE_S)
    assert (type(failure).__name__, str(failure)) == ("ToolFailed", "no such place")
    begin().result(PATIENCE_S)
    assert (server.calls, server.sessions_opened) == (1, 1)


def test_a_server_that_forgets_every_session_is_unavailable(server, begin):
    server.refusals["tools/call"] = [(404, "", {})] * 2
    assert "has forgotten its session" in str(begin().exception(PATIENCE_S))
    assert server.calls == 0


@pytest.mark.parametrize(
    ("method", "status", "headers", "seconds"),
    [
        ("tools/call", 429, {"Retry-After": "7"}, 7),
        ("tools/call", 503, {"Retry-After": "7", "retry-after-ms": "6500"}, 6.5),
        ("tools/call", 429, {"Retry-After": "Fri, 01 Jan 2100 00:00:00 GMT"}, 24 * 3600),
        ("tools/call", 429, {"Retry-After": "soon", "retry-after-ms": "nan"}, None),
        ("initialize", 429, {"Retry-After": "7"}, 7),
    ],
)
def test_a_servers_retry_after_is_read(server, begin, method, status, headers, seconds):
    server.refusals[method] = [(status, "", headers)]
    raised = begin().exception(PATIENCE_S).for_retry()
    assert (raised.seconds if isinstance(raised, RetryAfter) else None) == seconds


@pytest.mark.parametrize("idempotent", [True, False])
def test_a_task_waits_as_long_as_the_server_asks(server, idempotent):
    server.refusals["tools/call"] = [(429, "", {"Retry-After": "100"})]
    with LocalMesh(peers=1, agents=agent_of(server, idempotent=idempotent)) as mesh:
        before = mesh.now
        assert mesh.client.call("look") == "fine"
        assert mesh.now - before >= 100
    assert server.calls == 1


def test_a_tool_that_may_have_run_is_not_called_again_despite_retry_after(server):
    server.refusals["tools/call"] = [(504, "", {"Retry-After": "1"})]
    with (
        LocalMesh(peers=1, agents=agent_of(server, idempotent=False)) as mesh,
        pytest.raises(TaskFailed, match="OutcomeUnknown"),
    ):
        mesh.client.call("look")


@pytest.mark.parametrize(
    ("second_page", "skills"),
    [
        ({"tools": [TOOL | {"name": "more"}]}, ["look", "more"]),
        ({"tools": [TOOL], "nextCursor": ""}, ["look"]),
        (None, ["look"]),
    ],
)
def test_an_empty_cursor_is_followed_even_where_it_meant_the_end(server, second_page, skills):
    server.pages = {None: {"tools": [TOOL], "nextCursor": ""}, "": second_page}
    assert [skill.name for skill in agent_of(server).skills.values()] == skills


def test_a_result_is_unwrapped_only_if_it_has_no_other_keys(server):
    schema = {"type": "object", "properties": {"result": {"type": "string"}}}
    server.pages[None] = {"tools": [TOOL | {"outputSchema": schema | {"required": ["result"]}}]}
    page = {"result": "rows", "next": "page 2"}
    with LocalMesh(peers=1, agents=agent_of(server, idempotent=True)) as mesh:
        for sent, value in (({"result": "rows"}, "rows"), (page, page)):
            server.result = {"content": [], "structuredContent": sent}
            assert mesh.client.call("look") == value


def test_a_tool_gets_the_plain_form_of_typed_values(server):
    with LocalMesh(peers=1, agents=agent_of(server, idempotent=True)) as mesh:
        mesh.client.call(
            "look", price=Decimal("1.10"), due=date(2026, 3, 1), within=timedelta(seconds=90)
        )
    assert server.arguments == {"price": "1.10", "due": "2026-03-01", "within": "PT90S"}
