"""How a reader's peer follows the redirects of other peers."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from protocols.machine import Now
from protocols.tasks.commands import ReadParts
from protocols.tasks.messages import PartsTold, PartsWanted
from protocols.tasks.worker import streams


@pytest.fixture
def outbox():
    return Mock()


@pytest.fixture
def peer(outbox):
    return streams.Streams(b"me", SimpleNamespace(members=()), None, None, None, outbox)


def read(peer, request, task):
    peer.read(ReadParts(PartsWanted(request, task, 0, 0, 0)), 0)


def tell(peer, request, task, *parts):
    peer.told(b"other", PartsTold(request, task, 0, 0, 0, parts, False))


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
