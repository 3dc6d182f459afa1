"""Claimed confidence is corrected by observed success."""

import pytest

from protocols.scores import MILLION
from protocols.tasks.placement.track_records import HALF_LIFE_NS, RECORDS_LIMIT, TrackRecords

HOST = ("s", "1", b"p")


def observed(claimed, outcomes):
    records = TrackRecords()
    for is_ok in outcomes:
        records.observe(*HOST, ("a", round(claimed * MILLION)), is_ok, 0)
    return records


@pytest.mark.parametrize(("claimed", "expected"), [(1, 0.55), (0.5, 1), (0.1, 1)])
def test_only_a_claim_above_the_rate_of_success_is_corrected(claimed, expected):
    records = observed(claimed, [True, False] * 50)
    assert records.correction(*HOST, "a", 0) / MILLION == pytest.approx(expected, abs=0.03)
    assert records.correction(*HOST, "another", 0) == MILLION


def test_an_agent_that_gets_no_work_is_forgiven_with_time_and_with_the_work_of_others():
    records = observed(1, [False] * 5)
    assert records.correction(*HOST, "a", 0) < 0.5 * MILLION
    assert records.correction(*HOST, "a", 4 * HALF_LIFE_NS) > 0.9 * MILLION
    for _ in range(400):
        records.observe(*HOST, ("another", MILLION), True, 0)
    assert records.correction(*HOST, "a", 0) > 0.9 * MILLION


def test_the_oldest_record_makes_room():
    records = observed(1, [False])
    for number in range(RECORDS_LIMIT):
        records.observe(f"s{number}", "1", b"p", ("a", MILLION), True, 0)
    assert records.correction(*HOST, "a", 0) == MILLION
