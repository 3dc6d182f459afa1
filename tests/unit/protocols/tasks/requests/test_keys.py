"""One key is one task, at whichever peer it is submitted and whatever fails meanwhile."""

import pytest

from protocols.errors import Refused
from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.tasks import commands, events
from protocols.tasks.messages import SubmitBatch
from simulations.world.store import StoreImage
from tests.support.protocols.members import down
from tests.support.tasks.attempt import Attempt
from tests.support.tasks.founded_mesh import founded, keeping
from tests.support.tasks.mesh import echo, hanging, id_of, raw, spec

TASK = id_of("k")


def refusal(made, name, *specs, **fields):
    """Return the kind of a refusal, which may be raised at once or reported later."""
    try:
        request = made.offer(name, *specs, **fields)
    except Refused as refused:
        return refused.kind
    return made.answer(name, request).kind


@pytest.mark.parametrize("is_awaited", [False, True])
def test_one_key_at_three_peers_at_once_runs_once(is_awaited):
    made = founded(echo(300 * MILLISECOND_NS), partitions=4)
    given = spec(key="k", value=5)
    requests = {name: made.offer(name, given, is_awaited=is_awaited) for name in "abw"}
    made.run(SECOND_NS)
    for name, request in requests.items():
        answer = made.answer(name, request)
        assert (answer.tasks, answer.copies > 1) == ((TASK,), True)
        assert made[name].settled[TASK].value == raw(5)
    assert made.starts(TASK) == 1


def test_a_key_that_has_ended_is_answered_with_its_result_after_a_failover():
    made = founded()
    made.submit("b", spec(key="k", value=5))
    assert made.result(TASK) == ("done", 5)
    made.crash("a")
    assert made.submit("c", spec(key="k", value=5)) == [TASK]
    made.run(SECOND_NS)
    assert made["c"].settled[TASK].value == raw(5)
    assert made.starts(TASK) == 1


def test_a_key_survives_a_power_cut_of_all_peers():
    made = founded()
    made.submit("b", spec(key="k", value=5))
    assert made.result(TASK) == ("done", 5)
    for name in made.peers:
        made.crash(name, is_noticed=False)
    for name in made.peers:
        made[name].records.clear()
        made.start(name)
    assert made.submit("c", spec(key="k", value=5)) == [TASK]
    made.run(SECOND_NS)
    assert made["c"].settled[TASK].value == raw(5)
    assert made.starts(TASK) == 1


@pytest.mark.parametrize("name", "ab")
def test_a_key_with_another_input_is_a_conflict_at_any_peer(name):
    made = founded(hanging)
    made.submit("c", spec(key="k", value=5))
    assert refusal(made, name, spec(key="k", value=6)) == "KeyConflict"


def test_a_batch_over_several_leaders_is_answered_once_with_all_ids_in_order():
    made = founded(partitions=3)
    made.lead("b", 1)
    made.lead("c", 2)
    keys = [made.key_in(number % 3) for number in range(9)]
    request = made.offer("b", *[spec(key=key, value=key) for key in keys], spec(value="no key"))
    made.run(SECOND_NS)
    *keyed, other = made.answer("b", request).tasks
    assert keyed == [id_of(key) for key in keys]
    assert [made["b"].settled[task].value for task in keyed] == [raw(key) for key in keys]
    assert made["b"].settled[other].value == raw("no key")
    views = [made.view(task) for task in keyed[:3]]
    assert [(view.partition, view.leader) for view in views] == [
        (number, made[name].id) for number, name in enumerate("abc")
    ]


def test_a_refusal_of_a_batch_over_several_leaders_means_that_nothing_happened():
    made = founded(partitions=2)
    made.lead("b", 1)
    good = spec(key=made.key_in(0))
    assert refusal(made, "c", good, spec("no-such", key=made.key_in(1))) == "UnknownSkill"
    made.run(SECOND_NS)
    assert made.starts(id_of(good.key)) == 0


def test_a_key_waits_for_the_election_of_a_leader():
    made = founded()
    made.crash("a", is_noticed=False)
    assert made.submit("b", spec(key="k", value=5)) == [TASK]
    assert made.result(TASK) == ("done", 5)


