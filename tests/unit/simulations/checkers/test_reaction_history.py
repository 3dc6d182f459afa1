"""What the model of reactions accepts of a run that was superseded after it had begun."""

import pytest

from simulations.models.reaction_history import Handling, ReactionHistory, Rule, Write


@pytest.mark.parametrize(
    ("events", "final", "is_missed"),
    [
        (("start", "read", "superseded"), None, False),
        (("start", "read", "superseded"), "a", True),
        (("start", "superseded"), None, True),
        (("start", "read"), None, True),
    ],
)
def test_a_run_may_be_superseded_only_after_a_read_and_has_handled_nothing(
    events, final, is_missed
):
    history = ReactionHistory([Rule("r", "k")])
    history.wrote(Write("k", "a", "put", 1))
    if final is None:
        history.wrote(Write("k", "b", "delete", 2, after=("a",)))
    for time, what in enumerate(events, 3):
        history.handled(Handling(what, "r", "k", "task", "a"), time)
    assert bool(history.missed({"k": final})) == is_missed
