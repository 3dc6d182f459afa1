"""Expired entries do not use a policy's quota."""

import pytest

from protocols.blackboard.commands import Edit
from protocols.blackboard.values.expired_bytes import PORTION_ROWS
from protocols.credentials import ROLE_POLICIES
from protocols.errors import Refused
from protocols.wire import encode
from tests.support.protocols.boards import Boards


def with_quota():
    boards = Boards(1)
    (peer,) = boards.peers
    peer.roles = (ROLE_POLICIES,)
    peer.restart(boards.now)
    boards.write(peer, Edit("mesh/policies/q", "put", encode({"quota_bytes": 2000})))
    return boards, peer


def large(name):
    return Edit(f"q/{name}", "put", encode("x" * 1200), ttl_ms=1000)


def test_an_expired_entry_frees_its_bytes_once_whether_it_is_kept_replaced_or_collected():
    boards, peer = with_quota()
    for name, pause in ("a", 1), ("b", 1), ("a", 1), ("a", 90), ("c", 1):
        with pytest.raises(Refused, match="over its quota"):
            boards.write(peer, large(name), large("more"))
        boards.write(peer, large(name))
        with pytest.raises(Refused, match="over its quota"):
            boards.write(peer, large("more"))
        boards.wait(pause)


def test_many_expired_entries_are_counted_in_portions():
    boards, peer = with_quota()
    others = [Edit(f"other/{n}", "put", encode(n), ttl_ms=1) for n in range(PORTION_ROWS)]
    boards.write(peer, *others, large("a"))
    boards.wait(1)
    with pytest.raises(Refused, match="still measuring"):
        boards.write(peer, large("b"))
    boards.write(peer, large("b"))
