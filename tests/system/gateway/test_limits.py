"""Callers that are slow or want too much. The gateway runs in a thread, with lower limits."""

import contextlib
import gc
import json
import shutil
import signal
import socket
import ssl
import subprocess
import threading
import time
from http.client import HTTPResponse

import pytest

from mesh.client import pool
from mesh.client.core import ClientTask
from mesh.gateway import connections, limits, waiting
from mesh.gateway.auth import Caller
from mesh.gateway.server import Server
from mesh.gateway.state import Gateway, Quota, Settings
from mesh.http.serving import listen
from mesh.local.errors import Refused
from tests.support.gateway.serving import served
from tests.support.processes.rig import PATIENCE_S, until
from tests.system.gateway.events import ASYNC, go, parsed, refusal, start, stream

HEALTH = b"GET /health HTTP/1.1\r\n"


class Running:
    """A gateway in a thread, and raw connections to it."""

    def __init__(self, folder, token, stack, pem):
        listener, ready = listen("127.0.0.1", 0), threading.Event()
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 65536)
        self.token, self.stack, self.address = token, stack, listener.getsockname()
        self.tls = ssl.create_default_context(cafile=pem) if pem else False
        self.url = f"http{'s' if pem else ''}://127.0.0.1:{self.address[1]}"
        self.gateway = Gateway(Settings(folder=folder, a2a_skills=("add",)))
        server = Server(self.gateway, ready.set, pem)
        self.requests = server.server_state.tasks
        thread = threading.Thread(target=server.run, args=([listener],))
        thread.start()
        stack.callback(thread.join)
        stack.callback(setattr, server, "should_exit", True)
        assert ready.wait(PATIENCE_S)

    def send(self, data):
        sock = socket.create_connection(self.address, PATIENCE_S)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 65536)
        sock = self.tls.wrap_socket(sock, server_hostname="127.0.0.1") if self.tls else sock
        self.stack.enter_context(sock).sendall(data)
        return sock

    def head(self, line, *headers):
        lines = [f"{line} HTTP/1.1", f"authorization: Bearer {self.token}", *headers, "", ""]
        return "\r\n".join(lines).encode()


@pytest.fixture
def run(mesh, mint, monkeypatch, caplog):
    gc.collect()  # What earlier tests have left behind may log an error when it is collected.
    monkeypatch.setattr(connections, "CHECK_S", 0.05)
    monkeypatch.setattr(waiting, "CHECK_S", 0.05)
    with contextlib.ExitStack() as stack:

        def run(pem=None, **lowered):
            for name, value in lowered.items():
                monkeypatch.setattr(limits if hasattr(limits, name) else pool, name, value)
            return Running(mesh.path, mint(), stack, pem)

        yield run
    assert [record.exc_text for record in caplog.get_records("call") if record.exc_info] == []


@pytest.fixture(scope="module")
def pem(tmp_path_factory):
    return new_pem(tmp_path_factory)


def new_pem(tmp_path_factory):
    if not shutil.which("openssl"):
        pytest.skip("openssl is needed to make a certificate")
    path = tmp_path_factory.mktemp("tls") / "gateway.pem"
    command = "openssl req -x509 -newkey ed25519 -nodes -subj /CN=test -keyout - -addext"
    words = command.split()
    made = subprocess.run([*words, "subjectAltName=IP:127.0.0.1"], capture_output=True, check=True)
    path.write_bytes(made.stdout)
    return path


def status(sock):
    with HTTPResponse(sock) as response:
        response.begin()
        response.read()
        return response.status


def rest(sock):
    """What arrives until the gateway closes the connection."""
    data = b""
    with contextlib.suppress(ConnectionError, ssl.SSLError):
        while piece := sock.recv(65536):
            data += piece
    return data


def test_the_command_serves_tls(mesh, mint, connect, pem):
    with served(mesh.path, "--tls-cert", str(pem), "--tls-key", str(pem)) as secure:
        assert secure.url.startswith("https://127.0.0.1:")
        http = connect(mint(), secure.url, ssl.create_default_context(cafile=pem))
        assert http.post("/v1/skills/charge").json()["state"] == "done"


def test_sighup_loads_a_new_certificate_and_closes_nothing(mesh, pem, tmp_path, tmp_path_factory):
    def shown():
        return ssl.get_server_certificate(address)

    renewed = new_pem(tmp_path_factory)
    certificate, key = (shutil.copy(pem, tmp_path / name) for name in ("certificate", "key"))
    with served(mesh.path, "--tls-cert", str(certificate), "--tls-key", str(key)) as secure:
        address = ("127.0.0.1", int(secure.url.rpartition(":")[2]))
        tls = ssl.create_default_context(cafile=pem)
        with tls.wrap_socket(socket.create_connection(address), server_hostname=address[0]) as old:
            shutil.copy(renewed, certificate)
            secure.process.send_signal(signal.SIGHUP)
            time.sleep(0.5)
            assert shown() in pem.read_text(), "the key does not match yet"
            shutil.copy(renewed, key)
            secure.process.send_signal(signal.SIGHUP)
            until(lambda: shown() in renewed.read_text(), "the new certificate")
            old.sendall(HEALTH + b"\r\n")
            assert status(old) == 200


