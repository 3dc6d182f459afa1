"""A worker's messages that are held for others to join them keep their order, and are not stuck."""

import select
import socket
import time

import pytest

from mesh.agent.process import outbox, part_batches
from mesh.local.ipc.codec import for_peer
from mesh.local.messages import NIL, Cancel, Ended, JobEnd, Keep, Part

FIRST, SECOND, THIRD = (Cancel(request=number, task="t") for number in (1, 2, 3))


@pytest.fixture
def sockets():
    ours, peers = socket.socketpair()
    peers.settimeout(30)
    with ours, peers:
        yield ours, peers


def read_once(sock):
    return list(for_peer().feed(sock.recv(1 << 16)))


def test_held_messages_leave_in_one_write_before_whatever_follows(sockets, monkeypatch):
    monkeypatch.setattr(outbox.Sender, "linger", lambda self: None)
    sender, end = outbox.Sender(sockets[0]), JobEnd(job=1, status="cancelled")
    sender.hold(FIRST)
    sender.hold(SECOND)
    assert select.select([sockets[1]], [], [], 0)[0] == []
    sender.send(THIRD)
    assert read_once(sockets[1]) == [FIRST, SECOND, THIRD]

    sender.hold(FIRST)
    sender.add(end)
    sender.flush()
    assert read_once(sockets[1]) == [FIRST, Ended(ends=[end])]


def test_a_held_message_leaves_although_its_thread_never_flushes(sockets):
    sender = outbox.Sender(sockets[0])
    for pause_s in (0, 0, 0, 4 * outbox.HELD_SECONDS, 0):  # The writer watches, and then stops.
        time.sleep(pause_s)
        sender.hold(FIRST)
        assert read_once(sockets[1]) == [FIRST]


def part(task, number=0):
    return Part(task=task, attempt=1, number=number, value=NIL)


def test_neither_a_step_nor_an_end_overtakes_the_parts_of_its_task(sockets, monkeypatch):
    monkeypatch.setattr(part_batches, "PROMPT_S", 0)
    monkeypatch.setattr(part_batches, "BATCH_S", 1e9)
    sender, end = outbox.Sender(sockets[0]), JobEnd(job=1, status="failed")
    step = Keep(request=1, task="a", attempt=1, place="1", kind="note", label="step")
    sender.send(part("b"))
    for number, send in enumerate((sender.send, sender.hold)):
        sender.send(part("a", number))
        send(step)
        assert read_once(sockets[1]) == [part("a", number), step]
    sender.add(end)
    sender.flush()
    assert read_once(sockets[1]) == [part("b"), Ended(ends=[end])]


def test_a_batch_leaves_although_its_handler_blocks(sockets, monkeypatch):
    monkeypatch.setattr(part_batches, "PROMPT_S", 0)
    sender = outbox.Sender(sockets[0])
    for number in range(2):
        sender.send(part("a", number))
        assert read_once(sockets[1]) == [part("a", number)]


def test_a_full_socket_blocks_nobody_where_flags_are_ignored_as_on_macos(sockets):
    class Flagless(socket.socket):
        def send(self, data, flags=0):
            assert not self.getblocking()
            return super().send(data)

    with Flagless(fileno=sockets[0].detach()) as ours:
        sender, unpacker, received = outbox.Sender(ours), for_peer(), []
        messages = [Cancel(request=number, task="t" * 100) for number in range(10_000)]
        for message in messages:
            sender.send(message)
        while len(received) < len(messages):
            received += unpacker.feed(sockets[1].recv(1 << 16))
        sender.close()
    assert received == messages
