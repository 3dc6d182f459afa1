"""While a partition's only voter is away, a repeated call runs elsewhere unless it is recorded."""

from unittest.mock import Mock

import pytest

from protocols.machine import SECOND_NS
from protocols.partitions.replica import stored_replica
from protocols.partitions.routes import peer_of
from protocols.tasks.commands import SendToTask
from protocols.tasks.messages import EraseWanted
from tests.support.protocols.members import down
from tests.support.tasks.founded_mesh import founded
from tests.support.tasks.mesh import echo, id_of, raw, spec
from tests.support.tasks.paged import is_paged_out, little_memory
from tests.support.tasks.run_requests import answered


def shrink(made):
    """Leave `a` as the only voter, and `b` as its learner."""
    made.evacuate("c")
    made.run_until(lambda: len(made["b"].partitions.route(0).replicas) == 2)
    assert [peer_of(each) for each in made["b"].partitions.route(0).voters] == [made["a"].id]


def repeat(made, name, given):
    made.offer(name, given, again=True, homes=(made["a"].id,), is_awaited=True)
    made.run(5 * SECOND_NS)


@pytest.mark.parametrize("name", "bc")
@pytest.mark.parametrize("is_paged", [False, True])
def test_a_call_that_was_recorded_before_its_partition_shrank_waits_for_the_voter(name, is_paged):
    fields = {"parameters": little_memory()} if is_paged else {}
    made = founded(echo(SECOND_NS), workers="bc", **fields)
    given = spec(key=made.drawn_key("a"))
    (task,) = made.submit("a", given, is_awaited=True)
    made.run(4 * SECOND_NS)
    shrink(made)
    assert is_paged_out(made, task) == is_paged
    made.crash("a")
    repeat(made, name, given)
    made.start("a")
    made.run_until(lambda: task in made[name].settled)
    assert (made[name].settled[task].state, made.starts(task)) == ("done", 1)


def test_a_call_that_was_never_recorded_goes_on_at_the_learner_of_a_partition_that_shrank():
    made = founded(workers="bc")
    given = spec(key=made.drawn_key("a"))
    shrink(made)
    made.crash("a")
    repeat(made, "b", given)
    assert made["b"].settled[id_of(given.key)].state == "done"


@pytest.mark.parametrize("is_stalled", [False, True])
def test_a_call_waits_if_the_learner_has_it_only_in_its_log_or_is_still_writing_it(is_stalled):
    made = founded(founders="ab", workers="ab")
    made.run(SECOND_NS)
    given = spec(key=made.drawn_key("a"))
    made.stall_disks("b" if is_stalled else "")
    before = made["b"].partitions.status()[0].last_index
    made.offer("a", given, again=True, is_awaited=True)
    made.run_until(lambda: made["b"].partitions.status()[0].last_index > before)
    made.crash("a")
    repeat(made, "b", given)
    assert made["b"].partitions.status()[0].applied_index <= before
    assert id_of(given.key) not in made["b"].settled
    made.release_disks()
    made.start("a")
    made.run_until(lambda: id_of(given.key) in made["b"].settled)


def test_a_call_that_was_erased_does_not_run_again_at_the_learner():
    made = founded(founders="ab", workers="ab")
    given = spec(key=made.drawn_key("a"))
    (task,) = made.submit("a", given, again=True, is_awaited=True)
    made.run(120 * SECOND_NS)
    wanted = EraseWanted(0, task, made.view(task).accepted_wall_ns)
    assert answered(made, wanted, "a").answer.refusal == ""
    made.run(2 * SECOND_NS)
    made.crash("a")
    repeat(made, "b", given)
    assert made.starts(task) == 1


def test_a_call_that_is_frozen_for_import_is_not_accepted_again():
    made = founded(echo(SECOND_NS), founders="ab", workers="b")
    given = spec(key=made.drawn_key("b"))
    (task,) = made.submit("b", given, is_awaited=True)
    made.running(task)
    made.crash("a", is_noticed=False)
    made.send("b", SendToTask, task, "id", "name", raw(1))
    made.run_until(lambda: made["b"].tasks.importing > 0)
    made["b"].command(down(made["a"].id))
    repeat(made, "b", given)
    assert task not in made["b"].settled
    made.start("a")
    made.run_until(lambda: task in made["b"].settled)
    assert made.starts(task) == 1


def test_waiting_calls_do_not_read_the_unapplied_log_again_and_again(monkeypatch):
    made = founded(founders="ab", workers="ab")
    made.run(SECOND_NS)
    given = spec(key=made.drawn_key("a"))
    before = made["b"].partitions.status()[0].last_index
    made.offer("a", given, again=True, is_awaited=True)
    made.run_until(lambda: made["b"].partitions.status()[0].last_index > before)
    made.crash("a")
    decoder = Mock(wraps=stored_replica.entry_decoder)
    monkeypatch.setattr(stored_replica, "entry_decoder", decoder)
    repeat(made, "b", given)
    assert decoder.decode.call_count == 1
