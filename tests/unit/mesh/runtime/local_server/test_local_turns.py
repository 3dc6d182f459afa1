"""One connection with many messages does not hold up the others, and loses none if it has gone."""

import socket
from unittest import mock

import trio

from mesh.local.ipc.codec import pack
from mesh.local.messages import Ping, Refused
from mesh.runtime.local_server import server
from mesh.runtime.local_server.connection import LocalConnection

COUNT = 20


async def test_the_messages_of_one_read_are_handled_in_order_over_several_turns(monkeypatch):
    monkeypatch.setattr(server, "TURN_S", 0)
    any_part, handled = mock.MagicMock(), []
    local = server.LocalServer(
        any_part, any_part, welcome=any_part, answers={}, lookups={}, find_peer=any_part,
        name_of=any_part,
    )  # fmt: skip

    def answer(connection, message):
        handled.append(message.request)
        connection.send(Refused(request=message.request, kind="Busy", message="nobody reads this"))

    monkeypatch.setattr(local, "_receive", answer)
    async with trio.open_nursery() as nursery:
        for first in (0, COUNT):
            ours, theirs = socket.socketpair()
            with theirs:
                theirs.sendall(b"".join(pack(Ping(request=first + n)) for n in range(COUNT)))
            connection = LocalConnection(ours, local.flusher, server.OUTGOING_LIMIT)
            local._connections[connection] = None  # noqa: SLF001
            nursery.start_soon(local.serve_connection, connection)
    assert sorted(handled, key=lambda request: request >= COUNT) == list(range(2 * COUNT))
    assert {request >= COUNT for request in handled[:COUNT]} == {False, True}