@pytest.mark.parametrize("is_awaited", [False, True])
def test_a_key_is_refused_as_unavailable_while_its_partition_has_no_majority(is_awaited):
    made = founded()
    made.crash("a")
    made.crash("b")
    made.run(SECOND_NS)
    refused = made.answer("c", made.offer("c", spec(key="k"), is_awaited=is_awaited))
    assert (refused.kind, refused.retry_after_ns > 0) == ("Unavailable", True)
    made.start("a")
    made.elect()
    made.run(10 * SECOND_NS)
    assert made.starts(TASK) == 0, "a refusal means that nothing happened"


def test_a_key_that_reached_a_leader_without_a_majority_is_unconfirmed_and_safe_to_repeat():
    made = founded()
    made.stall_disks()
    request = made.offer("w", spec(key="k", value=5))
    made.run(20 * MILLISECOND_NS)
    made.crash("b")
    made.crash("c")
    made.release_disks()
    assert made.answer("w", request).kind == "Unconfirmed"
    made.start("b")
    assert made.submit("w", spec(key="k", value=5)) == [TASK]
    assert made.result(TASK) == ("done", 5)
    assert made.starts(TASK) == 1


def test_a_leader_that_is_cut_off_does_not_run_a_key_that_the_majority_runs():
    made = founded(workers="aw")
    made.isolate("a")
    request = made.offer("a", spec(key="k", value=5))
    made.submit("b", spec(key="k", value=5))
    assert made.result(TASK) == ("done", 5)
    assert isinstance(made.answer("a", request), events.SubmissionRefused)
    made.heal()
    made.run(10 * SECOND_NS)
    assert made.starts(TASK) == 1


@pytest.mark.parametrize("seed", range(4))
def test_lost_and_repeated_messages_do_not_make_a_second_task(seed):
    made = founded(seed=seed)
    made.loss, made.duplication = 0.1, 0.3
    keyed = [made.offer(name, spec(key="k", value=5)) for name in "bcw"]
    unkeyed = made.offer("w", spec(value=6))
    made.run(3 * SECOND_NS)
    made.loss = 0.0
    made.run(15 * SECOND_NS)
    for name, request in zip("bcw", keyed, strict=True):
        assert made.answer(name, request).tasks == (TASK,)
    (other,) = made.answer("w", unkeyed).tasks
    assert sorted(view.task for view in made.listed("a").views) == sorted([TASK, other])
    assert (made.starts(TASK), made.starts(other)) == (1, 1)


def test_a_client_that_lost_its_peer_finds_its_tasks_at_another():
    made = founded(echo(SECOND_NS), partitions=2)
    sent = [spec(key=made.drawn_key("a"), value=number) for number in range(3)]
    tasks = made.submit("a", *sent[:2])
    made.crash("a")
    again = made.submit("b", *sent, again=True, homes=(made["a"].id,))
    assert again[:2] == tasks
    made.run(10 * SECOND_NS)
    assert [made["b"].settled[task].value for task in again] == [raw(0), raw(1), raw(2)]
    assert [made.starts(task) for task in again] == [1, 1, 1]


def test_tasks_can_be_awaited_by_id_at_any_peer():
    made = founded(echo(100 * MILLISECOND_NS))
    tasks = made.submit("a", spec(), spec())
    request = made.send("b", commands.AttachTasks, (*tasks, "unheard-of"))
    assert made.answer("b", request, events.TasksAttached).unknown == ("unheard-of",)
    made.run(SECOND_NS)
    assert [made["b"].settled[task].state for task in tasks] == ["done", "done"]


def test_a_peer_with_a_wiped_disk_tells_its_client_how_its_task_ended():
    made = founded(echo(5 * SECOND_NS))
    (task,) = made.submit("a", spec(value=6))
    made.crash("a")
    made["a"].records.clear()
    made["a"].store.restore(StoreImage())
    made.start("a")
    request = made.send("a", commands.AttachTasks, (task,))
    assert made.answer("a", request, events.TasksAttached).unknown == ()
    made.run(15 * SECOND_NS)
    assert made["a"].settled[task].value == raw(6)
    assert made.starts(task) == 1


def test_a_key_that_was_forgotten_does_not_get_the_result_that_its_worker_remembers():
    made = founded(parameters=keeping(2 * SECOND_NS))
    made.submit("a", spec(key="k", value=5))
    made.run(3 * SECOND_NS)
    made.submit("a", spec())
    made.run(2 * SECOND_NS)
    made.submit("a", spec(key="k", value=6))
    assert made.result(TASK) == ("done", 6)