def test_a_head_that_is_too_large_or_no_http_is_refused(run):
    running, long = run(), b"x" * limits.HEAD_BYTES_LIMIT
    for data, expected in [
        (HEALTH + b"a: " + long + b"\r\n\r\n", 431),
        (HEALTH + b"a: " + long, 431),
        (b"GET /" + long, 431),
        (HEALTH + b"a: b\r\n" * (limits.HEADERS_LIMIT + 1) + b"\r\n", 431),
        (b"\x16\x03\x01", 400),
        (HEALTH + b"content-length: 1\r\ntransfer-encoding: chunked\r\n\r\n", 400),
        (running.head("POST /v1/blobs", f"content-length: {2**26 + 1}"), 413),
    ]:
        assert status(running.send(data)) == expected, data[:40]


def test_a_request_that_arrives_too_slowly_is_refused(run):
    running = run(ARRIVAL_S=1)
    waits = running.send(running.head("POST /v1/skills/hold", "prefer: wait=2"))
    reused = running.send(HEALTH + b"\r\n")
    assert status(reused) == 200
    reused.sendall(b"\r\n")
    post = running.head("POST /v1/skills/charge", "content-length: 100000")
    slow = [reused, running.send(b""), running.send(HEALTH), running.send(post + b"{}")]
    dripping = running.send(post)
    with pytest.raises(ConnectionError):
        until(lambda: dripping.sendall(b" "), "the gateway to hang up")
    assert [status(each) for each in slow] == [408] * 4
    assert status(waits) == 202


def test_an_offer_of_http_2_does_not_lose_the_body(run):
    running, body = run(), b'{"a": 1, "b": 2}'
    offer = ("connection: Upgrade, HTTP2-Settings", "upgrade: h2c", f"content-length: {len(body)}")
    assert status(running.send(running.head("POST /v1/skills/add", *offer) + body)) == 200


def test_pipelining_works_up_to_its_limit(run):
    running, one = run(), HEALTH + b"\r\n"
    last = HEALTH + b"connection: close\r\n\r\n"
    assert rest(running.send(one * 2 + last)).count(b"200 OK") == 3
    assert rest(running.send(one * (limits.PIPELINE_LIMIT + 2))) == b""


def test_idle_connections_make_room_and_busy_ones_do_not(run):
    running = run(CONNECTIONS_LIMIT=1)
    idle = running.send(b"")
    running.send(running.head("POST /v1/skills/hold"))
    assert status(idle) == 429
    until(lambda: running.requests, "the call")
    assert status(running.send(b"")) == 429
    assert running.requests


@pytest.mark.parametrize("scheme", ["http", "https"])
def test_a_reader_that_stalls_holds_up_nobody_and_is_cut_off(
    run, connect, pem, monkeypatch, scheme
):
    running = run(pem if scheme == "https" else None, UNREAD_BYTES_LIMIT=3_000_000, STALL_S=600)
    http, text = connect(running.token, running.url, running.tls), "x" * 2_000_000
    task = start(http, "recite", words=[text])
    first = running.send(running.head(f"GET {task}/result"))
    assert first.recv(1)
    assert http.get(f"{task}/result").json()["result"] == [text]
    assert len(rest(first)) < len(text), "it had to make room"
    second = running.send(running.head(f"GET {task}/stream"))
    assert second.recv(1)
    assert http.post("/v1/skills/charge").status_code == 200
    monkeypatch.setattr(limits, "STALL_S", 0.2)
    until(lambda: not running.requests, "the stream to be closed")
    assert len(rest(second)) < len(text)


@pytest.mark.parametrize("limit", ["TOKEN_STREAMS_LIMIT", "TOKEN_REQUESTS_LIMIT"])
def test_one_token_cannot_take_all_places(run, connect, mint, limit):
    running = run(**{limit: 1})
    http, browser = connect(running.token, running.url), connect("", running.url)
    task = start(http, "hold")
    with stream(http, task):
        refused = http.get(f"{task}/stream")
        assert (refusal(refused), refused.headers["retry-after"]) == ((429, "Busy"), "1")
        with stream(browser, task, access_token=running.token) as events:
            assert [data["status"] for _, data, _ in events] == [429]
        other = connect(mint(), running.url)
        assert other.get(f"{start(other, 'charge')}/stream").status_code == 200
    until(lambda: http.head(f"{task}/stream").status_code == 200, "the place to be free")


