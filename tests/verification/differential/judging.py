"""Compares a run under faults with the run of the same program without any."""

import re
from collections import Counter, defaultdict
from itertools import combinations

from tests.verification.differential.programs import Compensate, Fail, Try, operations_of

BRANCH = re.compile(r"/b(\d+)")


def judge(run, reference, conditions):
    """Assert that a run did what the reference did, apart from what the guarantees allow."""
    assert not run.faults
    assert not reference.faults
    assert reference.ending[0] in ("done", "failed", "dead")
    assert len(reference.ending) <= 3, "an error that the program did not ask for"
    is_cancelled = run.is_cancelled and run.ending[0] == "cancelled"
    # The mesh cannot tell two kills under one task from a task that kills its peers, and says so.
    is_poisoned = conditions.kills >= 2 and run.ending[:2] == ("dead", "PoisonTask")
    is_stopped = is_cancelled or is_poisoned
    assert is_stopped or run.ending == reference.ending
    assert 2 * run.resumptions <= conditions.kills
    if run.refusal:
        assert any(map(_may_undo, operations_of(run.program))), run.refusal
    _replays_show_the_same(run)
    _effects_agree(run, reference, is_stopped)
    _repeats_are_allowed(run, conditions)
    _undo_steps_are_in_order(run)
    _undo_steps_are_in_order(reference)


def _may_undo(operation):
    """Whether an operation has an undo step, or handles an error and then raises one."""
    if not isinstance(operation, Try) or not operation.handler:
        return isinstance(operation, Compensate)
    failures = [each for each in operations_of(operation.handler) if isinstance(each, Fail)]
    return operation.raises_again or any(each.where == "handler" for each in failures)


def _replays_show_the_same(run):
    """Of any two attempts between the same redrives, one has seen the beginning of the other."""
    attempts = defaultdict(list)
    for trace in run.traces:
        attempts[trace.workflow, trace.redrives].append(trace.seen)
    for traces in attempts.values():
        longest = max(traces, key=len)
        for seen in traces:
            assert seen == longest[: len(seen)]


def _has_lost(address, choices):
    """Whether an address lies in a branch that was cancelled, or whose race never ended."""
    return any(
        choices.get(address[: found.start()], -1) not in (None, int(found[1]))
        for found in BRANCH.finditer(address)
    )


def _effects_agree(run, reference, is_stopped):
    def certain(outside):
        return {
            (effect.address, effect.argument)
            for effect in outside.effects
            if effect.kind != "undo" and not _has_lost(effect.address, run.choices)
        }

    if not (is_stopped and run.redrives):  # Its choices may be those from before the redrive.
        assert certain(run) <= certain(reference)
    if not is_stopped:
        assert {address for address, _ in certain(reference) - certain(run)} <= run.unknown
    for one, other in combinations(run.effects, 2):
        assert one.address != other.address or one.argument == other.argument


def _repeats_are_allowed(run, conditions):
    """Only work that a fault interrupted runs again, and an unrepeatable step never does."""
    counts = Counter(effect.address for effect in run.effects)
    is_undisturbed = not (conditions.kills or conditions.outages or run.redrives)
    assert not (run.unknown and is_undisturbed)
    if is_undisturbed and not run.is_cancelled:
        assert all(_has_lost(address, run.choices) for address in run.overtaken)
    for effect in run.effects:
        if effect.kind == "fresh":
            _is_made_by_each_attempt(run, effect.address, counts[effect.address], is_undisturbed)
            continue
        if effect.kind == "unrepeatable" or is_undisturbed:
            assert counts[effect.address] == 1, effect
        assert conditions.outages or not effect.is_late, effect


def _is_made_by_each_attempt(run, address, count, is_undisturbed):
    """Only the replay of the export, and those that find undo steps, take it from the record."""
    traces = [each for each in run.traces if address.rpartition("/")[0].startswith(each.workflow)]
    assert not is_undisturbed or count <= len(traces), address
    if not any(isinstance(each, Compensate) for each in operations_of(run.program)):
        assert count >= sum(address in dict(each.seen) for each in traces) - 1, address


def _undo_steps_are_in_order(run):
    """They run in reverse order, and only in a workflow that has not returned or gone on."""
    undone = list(dict.fromkeys(each.address for each in run.effects if each.kind == "undo"))
    registered = {}
    for trace in run.traces:
        registered[trace.workflow] = max(registered.get(trace.workflow, []), trace.undos, key=len)
    for workflow, undos in registered.items():
        ran = [address for address in undone if address in undos]
        parent, _, number = workflow.rpartition("/")
        if parent in run.shown or (f"/{int(number) + 1}" in registered and not parent):
            assert not ran
        elif not parent:
            assert ran == ([] if run.ending[0] == "done" else undos[::-1])
        else:  # A child that lost a race may have returned all the same.
            assert ran in ([], undos[::-1])