@pytest.mark.parametrize(("limit", "value"), [("ORDERS_LIMIT", 1), ("ORDERS_BYTES", 60)])
def test_only_so_many_submissions_wait_for_a_leader(monkeypatch, limit, value):
    monkeypatch.setattr(f"protocols.tasks.requests.submissions.{limit}", value)
    made = founded()
    request = made.offer("w", spec(key="k", value="x" * 40))
    with pytest.raises(Refused, match="Busy") as refused:
        made.offer("w", spec(key="l", value="x" * 40))
    assert refused.value.retry_after_ns
    made.answer("w", request)
    made.submit("w", spec(key="l", value="x" * 40))


def test_a_task_that_waited_for_a_leader_has_only_the_rest_of_its_time():
    made = founded(hanging)
    made.crash("a", is_noticed=False)
    begun = made.now
    made.submit("b", spec(key="k", deadline_ms=10_000))
    assert made.now - begun > SECOND_NS
    assert made.result(TASK)[0] == "expired"
    assert made.now - begun < 10_500 * MILLISECOND_NS


@pytest.mark.parametrize("is_direct", [False, True])
def test_a_repeated_key_gets_its_task_although_no_live_peer_could_run_it(is_direct):
    made = founded()
    where = {"strategy": "direct", "to": made["w"].id} if is_direct else {}
    made.submit("b", spec(key="k", value=5, **where))
    assert made.result(TASK) == ("done", 5)
    made.crash("w")
    assert made.submit("c", spec(key="k", value=5, **where)) == [TASK]
    assert made.result(TASK) == ("done", 5)
    kind = refusal(made, "c", spec(key="new", value=5, **where))
    assert kind == ("UnknownPeer" if is_direct else "UnknownSkill")
    assert made.look_up("c", id_of("new")).view is None


def test_a_deposed_leader_does_not_refuse_a_key_that_its_successor_has():
    made = founded()
    made.isolate("a", is_noticed=False)
    made.pause("a")
    made.elect()
    made.submit("b", spec(key="k", value=5))
    made.resume("a")
    made["a"].command(down(made["w"].id))
    request = made.offer("a", spec(key="k", value=5))
    made.run(500 * MILLISECOND_NS)
    assert not made.answers("a", request)
    made.heal()
    assert made.answer("a", request).tasks == (TASK,)


def test_a_repeated_batch_that_is_refused_in_one_partition_starts_nothing_in_another():
    made = founded(partitions=2)
    made.lead("b", 1)
    new, taken = made.key_in(0), made.key_in(1)
    made.submit("c", spec(key=taken, value=5))
    refused = made.answer("c", made.offer("c", spec(key=new), spec(key=taken, value=6), again=True))
    made.run(SECOND_NS)
    assert (refused.kind, refused.index, made.starts(id_of(new))) == ("KeyConflict", 1, 0)


@pytest.mark.parametrize("again", [False, True])
def test_a_batch_whose_key_is_taken_after_its_dry_run_is_unconfirmed_and_then_refused(again):
    made = founded(partitions=2)
    made.lead("b", 1)
    batch = spec(key=made.key_in(0)), spec(key=made.key_in(1), value=6)
    made.drop = lambda sender, to, message: (
        (sender.name, to.name) == ("c", "b")
        and isinstance(message, SubmitBatch)
        and not message.is_dry_run
    )
    request = made.offer("c", *batch, again=again)
    made.submit("a", spec(key=batch[1].key, value=5))
    made.run_until(lambda: made.starts(id_of(batch[0].key)) == 1)
    made.drop = lambda sender, to, message: False
    assert made.answer("c", request).kind == "Unconfirmed"
    assert refusal(made, "c", *batch, again=True) == "KeyConflict"


@pytest.mark.parametrize("again", [False, True])
def test_a_batch_that_a_claimed_key_splits_is_refused_as_a_whole(again):
    made = founded(hanging, partitions=2)
    new, claimed = made.key_in(0), made.key_in(0)
    (flow,) = made.submit("a", spec("flow", key=made.key_in(1)))
    Attempt(made, flow).call("1", 5, key=claimed)
    assert refusal(made, "a", spec(key=new), spec(key=claimed, value=6), again=again) == (
        "KeyConflict"
    )
    made.run(SECOND_NS)
    assert made.starts(id_of(new)) == 0