def test_the_bodies_of_open_requests_are_limited(run, connect):
    running = run(TOKEN_BODIES_BYTES_LIMIT=100)
    http = connect(running.token, running.url)
    sizes = (100, 101, 100)
    assert [http.post("/v1/blobs", content=b"x" * n).status_code for n in sizes] == [201, 429, 201]


def test_a_body_counts_with_the_memory_of_its_values(run, connect):
    running = run(TOKEN_BODIES_BYTES_LIMIT=50_000)
    http = connect(running.token, running.url)
    for words, expected in [([""] * 2000, 429), *[(["x" * 20] * 300, 202)] * 2]:
        response = http.post("/v1/skills/recite?delay=600", json={"words": words}, headers=ASYNC)
        assert response.status_code == expected


def test_the_reads_of_a_token_have_a_rate(run, connect, mint):
    running = run(TOKEN_READS_PER_S=1)
    http, other = (connect(token, running.url) for token in (running.token, mint()))
    until(lambda: http.get("/v1/tasks").status_code == 429, "a refusal")
    assert other.get("/v1/tasks").status_code == 200
    until(lambda: http.get("/v1/tasks").status_code == 200, "the next second")


def test_a_quota_also_limits_all_tokens_together():
    quota = Quota("things", 2, 2)
    with quota.hold("a"), quota.hold("b"), pytest.raises(Refused, match="limit of 2 things"):
        quota.take("c")
    quota.take("c", 2)


def test_a_quiet_stream_gets_keep_alives(run, connect):
    running = run(PING_S=0.05)
    http = connect(running.token, running.url)
    task = start(http, "hold")
    with http.stream("GET", f"{task}/stream") as response:
        assert response.headers["x-accel-buffering"] == "no"
        lines = response.iter_lines()
        assert any(line.startswith(":") for line in lines)
        go(http, task)
        assert [name for name, _, _ in parsed(lines)] == ["part", "end"]


def test_only_a_valid_token_evicts_a_client_and_only_an_idle_one(run, connect, mint, monkeypatch):
    running = run(CLIENTS_LIMIT=1)
    http, other, bad = (connect(each, running.url) for each in (running.token, mint(), "bad"))
    task = start(http, "hold")
    assert (bad.get(task).status_code, len(running.gateway.pool)) == (401, 1)
    with stream(http, task):
        assert refusal(other.get("/v1/tasks")) == (429, "Busy")
    until(lambda: other.get("/v1/tasks").status_code == 200, "room for another token")
    assert len(running.gateway.pool) == 1
    monkeypatch.setattr(pool, "QUEUED_LIMIT", 0)
    assert [each.get("/v1/tasks").status_code for each in (bad, other)] == [429, 200]


def test_an_idle_client_is_closed(run, connect):
    running = run(IDLE_S=0.1)
    start(connect(running.token, running.url), "charge")
    until(lambda: len(running.gateway.pool) == 0, "the client to be closed")


def test_nothing_is_kept_of_requests_whose_tasks_go_on(run, connect):
    def kept():
        gc.collect()
        return sum(type(each) in (ClientTask, Caller) for each in gc.get_objects())

    running, before = run(IDLE_S=600), kept()
    http = connect(running.token, running.url)
    task = start(http, "hold")
    lines = ("POST /v1/skills/hold", f"GET {task}/result", f"GET {task}/stream")
    socks = [running.send(running.head(line, "prefer: wait=600")) for line in lines]
    until(lambda: len(http.get("/v1/tasks?state=waiting").json()["tasks"]) == 2, "the call")
    for sock in socks:
        sock.close()
    until(lambda: not running.requests and kept() <= before, "the requests to be forgotten")
    assert len(http.get("/v1/tasks?state=waiting").json()["tasks"]) == 2


def rpc(http, method, **params):
    body = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
    return http.post("/a2a", json=body, headers={"a2a-version": "1.0"})


def test_reads_over_json_rpc_have_the_same_rate(run, connect):
    running = run(TOKEN_READS_PER_S=0)
    assert refusal(rpc(connect(running.token, running.url), "ListTasks")) == (429, "RateLimited")


def test_an_a2a_message_counts_with_the_memory_of_its_values(run, connect):
    running = run(TOKEN_BODIES_BYTES_LIMIT=50_000)
    http, inputs = connect(running.token, running.url), {"a": [0] * 3000}
    for part in ({"data": inputs}, {"text": json.dumps(inputs), "mediaType": "application/json"}):
        message = {"messageId": "m", "role": "ROLE_USER", "parts": [part]}
        assert refusal(rpc(http, "SendMessage", message=message)) == (429, "Busy")
