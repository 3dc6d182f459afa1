"""Strategies for a few writers of a blackboard, and for their synchronisation."""

from hypothesis import strategies as st

from tests.support.protocols.board_values import Writer

WRITERS = 3
SMALL = st.integers(0, 3)
SYNC = st.tuples(
    st.just("sync"), st.integers(0, WRITERS - 1), st.integers(0, WRITERS - 1), SMALL
)  # fmt: skip


def everybody_hears_everybody(writers: list[Writer]) -> None:
    for _ in range(2):
        for one in writers:
            for other in writers:
                one.sync_from(other)
