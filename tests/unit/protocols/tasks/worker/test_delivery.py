"""When a worker repeats a result that has not been acknowledged."""

import pytest

from protocols.machine import SECOND_NS, Now
from protocols.tasks.messages import Outcome
from protocols.tasks.outbox import TaskOutbox
from protocols.tasks.parameters import TaskParameters
from protocols.tasks.worker.delivery import Delivery
from tests.support.tasks.mesh import peer_id, raw


@pytest.mark.parametrize(("size", "seconds"), [(60_000, 1), (250_000, 3), (2_000_000, 8)])
def test_a_large_result_is_given_time_to_be_replicated(size: int, seconds: int) -> None:
    delivery = Delivery(1, TaskParameters(), TaskOutbox())
    delivery.send(peer_id("a"), [Outcome("t", 1, "ok", raw("x" * size), 1)], Now(0, 0))
    assert delivery.deadline() // SECOND_NS == seconds
    delivery.hurry(peer_id("a"), 0)
    assert delivery.deadline() == 0
    delivery.wake(0)
    assert delivery.deadline() // SECOND_NS == seconds


@pytest.mark.parametrize(
    ("size", "seconds"), [(100, [1, 3, 7, 15, 23]), (1_300_000, [8, 24, 56, 120, 184])]
)
def test_repeats_back_off_whatever_the_size(size, seconds):
    delivery = Delivery(1, TaskParameters(), TaskOutbox())
    delivery.send(peer_id("a"), [Outcome("t", 1, "ok", raw("x" * size), 1)], Now(0, 0))
    for second in seconds:
        assert delivery.deadline() == second * SECOND_NS
        delivery.wake(delivery.deadline())
