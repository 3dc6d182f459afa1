"""Expiring values and discarded rows leave a partition in time, in portions, and at any leader."""

import pytest

from protocols.machine import SECOND_NS
from protocols.tasks.commands import AskLeader
from protocols.tasks.events import LeaderAnswered
from protocols.tasks.expiry import discarded, sweeper, values
from protocols.tasks.handlers.leader_check import ConfirmLeader
from protocols.tasks.rows.prefixes import GARBAGE
from protocols.tasks.state.commit_outbox import CommitOutbox
from protocols.wire import encode
from tests.support.tasks.founded_mesh import founded


def leader_of(made):
    return made["a"].tasks._leader  # noqa: SLF001


def commit(made):
    made.answer("a", made.send("a", AskLeader, 0, encode(ConfirmLeader())), LeaderAnswered)


def put(made, seconds, *names):
    for name in names:
        leader_of(made).expiring.put(0, name, b"value", seconds * SECOND_NS, made.clock())
    commit(made)


def count(made, *prefixes):
    return sum(key.startswith(prefixes) for key in made.rows(0))


@pytest.mark.parametrize("has_failover", [False, True])
def test_each_value_is_deleted_at_the_time_of_its_first_write(monkeypatch, has_failover):
    monkeypatch.setattr(values, "BATCHES_PER_STEP", 2)
    made = founded()
    put(made, 60, "late")
    put(made, 20, *"abcdefg")
    put(made, 60, "a")
    if has_failover:
        made.crash("a")
        made.elect()
    made.run(5 * SECOND_NS)
    assert count(made, values.VALUES) == 8
    made.run(17 * SECOND_NS)
    assert count(made, values.VALUES) == 1
    made.run(40 * SECOND_NS)
    assert count(made, values.VALUES, values.EXPIRIES) == 0


def test_a_sweep_waits_while_too_much_is_waiting_for_the_replicas(monkeypatch):
    made = founded()
    put(made, 1, "a")
    with monkeypatch.context() as full:
        full.setattr(CommitOutbox, "is_full_for", lambda *_: True)
        made.run(5 * SECOND_NS)
        assert count(made, values.VALUES) == 1
    made.run(2 * sweeper.FULL_NS)
    assert count(made, values.VALUES) == 0


def test_only_the_rows_under_a_discarded_prefix_are_deleted(monkeypatch):
    monkeypatch.setattr(discarded, "ROWS_PER_STEP", 3)
    made = founded()
    led = leader_of(made).partitions.change(0)
    led.rows.changes |= {b"M/%d/%d" % (group, n): b"x" for group in (1, 2) for n in range(10)}
    commit(made)
    leader_of(made).discarded.discard(led, b"M/1/", made.clock())
    commit(made)
    made.run(SECOND_NS)
    assert (count(made, b"M/1/", GARBAGE), count(made, b"M/2/")) == (0, 10)
