"""Key claims, retention and redrives while a partition's leadership changes hands."""

import msgspec
import pytest

from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.partitions.messages import RaftMessages
from protocols.tasks import commands, events
from protocols.tasks.messages import RedriveTold, StepsWanted
from tests.support.tasks.attempt import Attempt
from tests.support.tasks.founded_mesh import founded, keeping
from tests.support.tasks.mesh import PARTITION_KINDS, echo, failing, hanging, id_of, spec


def cut_off_from_partition(made, monkeypatch, name, partition):
    """Lose a peer's Raft messages of one partition, and all news of other leaders."""
    send = made._send  # noqa: SLF001

    def filtered(sender, to, message):
        if name in (sender.name, to.name) and type(message) in PARTITION_KINDS:
            if not isinstance(message, RaftMessages):
                return
            (envelopes,) = msgspec.structs.astuple(message)
            message = RaftMessages(tuple(e for e in envelopes if e.partition != partition))
        send(sender, to, message)

    monkeypatch.setattr(made, "_send", filtered)


def test_a_granted_claim_does_not_join_the_task_of_a_leadership_that_has_ended(monkeypatch):
    made = founded(hanging, partitions=3)
    made.lead("c", 2)
    key = made.key_in(2)
    stale, flow = (
        Attempt(made, *made.submit("w", spec("flow", key=made.key_in(each)))) for each in (0, 1)
    )
    cut_off_from_partition(made, monkeypatch, "a", 0)
    stale.call("1", key=key)
    for name in "bc":
        replica = made[name].partitions._replicas.touch(0)  # noqa: SLF001
        replica.raft.forget_leader()
        replica.hurry_election(made.now)
        made[name].command(made._member(made["w"]))  # noqa: SLF001
    made.drop = lambda sender, to, message: to.name != "a" and isinstance(message, StepsWanted)
    made.run_until(lambda: made.leader(0) is not made["a"])
    made.run(20 * MILLISECOND_NS)
    # This refused submission has the key's partition delete the forwarding row.
    made.offer("c", spec("no-such", key=key))
    made.run_until(lambda: not any(id_of(key).encode() in row for row in made.rows(2)))
    assert made["a"].tasks.view(id_of(key)).partition == 0
    called = flow.call("1", key=key)
    assert 0 in made["a"].leads
    made.run_until(lambda: 0 not in made["a"].leads)
    Attempt(made, id_of(key)).end(value=9)
    assert flow.result(called) == 9
    assert made.starts(id_of(key)) == 1


def test_a_handover_does_not_change_how_long_an_ended_task_is_kept():
    made = founded(parameters=keeping(10 * SECOND_NS, resident_ns=SECOND_NS, least_age_ns=1))
    (task,) = made.submit("a", spec(key="k"))
    made.run(5 * SECOND_NS)
    made.lead("b")
    made.run(3 * SECOND_NS)
    assert made.look_up("w", task).view is not None
    made.run(3 * SECOND_NS)
    assert made.look_up("w", task).view is None


def with_dead_letters():
    made = founded(failing(), partitions=2)
    tasks = made.submit("a", *[spec(key=made.key_in(each), retries=1) for each in (0, 1)])
    made.run(5 * SECOND_NS)
    made.run_with(echo())
    return made, tuple(tasks)


@pytest.mark.parametrize("delay_ms", range(3, 8))
def test_a_redrive_is_asked_again_if_it_fell_between_two_leaders(delay_ms):
    made, tasks = with_dead_letters()
    made.transfer(1, "b")
    made.run(delay_ms * MILLISECOND_NS)
    told = made.answer("w", made.send("w", commands.RedriveTasks, tasks), events.TasksRedriven)
    assert (sorted(told.tasks), told.refused, told.unavailable) == (sorted(tasks), (), ())


def test_a_redrive_is_not_asked_again_if_a_lost_leader_may_have_carried_it_out():
    made, tasks = with_dead_letters()
    made.drop = lambda sender, to, message: sender.name == "a" and isinstance(message, RedriveTold)
    request = made.send("w", commands.RedriveTasks, tasks)
    made.run(100 * MILLISECOND_NS)
    made.crash("a")
    told = made.answer("w", request, events.TasksRedriven)
    assert ["may or may not" in reason for _, reason in told.refused] == [True, True]
