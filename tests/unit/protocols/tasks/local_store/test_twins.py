"""A peer has the same id twice: in a local store and in a partition, or in two partitions."""

import msgspec
import pytest

from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.partitions.commands import Commit
from protocols.partitions.messages import RaftMessages
from protocols.partitions.parameters import PartitionParameters
from protocols.partitions.storage.store import Change
from protocols.signals import SpaceReported, SpaceUse
from protocols.tasks import commands, events
from protocols.tasks.bounds import Terms
from protocols.tasks.ids import keyed_id, partition_of
from protocols.tasks.messages import NOT_HERE, SubmitAnswer, SubmitBatch
from tests.support.tasks.attempt import Attempt
from tests.support.tasks.founded_mesh import founded, keeping
from tests.support.tasks.handlers import timed
from tests.support.tasks.mesh import HOUR_NS, PARTITION_CODEC, hanging, raw, spec
from tests.support.tasks.paged import is_paged_out, little_memory


def send(made, name, task, value):
    request = made.send(name, commands.SendToTask, task, f"id-{value}", "news", raw(value))
    assert made.answer(name, request, events.GivenAnswered).refusal == ""


def call_with_a_message_at_a_peer_that_is_cut_off():
    made = founded(hanging, workers="cw")
    made.auction_is_open = False
    made.isolate("c")
    made.run(SECOND_NS)
    given = spec(key=made.drawn_key("c"))
    (task,) = made.submit("c", given, is_awaited=True)
    send(made, "c", task, 7)
    return made, given, task


def received(made, task):
    made.auction_is_open = True
    attempt = Attempt(made, task)
    return attempt.value(attempt.begin(timed("1", "receive", 1000, "news")))


@pytest.mark.parametrize("is_recorded", [False, True])
def test_a_message_for_a_call_whose_import_is_left_out_reaches_its_twin(is_recorded):
    made, given, task = call_with_a_message_at_a_peer_that_is_cut_off()
    made.submit("a", given, again=True, homes=(made["c"].id,), is_awaited=not is_recorded)
    made.heal()
    made.run_until(lambda: made["c"].tasks.view(task) is None and not made["c"].tasks.importing)
    made.crash("a")
    made.elect()
    assert received(made, task) == 7


def test_a_message_for_a_local_call_reaches_its_twin_when_its_peer_becomes_the_leader():
    made, given, task = call_with_a_message_at_a_peer_that_is_cut_off()
    made.submit("a", given, again=True, homes=(made["c"].id,))
    made.crash("c")
    made.isolated.clear()
    made.drop = lambda sender, to, message: to.name == "c" and type(message) is not RaftMessages
    made.start("c")
    made.run(SECOND_NS)
    assert made["c"].tasks.undecided == 1
    made.transfer(0, "c")
    made.run_until(lambda: made.leader() is made["c"])
    made.drop = lambda sender, to, message: False
    assert received(made, task) == 7


def stale_leader_with_a_forgotten_key(is_resident):
    """`a` still believes that it leads partition 0, and has a key that partition 1 has now."""
    settings = PartitionParameters(
        balance_ns=HOUR_NS, starting_ns=1, replace_ns=HOUR_NS, election_ns=10 * SECOND_NS
    )
    parameters = keeping(200 * MILLISECOND_NS, runs_age_ns=HOUR_NS)
    made = founded(hanging, partitions=2, settings=settings, parameters=parameters)
    # Only `b` hears that space is short, and therefore deletes ended tasks.
    made["b"].command(SpaceReported(made["b"].id, "b", SpaceUse("short", 80, 100, True)))
    made.lead("c", 1)
    key = made.key_in(0)
    (task,) = made.submit("w", spec(key=key))
    Attempt(made, task).end(value="old")
    made.transfer(0, "b")
    deliver = made._deliver_to_partitions  # noqa: SLF001

    def without_partition_0(sender, to, data):
        message = PARTITION_CODEC.decode(data, 2**24)
        if to.name == "a" and type(message) is RaftMessages:
            message = RaftMessages(tuple(each for each in message.envelopes if each.partition))
        if to.name != "a" or type(message) is RaftMessages:
            deliver(sender, to, msgspec.msgpack.encode(message))

    made._deliver_to_partitions = without_partition_0  # noqa: SLF001
    made.run_until(lambda: made.leader(0) is made["b"] and not made.is_recorded(task))
    flow = Attempt(made, *made.submit("w", spec("flow", key=made.key_in(1))))
    assert made.answer("w", flow.call("1", key=key)).tasks == (task,)
    if is_resident:
        made.send("a", commands.LookUpTask, task)
    assert (made["a"].view(task).partition, made["c"].view(task).partition) == (0, 1)
    return made, task


