"""What a bid says and binds: schedules, commitments, and the prices that agents ask."""

import pytest

from protocols.auction.clearing import commitment, opens
from protocols.auction.commands import SetPrice
from protocols.auction.messages import Opened, Unit
from protocols.auction.parameters import (
    PRICES_LIMIT,
)
from protocols.auction.supply import Supply, schedule
from protocols.errors import Refused
from protocols.signals import SlotsReturned, SlotsWon, WorkObserved
from tests.support.protocols.auction_mesh import SKILL, Mesh, peer_id

ONE = Unit(1_000, 0, 1_000_000)
NONCE = bytes(32)


def test_a_commitment_binds_lot_bidder_nonce_and_schedule() -> None:
    sealed = commitment("x", peer_id("a"), NONCE, (ONE,))
    assert opens("x", sealed, Opened(peer_id("a"), NONCE, (ONE,)))
    assert not opens("y", sealed, Opened(peer_id("a"), NONCE, (ONE,)))
    assert not opens("x", sealed, Opened(peer_id("b"), NONCE, (ONE,)))
    assert not opens("x", sealed, Opened(peer_id("a"), bytes([1]) * 32, (ONE,)))
    assert not opens("x", sealed, Opened(peer_id("a"), NONCE, (ONE, ONE)))


def test_the_bytes_that_are_hashed_do_not_change_between_releases() -> None:
    sealed = commitment("lot-1-1", peer_id("a"), NONCE, (ONE, Unit(2_000, 5, 900_000)))
    assert sealed.hex() == "80961dbfddda749abba9d621560edf25c50cc509489b014b1a5d2f01b2c59c92"


@pytest.mark.parametrize(
    ("offered", "slots", "queued", "mean", "estimate", "expected"),
    [
        (2, 2, 0, 500, 0, [500, 500]),
        (2, 2, 1, 500, 0, [500, 1_000]),
        (3, 4, 6, 100, 0, [200, 200, 300]),
        (1, 1, 0, 0, 700, [700]),
        (1, 1, 0, 0, 0, [1_000]),
    ],
)
def test_a_schedule_grows_by_a_round_for_each_full_set_of_slots(
    offered: int, slots: int, queued: int, mean: int, estimate: int, expected: list[int]
) -> None:
    units = schedule(offered, slots, queued, mean, estimate, 3, 900_000)
    assert [unit.completion_us for unit in units] == expected
    assert {(unit.cost, unit.confidence) for unit in units} == {(3, 900_000)}


def winner_between(b: SetPrice, c: SetPrice) -> str:
    """Who of two with the same measured speed wins the one slot."""
    mesh = Mesh("a", "b", "c")
    mesh.host(1, "b", "c")
    for name, price in (("b", b), ("c", c)):
        mesh.submit(name, WorkObserved(*SKILL, 0, 9_000))
        mesh.submit(name, price)
    mesh.seek("a", 1)
    mesh.settle()
    (winner,) = (name for name in "bc" if sum(mesh[name].granted.values()))
    return winner


@pytest.mark.parametrize(
    "dear",
    [
        SetPrice(*SKILL, duration_us=9_001),
        SetPrice(*SKILL, cost=1),
        SetPrice(*SKILL, confidence=900_000),
    ],
)
def test_the_one_that_asks_less_wins(dear: SetPrice) -> None:
    free = SetPrice(*SKILL)
    assert winner_between(free, dear) == "b"
    assert winner_between(dear, free) == "c"


def test_a_price_stands_for_what_was_measured_until_it_is_taken_back() -> None:
    mesh = Mesh("a", "b")
    mesh.host(1, "b")
    mesh.submit("b", WorkObserved(*SKILL, 0, 9_000))
    for price, claimed in ((SetPrice(*SKILL, 70_000), 70_000), (SetPrice(*SKILL), 9_000)):
        mesh.submit("b", price)
        mesh.submit("b", WorkObserved(*SKILL, 0, 9_000))
        mesh.seek("a", 1)
        mesh.settle()
        won = [e for e in mesh["a"].events if isinstance(e, SlotsWon)]
        assert won[-1].completion_us == claimed
        mesh.seek("a", 0)
        mesh.submit("a", SlotsReturned(won[-1].lot, mesh["b"].id, 1))
        mesh.settle()


def test_a_price_outlives_a_time_without_slots() -> None:
    mesh = Mesh("a", "b")
    mesh.host(1, "b")
    mesh.submit("b", SetPrice(*SKILL, 70_000))
    mesh.host(0, "b")
    mesh.host(1, "b")
    mesh.seek("a", 1)
    mesh.settle()
    assert [e.completion_us for e in mesh["a"].events if isinstance(e, SlotsWon)] == [70_000]


def test_a_price_out_of_range_is_brought_into_it() -> None:
    supply = Supply()
    hosted = supply.add(*SKILL)
    supply.price(SetPrice(*SKILL, -5, 2**80, 2**80))
    assert hosted.price == SetPrice(*SKILL, 0, 2**62, 1_000_000)


def test_no_more_than_so_many_skills_have_a_price() -> None:
    supply = Supply()
    for number in range(PRICES_LIMIT):
        supply.price(SetPrice("skill", str(number), cost=1))
    with pytest.raises(Refused, match="already has prices for"):
        supply.price(SetPrice("skill", "more", cost=1))
    supply.price(SetPrice("skill", "0"))
    supply.price(SetPrice("skill", "more", cost=1))
