"""Nobody waits for a keeper that was drained, unless it has come back and accepted more work."""

import pytest

from protocols.machine import SECOND_NS
from protocols.signals import DrainsKnown, MemberForgotten
from protocols.tasks import commands, events
from protocols.tasks.ids import LAST_BOOT, boot_in, local_hint_of
from tests.support.tasks.attempt import give_answer
from tests.support.tasks.founded_mesh import HOSTED, founded
from tests.support.tasks.mesh import hanging, id_of, peer_id, spec


def drain(made, boot=1, is_forgotten=True):
    """Stop `w`, and tell the others that it had handed everything over."""
    made.crash("w")
    for name in "abc":
        made[name].command(DrainsKnown(((made["w"].id, boot),)))
        if is_forgotten:
            made[name].command(MemberForgotten(made["w"].id, may_return=False))


def come_back_cut_off(made):
    made.isolated.add("w")
    made.start("w", *HOSTED)
    made.run(3 * SECOND_NS)


def is_unknown(told):
    return told.view is None and not told.unavailable


@pytest.mark.parametrize("is_forgotten", [False, True])
def test_every_request_for_a_forgotten_task_of_a_drained_keeper_ends(is_forgotten):
    made = founded()
    task = id_of(made.drawn_key("w", is_local=True))
    drain(made, is_forgotten=is_forgotten)
    assert is_unknown(made.look_up("b", task))
    request = made.send("b", commands.SendToTask, task, "id", "news", spec().input)
    assert made.answer("b", request, events.GivenAnswered).refusal == "UnknownTask"
    request = made.send("b", commands.AttachTasks, (task,))
    assert made.answer("b", request, events.TasksAttached).unknown == (task,)
    request = made.send("b", commands.RedriveTasks, (task,))
    assert made.answer("b", request, events.TasksRedriven).refused == ((task, "not known here"),)
    request = give_answer(made, "b", task, "yes")
    assert made.answer("b", request, events.GivenAnswered).refusal == "UnknownQuestion"


def test_whoever_waits_for_the_keeper_stops_when_it_is_known_to_have_been_drained():
    made = founded()
    task = id_of(made.drawn_key("w", is_local=True))
    made.crash("w")
    request = made.send("b", commands.AttachTasks, (task,))
    assert not made.answer("b", request, events.TasksAttached).unknown
    made["b"].command(DrainsKnown(((made["w"].id, 1),)))
    made.run_until(lambda: task in made["b"].settled)
    assert made["b"].settled[task].error_kind == "LostTrack"


def test_work_that_a_drained_peer_accepts_after_its_return_is_not_unknown():
    made = founded()
    drain(made)
    come_back_cut_off(made)
    (task,) = made.submit("w", spec())
    assert made.look_up("b", task).has_unknown_keeper
    made.heal()
    made.run(SECOND_NS)
    assert made.look_up("b", task).view.state == "done"


def test_a_key_from_before_the_drain_is_not_accepted_into_the_local_store():
    made = founded()
    key = made.drawn_key("w", is_local=True)
    drain(made)
    come_back_cut_off(made)
    made["w"].command(DrainsKnown(((made["w"].id, 1),)))
    assert made.answer("w", made.offer("w", spec(key=key), is_local=True)).kind == "Unavailable"


def test_a_peer_on_an_older_disk_makes_new_ids_once_it_has_heard_of_its_drain():
    made = founded()
    drain(made, boot=5)
    come_back_cut_off(made)
    made["w"].command(DrainsKnown(((made["w"].id, 5),)))
    (task,) = made.submit("w", spec())
    assert made.look_up("b", task).unavailable


@pytest.mark.parametrize("kind", [commands.LookUpTask, commands.AttachTasks])
def test_a_denial_from_before_the_drain_does_not_make_a_task_unknown(kind):
    made = founded(hanging)
    made.isolate("w")
    made.run(3 * SECOND_NS)
    (task,) = made.submit("w", spec())
    made["b"].command(MemberForgotten(made["w"].id, may_return=False))
    made.sent.clear()
    request = made.send("b", kind, task if kind is commands.LookUpTask else (task,))
    made["b"].command(DrainsKnown(((made["w"].id, 1),)))
    made.run_until(lambda: made.answers("b", request, (events.TaskLookedUp, events.TasksAttached)))
    asked = [m for _, to, m in made.sent if to == "a" and task in str(m)]
    assert len(asked) >= 2, "the task may have been imported after the first answer"


def test_a_hint_tells_the_boots_of_a_peer_apart_up_to_a_limit():
    peer = peer_id("w")
    boots = [0, 1, 33, LAST_BOOT - 1, LAST_BOOT, LAST_BOOT + 1]
    assert [boot_in(local_hint_of(peer, each), peer) for each in boots] == [*boots[:-1], LAST_BOOT]
    assert boot_in(local_hint_of(peer_id("x"), 1), peer) is None


def test_an_id_whose_boot_is_beyond_that_limit_is_never_taken_for_a_drained_peers():
    made = founded()
    task = "a" * 15 + local_hint_of(made["w"].id, LAST_BOOT + 2)
    drain(made, boot=LAST_BOOT + 1)
    assert made.look_up("b", task).unavailable
