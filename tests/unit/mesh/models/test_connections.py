"""`Model` keeps its connections, and closes those of an event loop when that ends."""

import asyncio
import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
import trio

from mesh.models import Model, connections


class KeepingAlive(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def handle(self):
        self.server.closed.append(closed := threading.Event())
        super().handle()
        closed.set()

    def do_POST(self):
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        text = json.dumps({"choices": [{"message": {"content": self.headers["Cookie"] or "a"}}]})
        text = f"data: {text}\n\ndata: [DONE]\n\n" if body.get("stream") else text
        head = "HTTP/1.1 200 OK\r\nSet-Cookie: user=ada\r\nTransfer-Encoding: chunked"
        self.wfile.write(f"{head}\r\n\r\n{len(text):x}\r\n{text}\r\n0\r\n\r\n".encode())


@pytest.fixture
def server(monkeypatch):
    monkeypatch.setattr("mesh.models.transport.LAST_BYTES_S", 60)
    with ThreadingHTTPServer(("127.0.0.1", 0), KeepingAlive) as server:
        server.closed, server.url = [], f"http://127.0.0.1:{server.server_port}/v1"
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        yield server
        server.shutdown()


def test_blocking_requests_share_a_connection_and_no_cookies(server):
    assert [Model("m", url=server.url).ask_sync("?") for _ in range(3)] == ["a"] * 3
    assert len(server.closed) == 1


@pytest.mark.parametrize("run", [trio.run, lambda main: asyncio.run(main())])
@pytest.mark.parametrize(("loops", "made"), [(connections.LOOPS_LIMIT, 2), (0, 6)])
def test_each_loop_has_one_connection_until_it_ends(server, monkeypatch, run, loops, made):
    monkeypatch.setattr(connections, "LOOPS_LIMIT", loops)
    model = Model("m", url=server.url)

    async def main():
        return [await model.ask("?"), *[it async for it in model.stream("?")], await model.ask("?")]

    assert run(main) == run(main) == ["a"] * 3
    assert [each.wait(60) for each in server.closed] == [True] * made
