"""Common operations cost no more calls, messages, rows, entries and virtual time than allowed."""

import pytest

from tests.verification.costs.budgets import BUDGETS, USED_SHARE
from tests.verification.costs.counting import OPERATIONS, Cost, measure


@pytest.fixture(scope="module")
def costs():
    return measure()[0]


@pytest.mark.parametrize("kind", Cost._fields)
@pytest.mark.parametrize("operation", OPERATIONS)
def test_an_operation_stays_within_its_budget(costs, operation, kind):
    count, budget = getattr(costs[operation], kind), getattr(BUDGETS[operation], kind)
    assert count <= budget, (
        f"one {operation} costs {count} {kind}, and its budget is {budget}. See where the calls go "
        "with `python -m tests.verification.costs --functions 30`. If the cost is worth it, raise "
        "the budget in budgets.py, in a commit that says why."
    )
    assert count >= USED_SHARE * budget, f"it costs only {count} {kind}: lower its budget"
