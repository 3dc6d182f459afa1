"""A WebSocket server that stands in for gateways, their proxies and their peers."""

import contextlib
import itertools
import logging
import threading

import msgspec
from websockets.exceptions import ConnectionClosed
from websockets.sync.server import serve

from mesh.local.grants import Grant
from mesh.local.ipc.codec import encode_value, for_peer, pack
from mesh.local.ipc.tunnel import PIECE_LIMIT, SUBPROTOCOL
from mesh.local.messages import (
    Accepted,
    Answer,
    Cancel,
    Ping,
    Pong,
    Refused,
    Settled,
    SettledTask,
    Submit,
    Welcome,
)

FLOOD_BYTES = 64 * 1024 * 1024
GRANT = Grant(id="1", name="ann", principal="ann", person="ann")


class Scripted:
    """Treats each connection as the next step of a script says, and repeats the last step.

    A step is an HTTP response as (status, headers, body), or the name of a peer. The result of a
    task is the peer's name, except that "draining" refuses it, "silent" says nothing, "dying" hangs
    up, "slow" greets only once `ready` is set, and "frozen" does not even answer WebSocket pings.
    "flooding" sends `FLOOD_BYTES`, and then sets `ready`. "busy" never ends a task, and refuses the
    first cancel.
    """

    def __init__(self, *script, tls=None):
        self.requests, self.heard, self.ready = [], [], threading.Event()
        self._steps = itertools.chain(script, itertools.repeat(script[-1]))
        self._server = serve(
            self._serve,
            "127.0.0.1",
            0,
            ssl=tls,
            subprotocols=[SUBPROTOCOL],
            process_request=self._open,
            logger=logging.Logger("scripted", logging.CRITICAL),
        )
        self.url = f"http{'s' if tls else ''}://127.0.0.1:{self._server.socket.getsockname()[1]}"
        self._thread = threading.Thread(target=self._server.serve_forever)
        self._thread.start()

    def close(self):
        self.ready.set()
        self._server.shutdown()
        self._thread.join()

    def _open(self, connection, request):
        self.requests.append(request)
        connection.step = next(self._steps)
        if isinstance(connection.step, str):
            return None
        status, headers, body = connection.step
        response = connection.respond(status, body)
        del response.headers["Content-Type"]
        response.headers.update(headers)
        return response

    def _serve(self, connection):
        name, unpacker = connection.step, for_peer()
        if name == "slow":
            self.ready.wait()
        welcome = Welcome(peer=name, name=name, mesh="m", boot=1, version="1", grant=GRANT)
        with contextlib.suppress(ConnectionClosed):
            connection.send(pack(welcome) + pack(Pong(request=0)))
            if name == "frozen":
                with connection.protocol_mutex:
                    self.ready.wait()
            elif name == "flooding":
                for _ in range(FLOOD_BYTES // PIECE_LIMIT):
                    connection.send(bytes(PIECE_LIMIT))
                self.ready.set()
            for data in connection:
                for message in unpacker.feed(data):
                    self.heard.append(message)
                    if name == "dying":
                        return
                    for reply in () if name == "silent" else _replies(name, message, self.heard):
                        connection.send(pack(reply))


def _replies(name, message, heard):
    if isinstance(message, Ping):
        yield Pong(request=message.request)
    elif isinstance(message, Submit) and name == "draining":
        yield Refused(request=message.request, kind="Draining", message="it drains")
    elif isinstance(message, Submit) and name == "busy":
        yield Accepted(request=message.request, tasks=message.keys)
    elif isinstance(message, Cancel) and name == "busy":
        if sum(isinstance(each, Cancel) for each in heard) == 1:
            yield Refused(request=message.request, kind="Busy", message="later", retry_after_ms=10)
        else:
            yield Answer(request=message.request, value=encode_value("cancelled"))
    elif isinstance(message, Submit):
        yield Accepted(request=message.request, tasks=message.keys)
        yield Settled(tasks=[SettledTask(key, "done", encode_value(name)) for key in message.keys])


def problem(status, detail):
    body = msgspec.json.encode({"detail": detail}).decode()
    return status, {"Content-Type": "application/problem+json"}, body
