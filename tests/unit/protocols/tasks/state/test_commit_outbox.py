"""When the effects that a leader holds back leave, and which of them are lost with a partition."""

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from protocols.effects import Emit
from protocols.quotes import QuotesWanted
from protocols.tasks.events import CacheHit, TaskLimited, TasksResumed, TasksTimed, Timing
from protocols.tasks.ids import LOCAL
from protocols.tasks.state.commit_outbox import CommitOutbox


class Said(msgspec.Struct):
    """An event of a type that the outbox does not know."""

    what: object


@pytest.mark.parametrize(
    "report",
    [
        Said,
        lambda task: CacheHit(task, "work"),
        lambda task: TaskLimited(task, 5),
        lambda task: TasksResumed((task,)),
        lambda task: TasksTimed((Timing(task, "work@1", 1, 2, 0),)),
    ],
)
def test_a_report_about_another_partition_leaves_once_it_is_committed(report):
    outbox = CommitOutbox(1, {})
    for partition, task in enumerate(("gone", "kept")):
        outbox.commit(partition, ())
        outbox.emit(report(task))
        outbox.rests_on(0, partition)
        outbox.finish_input(0)
    outbox.lose(0)
    assert outbox.finish_input(0) == ()
    outbox.committed(1, 1, 3, 0)
    assert outbox.finish_input(0) == (Emit(report("kept")),)


def test_a_lot_for_a_task_is_not_lost_with_a_partition_because_nobody_would_repeat_it():
    outbox, wanted = CommitOutbox(1, {}), QuotesWanted(1, 2000, ())
    outbox.commit(0, ())
    outbox.emit(wanted)
    left = outbox.finish_input(0)
    outbox.lose(0)
    assert Emit(wanted) in left + outbox.finish_input(0)


def test_an_effect_keeps_the_partitions_that_were_named_first():
    outbox = CommitOutbox(1, {})
    outbox.commit(0, ())
    outbox.finish_input(0)
    outbox.emit(Said("replicated"))
    outbox.rests_on(0, 0)
    outbox.emit(Said("local"))
    outbox.rests_on(0, LOCAL)
    assert outbox.finish_input(0) == (Emit(Said("local")),)


PARTITIONS = st.integers(0, 2)
STEPS = st.tuples(
    st.sampled_from(["nothing", "committed", "committed", "lost"]),
    PARTITIONS,
    st.lists(st.none() | st.lists(PARTITIONS | st.just(LOCAL), max_size=3), max_size=3),
    st.lists(PARTITIONS, max_size=3),
)


@given(st.lists(STEPS, max_size=30))
def test_effects_leave_in_order_exactly_when_all_commits_that_they_rest_on_have_succeeded(steps):
    outbox = CommitOutbox(1, {})
    pending, succeeded, waiting, tickets = [], set(), {}, {}
    for at, (news, partition, bases, commits) in enumerate(steps):
        own = [each for each in pending if each[0] == partition]
        if news == "committed" and own:
            outbox.committed(*own[0], 3, 0)
            pending.remove(own[0])
            succeeded.add(own[0])
        elif news == "lost":
            outbox.lose(partition)
            pending = [each for each in pending if each not in own]
        for index, basis in enumerate(bases):
            mark = outbox.mark()
            outbox.emit(Said((at, index)))
            if basis is not None:
                outbox.rests_on(mark, *basis)
        for each in commits:
            outbox.commit(each, ())
            pending.append((each, outbox.last(each)))
            tickets[outbox.ticket(each)] = pending[-1]
        for index, basis in enumerate(bases):
            waiting[at, index] = {each for each in pending if basis is None or each[0] in basis}
        left = [each.event.what for each in outbox.finish_input(0) if type(each.event) is Said]
        assert left == [what for what, needed in waiting.items() if needed <= succeeded]
        waiting = {what: needed for what, needed in waiting.items() if what not in left}
        assert all(outbox.is_held(each) == (last in pending) for each, last in tickets.items())
        outbox.check()
