"""A commit that only queues an awaited call waits briefly for another one."""

import pytest

from protocols.effects import Emit
from protocols.machine import MILLISECOND_NS
from protocols.signals import RowsChanged
from protocols.tasks.bounds import Terms
from protocols.tasks.messages import FollowTasks, ResultsAck, SubmitAnswer
from protocols.tasks.parameters import NEVER
from protocols.tasks.state.commit_outbox import (
    LINGER_NS,
    LINGERING_LIMIT,
    POSTPONED_NS,
    CommitOutbox,
)
from tests.support.tasks.founded_mesh import founded
from tests.support.tasks.mesh import id_of, raw, spec

PEER, CHANGES = b"p" * 32, ((b"key", b"value"),)
FIRST = Emit(RowsChanged(0, 1, CHANGES))


@pytest.fixture
def outbox():
    outbox = CommitOutbox(1, {})
    outbox.may_postpone = True
    outbox.commit(0, CHANGES)
    outbox.send(PEER, SubmitAnswer(1, 3))
    assert outbox.finish_input(0) == ()
    return outbox


def test_a_postponed_commit_leaves_when_its_time_is_up_and_is_acknowledged_once_committed(outbox):
    assert outbox.due == POSTPONED_NS
    assert outbox.finish_input(POSTPONED_NS - 1) == ()
    assert outbox.finish_input(POSTPONED_NS) == (FIRST,)
    outbox.committed(0, 1, 3, POSTPONED_NS)
    assert [each.message for each in outbox.finish_input(POSTPONED_NS)] == [SubmitAnswer(1, 3)]


def test_a_postponed_commit_leaves_before_the_next_commit(outbox):
    outbox.commit(0, ())
    assert outbox.finish_input(1) == (FIRST, Emit(RowsChanged(0, 2, ())))


def test_a_postponed_commit_leaves_at_once_if_another_message_would_wait_for_it(outbox):
    outbox.send(PEER, ResultsAck((1,)))
    assert outbox.finish_input(1) == (FIRST,)


def test_a_postponed_commit_and_its_acknowledgement_are_dropped_when_the_leadership_ends(outbox):
    outbox.lose(0)
    assert outbox.due == NEVER
    assert outbox.finish_input(POSTPONED_NS) == ()


def acknowledge_short_call(outbox, number, copies=3):
    """Return the messages that leave when a short call has been committed."""
    outbox.may_linger = True
    outbox.commit(0, CHANGES)
    outbox.send(PEER, SubmitAnswer(number, 3))
    assert outbox.finish_input(0) == (Emit(RowsChanged(0, number, CHANGES)),)
    outbox.committed(0, number, copies, 0)
    return sent(outbox, 0)


def sent(outbox, now):
    return [each.message for each in outbox.finish_input(now)]


def test_the_acknowledgement_of_a_short_call_leaves_before_the_next_message_for_its_peer():
    outbox = CommitOutbox(1, {})
    assert acknowledge_short_call(outbox, 1) == []
    outbox.send(b"o" * 32, ResultsAck((1,)))
    assert sent(outbox, 1) == [ResultsAck((1,))]
    outbox.send(PEER, ResultsAck((2,)))
    assert sent(outbox, 2) == [SubmitAnswer(1, 3), ResultsAck((2,))]
    assert outbox.due == NEVER


def test_a_lingering_acknowledgement_leaves_in_time_with_its_copies_even_after_the_leadership():
    outbox = CommitOutbox(1, {})
    acknowledge_short_call(outbox, 1, copies=1)
    outbox.lose(0)
    assert outbox.due == LINGER_NS
    assert sent(outbox, LINGER_NS - 1) == []
    assert sent(outbox, LINGER_NS) == [SubmitAnswer(1, 1)]


def test_only_so_many_acknowledgements_linger():
    outbox = CommitOutbox(1, {})
    counts = [len(acknowledge_short_call(outbox, n + 1)) for n in range(LINGERING_LIMIT)]
    assert counts == [0] * (LINGERING_LIMIT - 1) + [LINGERING_LIMIT]


@pytest.mark.parametrize("after_ms", [0, 3, 9, 12])
@pytest.mark.parametrize("fault", ["crash", "handover"])
def test_a_caller_gets_its_result_if_the_leader_goes_while_its_call_is_postponed(fault, after_ms):
    made = founded()
    made.offer("b", spec(key="k", value=5, terms=Terms(delay_ms=100)), is_awaited=True)
    made.run(after_ms * MILLISECOND_NS)
    if fault == "crash":
        made.crash("a")
    else:
        made.transfer(0, "c")
    made.run_until(lambda: id_of("k") in made["b"].settled)
    assert (made["b"].settled[id_of("k")].value, made.starts(id_of("k"))) == (raw(5), 1)


def test_a_repeated_call_of_an_ended_task_gets_its_result_without_asking_again():
    made = founded()
    made.delay_ns = 0  # Messages stay in order, as on a real link.
    for name in "bc":
        made.offer(name, spec(key="k", value=5), is_awaited=True)
        made.run(500 * MILLISECOND_NS)
        assert made[name].settled[id_of("k")].value == raw(5)


@pytest.mark.parametrize("is_followed", [False, True])
def test_a_followed_call_gets_its_result_without_asking_for_it(is_followed):
    made = founded()
    (task,) = made.submit("b", spec(key=made.drawn_key("b"), value=5), is_followed=is_followed)
    made.run_until(lambda: task in made["b"].settled)
    has_asked = any(isinstance(message, FollowTasks) for _, _, message in made.sent)
    assert (made["b"].settled[task].value, has_asked) == (raw(5), not is_followed)
    assert made.is_recorded(task)
