"""A chain in a large and busy mesh costs no more messages than allowed."""

from tests.verification.costs.budgets import BUSY_CHAIN_MESSAGES, USED_SHARE
from tests.verification.costs.busy_mesh import measure_busy


def test_three_hops_on_32_peers_stay_within_their_budget():
    by_tag, _ = measure_busy()
    assert USED_SHARE * BUSY_CHAIN_MESSAGES <= sum(by_tag.values()) <= BUSY_CHAIN_MESSAGES, by_tag
