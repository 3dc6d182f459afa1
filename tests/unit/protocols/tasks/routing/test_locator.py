"""Whom a search asks, which denials count, and what it means that nobody had the task."""

import pytest

from protocols.machine import SECOND_NS
from protocols.tasks.ids import hint_for, local_hint_of, peer_tag
from protocols.tasks.messages import ANY_PARTITION, NOT_HERE, UNKNOWN
from protocols.tasks.routing.locator import UNKNOWN_KEEPER, Locator, Search
from protocols.tasks.routing.resender import Pace
from tests.unit.protocols.tasks.routing.routes import ME, STRANGER, A, B, C, Routes, W

WAIT_NS = 2 * SECOND_NS
CALL = "a" * 13 + 2 * peer_tag(W) + hint_for(0)
"""The id of a call in partition 0, whose only keeper is W."""

either = pytest.mark.parametrize("is_patient", [False, True])


def local_id(keeper):
    return "a" * 15 + local_hint_of(keeper, 1)


class Searching(Routes):
    def __init__(self, task=CALL, is_patient=False):
        super().__init__()
        self.lead(A, self.leaders.partition_of(task))
        self.locator = Locator(
            self.catalogue, self.leaders, self.resender, WAIT_NS, is_patient=is_patient
        )
        self.search = Search(task, Pace(SECOND_NS, SECOND_NS))
        self.number = self.now = 0
        self.has_ended = False

    def ask(self, after=0):
        self.number, self.now = self.number + 1, self.now + after
        assert self.search.due <= self.now
        return self.locator.ask(self.search, self.number, self.now)

    def deny(self, *peers, number=0, verdict=UNKNOWN, keepers=()):
        for peer in peers:
            said = (peer, number or self.number, verdict, self.now, keepers)
            if self.locator.denied(self.search, *said):
                self.has_ended = not self.locator.widen(self.search, self.now)

    def deny_to_the_end(self):
        """Have everybody deny the task, and return who was asked in each round."""
        rounds = []
        while not self.has_ended:
            rounds.append(set(self.ask()))
            self.deny(*sorted(rounds[-1]))
            assert len(rounds) < 10
        return rounds

    def why_unsure(self):
        assert self.has_ended
        return self.locator.why_unsure(self.search)


def asking_the_keeper(task=CALL, is_patient=False):
    made = Searching(task, is_patient)
    made.deny(*made.ask())
    assert made.ask() == {W: ANY_PARTITION}
    return made


@either
@pytest.mark.parametrize(
    ("task", "rounds"),
    [
        ("a-callers-key", [{A}]),
        (local_id(W), [{A}, {W}, {A}]),
        (CALL, [{A}, {W}, {A}, {ME, A, B, C}, {A}]),
    ],
)
def test_the_leader_is_asked_first_and_after_each_group_of_stores(is_patient, task, rounds):
    made = Searching(task, is_patient)
    assert (made.deny_to_the_end(), made.why_unsure()) == (rounds, "")


@either
def test_a_claimed_id_is_asked_for_in_the_claimants_partition(is_patient):
    made = Searching(CALL, is_patient)
    made.deny(*made.ask(), verdict=1)
    assert made.ask() == {B: 1}


@either
def test_the_peer_that_had_the_task_is_asked_until_it_denies_it(is_patient):
    made = Searching("a-callers-key", is_patient)
    made.locator.restart(made.search, W, 0)
    assert set(made.ask()) == {W}
    assert set(made.ask(SECOND_NS)) == ({A, W} if is_patient else {W})
    made.deny(A, W)
    assert made.deny_to_the_end() == [{A}]


@either
def test_a_leaders_denial_from_before_the_keepers_does_not_count(is_patient):
    made = asking_the_keeper(local_id(W), is_patient)
    made.deny(W)
    made.ask()
    made.deny(A, number=1)
    assert not made.has_ended


@either
def test_a_leaders_denial_from_before_a_drain_does_not_count(is_patient):
    made = Searching(local_id(STRANGER), is_patient)
    made.ask()
    made.leaders.drained([(STRANGER, 1)])
    made.deny(A)
    assert (made.deny_to_the_end(), made.why_unsure()) == ([{A}], "")


@either
def test_the_denial_of_a_replaced_leader_does_not_count(is_patient):
    made = Searching("a-callers-key", is_patient)
    made.lead(C, made.ask()[A])
    made.deny(A)
    assert not made.has_ended


def test_what_a_replica_said_before_its_election_does_not_deny_that_it_leads():
    made = Searching()
    made.catalogue.down(A)
    assert made.ask() == dict.fromkeys((W, B, C), ANY_PARTITION)
    made.lead(C)
    made.ask(SECOND_NS)
    made.deny(C, number=1, verdict=NOT_HERE)
    assert made.ask(SECOND_NS) == {C: 0}


def test_a_silent_keeper_makes_a_task_unavailable():
    made = asking_the_keeper(local_id(W))
    made.deny(*made.ask(WAIT_NS))
    assert "local store of w," in made.why_unsure()


def test_a_patient_search_waits_for_a_silent_keeper():
    made = asking_the_keeper(is_patient=True)
    assert set(made.ask(10 * WAIT_NS)) == {W}


@either
def test_a_keeper_that_was_lost_before_it_answered_is_asked_when_it_is_back(is_patient):
    made = asking_the_keeper(local_id(W), is_patient)
    made.catalogue.down(W)
    assert set(made.ask(WAIT_NS)) == {A}
    made.up(W, "w")
    made.deny(A)
    assert made.deny_to_the_end() == [{W}, {A}]


@pytest.mark.parametrize(
    ("task", "why", "is_awaited"),
    [
        (CALL, "local store of w,", False),
        (local_id(W), "local store of w,", True),
        (local_id(STRANGER), UNKNOWN_KEEPER, True),
    ],
)
def test_a_search_proves_nothing_while_a_keeper_is_away(task, why, is_awaited):
    made = Searching(task)
    made.catalogue.down(W)
    made.deny_to_the_end()
    assert why in made.why_unsure()
    assert made.locator.may_come_back(made.search) == is_awaited


def test_a_keeper_that_only_another_peer_knows_is_missed_too():
    made = Searching()
    made.deny(*made.ask(), keepers=(STRANGER,))
    made.deny_to_the_end()
    assert made.catalogue.name_of(STRANGER) in made.why_unsure()


def test_only_peers_that_were_asked_may_answer():
    made = asking_the_keeper()
    assert [peer for peer in (A, B, C, W) if made.locator.may_answer(made.search, peer, 0)] == [
        A,
        W,
    ]