@pytest.mark.parametrize("is_resident", [True, False])
def test_a_stale_leader_does_not_delete_a_task_of_a_partition_that_it_takes_over(is_resident):
    made, task = stale_leader_with_a_forgotten_key(is_resident)
    made.transfer(1, "a")
    made.run_until(lambda: made["a"].leads == {0, 1})
    made.run(100 * MILLISECOND_NS)
    del made._deliver_to_partitions  # noqa: SLF001
    made.run(2 * SECOND_NS)
    view = made.view(task)
    assert (view.partition, view.leader, view.state) == (1, made["a"].id, "running")


def test_of_a_task_that_two_partitions_really_have_one_is_kept():
    made = founded(hanging, partitions=2)
    made.lead("b", 1)
    (task,) = made.submit("w", spec(key=made.key_in(0)))
    made.run(SECOND_NS)
    rows = tuple(Change(key, value) for key, value in made.rows(0).items())
    made["b"].partitions.submit(Commit(1, 1, rows), made.clock())
    made.run(SECOND_NS)
    made.lead("a", 1)
    made.run(SECOND_NS)
    assert (made.view(task).partition, made.rows(1)) == (0, {})
    assert made.submit("w", spec(key=made.key_in(1)))


def test_of_a_paged_out_task_that_two_partitions_really_have_one_runs():
    made = founded(partitions=2, parameters=little_memory(resident_bytes=1))
    made.lead("b", 1)
    (task,) = made.submit("w", spec(value="large", key=made.key_in(0), terms=Terms(delay_ms=5000)))
    assert is_paged_out(made, task)
    rows = tuple(Change(key, value) for key, value in made.rows(0).items())
    made["b"].partitions.submit(Commit(1, 1, rows), made.clock())
    made.run(SECOND_NS)
    made.lead("a", 1)
    made.run(6 * SECOND_NS)
    assert (made.result(task)[0], made.starts(task)) == ("done", 1)
    assert sorted(len(made.rows(partition)) > 1 for partition in (0, 1)) == [False, True]


def test_a_call_that_was_recorded_elsewhere_has_that_result_at_its_first_peer_too():
    made = founded(hanging, workers="cw")
    made.isolate("c")
    made.run(SECOND_NS)
    given = spec(key=made.drawn_key("c"))
    (task,) = made.submit("c", given, is_awaited=True)
    Attempt(made, task).end(value="first")
    made.submit("a", given, again=True, homes=(made["c"].id,), is_awaited=True)
    made.run(SECOND_NS)
    Attempt(made, task).end(value="second")
    made.heal()
    made.run(20 * SECOND_NS)
    assert [made.look_up(name, task).view.value for name in "bc"] == [raw("second")] * 2
    del made["c"].settled[task]
    made.send("c", commands.AttachTasks, (task,))
    made.run(SECOND_NS)
    assert made["c"].settled[task].value == raw("second")


def test_a_call_that_ended_at_a_peer_that_was_cut_off_is_still_found_there():
    made = founded(hanging, workers="cw")
    made.isolate("c")
    made.run(SECOND_NS)
    (task,) = made.submit("c", spec(key=made.drawn_key("c")), is_awaited=True)
    Attempt(made, task).end(value="only")
    assert made.look_up("c", task).view.value == raw("only")
    made.heal()
    made.run(20 * SECOND_NS)
    assert made.look_up("c", task).view.value == raw("only")
    del made["c"].settled[task]
    made.send("c", commands.AttachTasks, (task,))
    made.run(SECOND_NS)
    assert made["c"].settled[task].value == raw("only")


def test_a_deposed_leader_does_not_run_a_repeated_call_that_is_recorded():
    made = founded(hanging, workers="aw")
    made.isolate("a", is_noticed=False)
    made.pause("a")
    made.elect()
    given = spec(key=made.drawn_key("b"))
    (task,) = made.submit("b", given, is_awaited=True)
    made.run(SECOND_NS)
    Attempt(made, task).end(value="first")
    assert made.is_recorded(task)
    request = made.offer("a", given, again=True, homes=(made["b"].id,), is_awaited=True)
    made.resume("a")
    made.run(SECOND_NS)
    assert (made.answers("a", request), made.starts(task)) == ([], 1)


def test_the_leader_of_another_partition_does_not_confirm_copies_of_a_local_call():
    """A peer that has just started takes every id for one of partition 0."""
    made = founded(hanging, partitions=2)
    made.auction_is_open = False
    made.lead("a", 1)
    keys = iter(lambda: made.drawn_key("a"), None)
    given = next(spec(key=key) for key in keys if partition_of(keyed_id("default", key), 2) == 1)
    (task,) = made.submit("a", given, is_awaited=True)
    made.lead("b", 1)
    assert made["a"].view(task).copies == 1
    made.sent.clear()
    made["a"].receive(made["w"], SubmitBatch(1, 0, raw([given]), False, False))
    made.run(100 * MILLISECOND_NS)
    answers = [message for _, _, message in made.sent if isinstance(message, SubmitAnswer)]
    assert answers == [SubmitAnswer(1, moved=((0, NOT_HERE),))]
