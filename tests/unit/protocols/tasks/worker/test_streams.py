"""How a peer takes a batch of parts, and follows the redirects of other peers."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from msgspec import Raw
from msgspec.msgpack import encode

from protocols.machine import Now
from protocols.tasks.commands import AddPart, ReadParts
from protocols.tasks.messages import PartsTold, PartsWanted
from protocols.tasks.worker import streams

ALONE = SimpleNamespace(asks_few=False, knowing=lambda now: (b"me",))


@pytest.fixture
def outbox():
    return Mock()


@pytest.fixture
def peer(outbox):
    return streams.Streams(b"me", None, ALONE, None, None, None, outbox, Mock())


def read(peer, request, task):
    peer.read(ReadParts(PartsWanted(request, task, 0, 0, 0)), 0)


def tell(peer, request, task, *parts):
    peer.told(b"other", PartsTold(request, task, 0, 0, 0, parts, False), 0)


def asked(outbox):
    return "".join(call.args[1].task for call in outbox.send.call_args_list)


def test_redirects_are_limited_and_forgotten_if_they_lead_nowhere(peer, outbox):
    read(peer, 1, "a")
    for task in "bbcd":
        tell(peer, 1, task)
    peer.wake(Now(streams.WAIT_NS, 0))
    read(peer, 2, "a")
    assert asked(outbox) == "abca"


def test_only_the_newest_redirects_are_remembered(peer, outbox, monkeypatch):
    monkeypatch.setattr(streams, "READERS_LIMIT", 1)
    for request, task in enumerate("aaba"):
        read(peer, request, task)
        tell(peer, request, task.upper())
        tell(peer, request, task.upper(), b"\x01")
    assert asked(outbox) == "aAAbBaA"


@pytest.mark.parametrize("bad", [b"\x91" * 999 + b"0", encode(bytes(2000))], ids=["deep", "large"])
def test_a_batch_is_one_answer_and_ends_before_a_part_that_is_not_kept(outbox, monkeypatch, bad):
    monkeypatch.setattr(streams, "STREAMS_BYTES", 2000)
    no_disk, one = None, Raw(b"\x01")
    peer = streams.Streams(
        b"me", None, ALONE, Mock(), SimpleNamespace(tasks={}), no_disk, outbox, Mock()
    )
    peer.add(AddPart("a", 1, 0, one), 0)
    peer.wanted(b"other", PartsWanted(1, "a", 1, 1, 1), 0)
    peer.add(AddPart("a", 1, 1, one, following=(one, Raw(bad), one)), 0)
    peer.wanted(b"other", PartsWanted(2, "a", 1, 1, 3), 0)
    peer.add(AddPart("a", 1, 5, one), 0)
    assert [call.args[1].parts for call in outbox.send.call_args_list] == [(one, one)]
    peer.check()
