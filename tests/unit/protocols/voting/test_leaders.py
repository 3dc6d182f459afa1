"""Who led badly is not waited for, for a while; at most f at a time."""

import random
from functools import partial

import pytest

from protocols.machine import SECOND_NS, Now
from protocols.quorum import tolerated
from protocols.voting.messages import LogProposal
from protocols.voting.simplex import DOUBLINGS, FAILURES_LIMIT, REST_NS, Leaders
from tests.support.protocols.voting_arena import Arena
from tests.support.protocols.voting_machines import LogMesh, put

ELECTORS = [bytes([place]) * 32 for place in range(7)]


def after(rests: float) -> Now:
    """So many times the first rest."""
    return Now(round(rests * REST_NS), 0)


def resting(leaders: Leaders, now: Now) -> list[int]:
    return [n for n, peer in enumerate(ELECTORS) if leaders.is_resting(peer, ELECTORS, now)]


def test_who_failed_rests_for_a_while_and_twice_as_long_the_next_time() -> None:
    leaders = Leaders()
    leaders.failed(ELECTORS[1], after(0))
    leaders.failed(ELECTORS[1], after(0.5))  # it was not waited for: that is no news
    assert resting(leaders, after(0.9)) == [1]
    assert resting(leaders, after(1)) == []
    leaders.failed(ELECTORS[1], after(1))
    assert resting(leaders, after(2.9)) == [1]
    assert resting(leaders, after(3)) == []


def test_a_rest_has_a_longest() -> None:
    leaders, now = Leaders(), 0.0
    for times in range(DOUBLINGS + 3):
        leaders.failed(ELECTORS[1], after(now))
        now += 2 ** min(times, DOUBLINGS)
        assert resting(leaders, after(now - 0.1)) == [1]
        assert resting(leaders, after(now)) == []


def test_a_leader_that_succeeds_has_its_failures_forgotten() -> None:
    leaders = Leaders()
    for rests in (0, 1):
        leaders.failed(ELECTORS[1], after(rests))
    leaders.succeeded(ELECTORS[1])
    assert resting(leaders, after(1.1)) == []
    leaders.failed(ELECTORS[1], after(3))
    assert resting(leaders, after(4)) == []


def test_no_more_than_f_rest_so_that_somebody_honest_is_waited_for() -> None:
    leaders = Leaders()
    for place in range(7):
        leaders.failed(ELECTORS[place], after(place / 100))
    assert resting(leaders, after(0.5)) == [5, 6], "of seven two may lie"
    leaders.failed(ELECTORS[1], after(0.5))
    assert resting(leaders, after(0.6)) == [1, 6], "those that failed last"
    assert not leaders.is_resting(ELECTORS[6], ELECTORS[4:], after(0.5)), "of three nobody"


def test_electors_of_the_past_are_forgotten() -> None:
    leaders = Leaders()
    for number in range(FAILURES_LIMIT + 1):
        leaders.failed(b"%032d" % number, after(0))
    electors = [b"%032d" % number for number in range(4)]
    assert not leaders.is_resting(electors[0], electors, after(0.1))


@pytest.mark.parametrize("n", [4, 7, 10])
def test_whatever_electors_held_of_each_other_they_settle_without_f_of_them(n: int) -> None:
    for seed in range(20):
        rng = random.Random(seed)
        arena = Arena(n, order=rng.sample(range(n), n))
        for place in arena.places:
            place.is_up = place.seat >= tolerated(n)
            for peer in rng.sample(arena.electors, n):
                place.leaders.failed(peer, arena.now)
        arena.begin()
        arena.run(60)
        assert arena.is_settled(), f"seed {seed}"


def test_a_silent_leader_holds_the_log_up_once() -> None:
    mesh = LogMesh(4)
    silent = mesh.peers[3]
    silent.lies = lambda to, message: [] if isinstance(message, LogProposal) else [message]
    took = []
    for request in range(40):
        began = mesh.now_ns
        mesh.peers[0].put(request, put("a", b"%d" % request))
        mesh.run(20, partial(mesh.peers[0].done.__contains__, request))
        took.append(mesh.now_ns - began)
    assert sum(each >= SECOND_NS for each in took) == 1
    assert sum(took) < 4 * SECOND_NS
    mesh.same()


@pytest.mark.parametrize("n", [3, 4, 7])
def test_electors_that_still_count_each_other_as_dead_do_not_race_through_views(n: int) -> None:
    arena = Arena(n)
    arena.down.update(range(n))
    arena.passes = lambda sender, receiver: False
    arena.begin()
    arena.run(20)
    arena.passes = lambda sender, receiver: True
    arena.tick()
    for _ in range(10):
        arena.one_delay()
    assert arena.is_settled()
    assert max(place.simplex.view for place in arena.places) <= 3


def test_a_dead_leader_is_skipped_as_soon_as_a_quorum_counts_as_alive() -> None:
    arena = Arena(4)
    arena.down.update(range(4))
    arena.places[0].is_up = False
    arena.begin()
    arena.deliver_all()
    assert not any(place.disk for place in arena.places)
    arena.down -= {1, 2, 3}
    arena.begin()
    arena.deliver_all()
    assert (arena.is_settled(), arena.monotonic_ns) == (True, 0)
