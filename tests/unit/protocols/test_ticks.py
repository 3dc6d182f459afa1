"""Periodic timers share one grid."""

import pytest

from protocols.machine import until_next_tick


@pytest.mark.parametrize(
    ("wall", "next_tick"), [(800, 1600), (801, 1600), (1499, 1600), (1500, 2400), (1599, 2400)]
)
def test_the_next_tick_is_on_the_grid_and_an_early_one_is_not_repeated(wall, next_tick):
    assert wall + until_next_tick(wall, 800) == next_tick
