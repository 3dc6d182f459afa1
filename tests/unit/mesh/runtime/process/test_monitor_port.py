"""The monitoring port's answers and limits."""

import contextlib

import pytest
import trio

from mesh.runtime.process import monitor_port
from mesh.runtime.process.metrics_process import MetricsUnavailable
from mesh.runtime.process.serve_file import monitor_address

LIVE = b"GET /livez HTTP/1.1\r\n\r\n"


@pytest.fixture
async def port(nursery):
    async def scrape():
        raise MetricsUnavailable("no extra")

    with monitor_port.listen("127.0.0.1", 0) as listening:
        nursery.start_soon(monitor_port.MonitorPort(lambda: "loading", scrape).serve, listening)
        yield listening.getsockname()[1]


async def answer(port, request):
    async with await trio.open_tcp_stream("127.0.0.1", port) as stream:
        await stream.send_all(request)
        return b"".join([data async for data in stream])


@pytest.mark.parametrize(
    ("sent", "status", "ending"),
    [
        (LIVE, b"200", b"ok\n"),
        (b"HEAD /livez?verbose HTTP/1.0\r\nHost: a\r\n\r\n", b"200", b"\r\n\r\n"),
        (b"GET /readyz HTTP/1.1\r\n\r\n", b"503", b"loading\n"),
        (b"GET /metrics HTTP/1.1\r\n\r\n", b"503", b"no extra\n"),
        (b"GET / HTTP/1.1\r\n\r\n", b"404", b"/metrics\n"),
        (b"POST /livez HTTP/1.1\r\n\r\n", b"405", b"GET\n"),
        (b"\xff\x00\r\n\r\n", b"400", b"HTTP/1\n"),
        pytest.param(b"x" * monitor_port.REQUEST_LIMIT, b"400", b"HTTP/1\n", id="too long"),
    ],
)
async def test_a_request_gets_its_answer(port, sent, status, ending):
    response = await answer(port, sent)
    assert response.split()[1] == status
    assert response.endswith(ending)


async def test_idle_connections_make_room_for_a_probe(port, monkeypatch):
    monkeypatch.setattr(monitor_port, "CONNECTION_S", 3600)
    async with contextlib.AsyncExitStack() as ends:
        idle = [
            await ends.enter_async_context(await trio.open_tcp_stream("127.0.0.1", port))
            for _ in range(monitor_port.CONNECTIONS_LIMIT)
        ]
        assert (await answer(port, LIVE)).endswith(b"ok\n")
        with trio.fail_after(30):
            assert await idle[0].receive_some() == b""


async def test_a_silent_connection_is_closed(port, monkeypatch):
    monkeypatch.setattr(monitor_port, "CONNECTION_S", 0.01)
    with trio.fail_after(30):
        assert await answer(port, b"") == b""


def test_an_address_has_a_host_and_a_port():
    assert monitor_address("[::1]:7402") == ("::1", 7402)
    for wrong in ("7402", ":7402", "a:65536", "http://a:1", "::1:7402"):
        with pytest.raises(ValueError, match="HOST:PORT"):
            monitor_address(wrong)
