"""A wrong clock at one elector does not move the time of the log."""

import pytest

from protocols.log_clock import LogClock
from protocols.machine import MILLISECOND_NS, SECOND_NS, Now
from protocols.signals import ClocksWanted, ReplicaPeers
from protocols.voting.ledger import Acquire
from tests.support.protocols.voting_machines import WALL_NS, LogMesh, put


@pytest.mark.parametrize("is_one_down", [False, True])
def test_an_elector_whose_clock_is_behind_grants_whole_leases(is_one_down):
    mesh = LogMesh(3)
    slow, *right = mesh.peers
    slow.skew_ns = -20 * SECOND_NS
    slow.offsets.update({peer.keyring.peer: WALL_NS for peer in right})
    if is_one_down:
        mesh.down(2)
    for request in range(12):
        asked_ms = mesh.now.wall_ns // MILLISECOND_NS
        right[0].put(request, Acquire(f"key-{request}", "me", 10_000))
        mesh.run(5)
        assert right[0].done[request].results[0].lease.ends_ms >= asked_ms + 10_000


@pytest.mark.parametrize(
    ("electors", "others", "date"),
    [
        (3, [120, 125], 120),
        (3, [100, 999], 100),
        (3, [None, 999], 100),
        (3, [10, 10], 100),  # The acks may have waited while this process was stopped.
        (7, [999, 999, 999, 100, 100, 100], 100),
        (1, [120, 125], 120),
        (1, [80, 80], 90),
        (2, [999], 90),
    ],
)
def test_only_a_majority_moves_the_date(electors, others, date):
    peers = tuple(bytes([number]) for number in range(len(others) + 1))
    offsets = dict(zip(peers[1:], others, strict=True))
    clock = LogClock(peers[0], offsets.get, lambda _: Now(0, 90), lambda: [ReplicaPeers(peers)])
    assert clock.date(peers[:electors], Now(0, 100)).wall_ns == date


def test_an_elector_asks_for_the_clocks_that_gossip_has_not_read():
    first, second, third = LogMesh(3).peers
    first.offsets[second.keyring.peer] = WALL_NS
    first.put(1, put("a", b"1"))
    assert [each.peers for each in first.of(ClocksWanted)] == [(third.keyring.peer,)]
