"""The table of checks calls its rows in order, and has later ones withdraw from a held task."""

from types import SimpleNamespace

from protocols.machine import Now
from protocols.tasks.bounds import Bounds, SkillTerms
from protocols.tasks.check_table import Check, CheckTable, Stage


def calls_for(bounds, *rows):
    """Return whether a task passes these (name, stage, bound, verdict), and what was called."""
    table, calls = CheckTable(), []
    for name, stage, bound, verdict in rows:

        def admits(task, now, name=name, verdict=verdict):
            calls.append(name)
            return verdict

        def withdraw(task, held_at, now, name=name):
            calls.append(f"{name} withdraws at {held_at.name}")

        table.add(Check(stage, bound, admits, withdraw))
    return table.admits(SimpleNamespace(bounds=bounds), Now(0, 0)), calls


def test_checks_run_by_their_stage_and_then_as_they_were_added():
    rows = ("c", Stage.LIMITS, "", True), ("b", Stage.START, "", True), ("a", Stage.START, "", True)
    assert calls_for(Bounds(), *rows) == (True, ["b", "a", "c"])


def test_only_the_checks_after_the_one_that_holds_a_task_withdraw():
    rows = (
        ("a", Stage.START, "", True),
        ("b", Stage.PAUSE, "", False),
        ("c", Stage.LIMITS, "", True),
    )
    assert calls_for(Bounds(), *rows) == (False, ["a", "b", "c withdraws at PAUSE"])


def test_a_task_without_the_bound_pays_for_no_call():
    rows = ("a", Stage.START, "after", False), ("b", Stage.LIMITS, "skill.cache_ms", False)
    assert calls_for(Bounds(), *rows) == (True, [])
    assert calls_for(Bounds(SkillTerms(cache_ms=1)), *rows) == (False, ["b"])


def test_a_check_for_a_slot_does_not_run_at_the_gate():
    assert calls_for(Bounds(), ("a", Stage.SLOT, "", False)) == (True, [])
