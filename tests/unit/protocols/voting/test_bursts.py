"""Many ballots at once, at electors that are slow, silent or cut off."""

from collections import Counter

import pytest

from protocols.machine import SECOND_NS
from protocols.voting.ballots import PER_OPENER_LIMIT
from tests.support.protocols.voting_machines import BallotMesh

BATCH_NS = SECOND_NS // 10
MESSAGES_PER_SECOND = 250


class SlowMesh(BallotMesh):
    """Each elector reads its messages in order, at a limited rate."""

    def __init__(self, n):
        self.busy_until = Counter()
        super().__init__(n)

    def send(self, sender, to, message):
        starts = max(self.busy_until[to], self.now_ns)
        self.busy_until[to] = starts + SECOND_NS // MESSAGES_PER_SECOND
        self._put((starts // BATCH_NS + 1) * BATCH_NS, sender, self.by_peer[to], message)


def open_burst(mesh, **options):
    for _ in range(PER_OPENER_LIMIT):
        mesh.open(**options)


def assert_all_are_decided(mesh):
    opener = mesh.peers[0]
    mesh.run(until=lambda: not opener.ballots)
    assert [each.status for each in opener.decided] == ["certified"] * PER_OPENER_LIMIT


def test_resends_do_not_keep_slow_electors_from_deciding():
    mesh = SlowMesh(4)
    open_burst(mesh, deadline_ms=30_000)
    assert_all_are_decided(mesh)


@pytest.mark.parametrize("deadline_ms", [10_000, 60_000])
def test_the_rest_of_a_burst_does_not_wait_long_for_a_silent_leader(deadline_ms):
    mesh = BallotMesh(4)
    mesh.down(3, is_known=False)
    open_burst(mesh, close_ms=8_000, deadline_ms=deadline_ms)
    assert_all_are_decided(mesh)
    assert mesh.now_ns < 11 * SECOND_NS


def test_lost_votes_are_resent_before_the_deadline():
    mesh = BallotMesh(4)
    open_burst(mesh, close_ms=60_000, deadline_ms=90_000)
    mesh.run(0.015)  # The answers are on their way.
    mesh.passes = lambda *_: False
    mesh.run(77)
    mesh.passes = lambda *_: True
    assert_all_are_decided(mesh)


def test_a_voter_that_was_cut_off_is_asked_again_before_the_close():
    mesh = BallotMesh(4)
    mesh.passes = lambda *ends: mesh.peers[3] not in ends
    open_burst(mesh, rule="unanimous", close_ms=14_000)
    mesh.run(7.5)
    mesh.passes = lambda *_: True
    assert_all_are_decided(mesh)
