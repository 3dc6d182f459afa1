"""A full peer makes its partitions refuse new work and hold queued work. Running work goes on."""

import msgspec
import pytest

from mesh.core.routing import PARTITIONS
from protocols.errors import Refused
from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.partitions.commands import SpaceMeasured
from protocols.tasks import commands
from protocols.tasks.ids import LOCAL
from protocols.tasks.messages import SubmitBatch
from protocols.tasks.parameters import TaskParameters
from protocols.tasks.state.schedule import SCHEDULE, Schedule
from protocols.wire import encode
from tests.support.tasks.attempt import Attempt
from tests.support.tasks.founded_mesh import HOSTED, founded, keeping
from tests.support.tasks.mesh import Mesh, echo, hanging, id_of, raw, spec

MIB = 1024 * 1024


def fill(made, name, percent, is_quota=True):
    peer, measured = made[name], SpaceMeasured(percent * MIB, 100 * MIB, is_quota)
    made._step_of(peer, PARTITIONS, peer.partitions.submit(measured, made.clock()))  # noqa: SLF001
    made.run(50 * MILLISECOND_NS)


def refusal(made, name, *specs, **fields):
    """Return a refusal, which may be raised at once or reported later."""
    try:
        return made.answer(name, made.offer(name, *specs, **fields))
    except Refused as refused:
        return refused


def is_short(made, name, partition):
    return made[name].tasks._leaders.is_short_of_space(partition)  # noqa: SLF001


def keys_by_partition(made):
    return {made.partition_of(id_of(key)): key for key in map(str, range(200))}


@pytest.mark.parametrize("full", "ac")
@pytest.mark.parametrize("home", "aw")
@pytest.mark.parametrize("is_awaited", [False, True])
@pytest.mark.parametrize("key", ["", "k"])
def test_new_work_is_refused_while_any_replica_is_full(full, home, is_awaited, key):
    made = founded()
    fill(made, full, 96)
    rows = made.rows()
    refused = refusal(made, home, spec(key=key), is_awaited=is_awaited)
    assert (refused.kind, bool(refused.retry_after_ns)) == ("NoSpace", False)
    assert f"the peer {full} is out of disk space" in refused.message
    assert "96 MiB of its quota of 100 MiB" in refused.message
    assert "--quota" in refused.message
    made.run(SECOND_NS)
    assert not made["w"].started
    assert made.rows() == rows
    fill(made, full, 89)
    (task,) = made.submit(home, spec(key=key, value=5), is_awaited=is_awaited)
    assert made.result(task) == ("done", 5)


def test_a_refusal_says_when_the_disk_is_the_limit():
    made = founded()
    fill(made, "b", 96, is_quota=False)
    fill(made, "c", 96, is_quota=False)
    message = refusal(made, "w", spec()).message
    assert "free some space" in message
    assert "--quota" not in message


@pytest.mark.parametrize("full", "ac")
def test_work_goes_on_beside_one_full_disk_until_its_peer_is_needed(full):
    made = founded()
    fill(made, full, 120, is_quota=False)
    for home in "abcw":
        tasks = made.submit(home, *[spec(value=5)] * 3)
        assert {made.result(task) for task in tasks} == {("done", 5)}
        made.run(SECOND_NS)
    made.crash("b")
    made.elect()
    made.run(SECOND_NS)
    assert f"the peer {full} is out of disk space" in refusal(made, "w", spec(key="k")).message


def test_a_peer_that_leaves_a_skill_to_others_still_runs_the_tasks_that_name_it():
    made = founded()
    made["w"].command(commands.HostSkills(HOSTED, left_to_others=(("echo", "1"),)))
    named = spec(value=5, strategy="direct", to=made["w"].id)
    (anywhere,) = made.submit("a", spec())
    tasks = made.submit("a", named) + made.submit("w", named, is_local=True, is_awaited=True)
    made.run(SECOND_NS)
    assert [made.starts(task) for task in (anywhere, *tasks)] == [0, 1, 1]
    made["w"].command(commands.HostSkills(HOSTED))
    assert made.result(anywhere)[0] == "done"


def test_a_leader_is_short_of_space_from_the_first_level_of_any_replica():
    made = founded()
    fill(made, "w", 99)
    assert (is_short(made, "a", 0), is_short(made, "w", LOCAL)) == (False, True)
    fill(made, "c", 80)
    assert (is_short(made, "a", 0), is_short(made, "a", LOCAL)) == (True, False)
    assert made.submit("w", spec())
    fill(made, "c", 74)
    assert not is_short(made, "a", 0)


def test_a_batch_is_refused_whole_and_other_partitions_go_on():
    made = Mesh(*"abcdw", founders="abcd", partitions=8)
    for name in made.peers:
        made.start(name, *(HOSTED if name == "w" else ()))
    made.elect()
    fill(made, "d", 99)
    keys = keys_by_partition(made)
    is_held = {each.partition for each in made["d"].partitions.status()}
    free = [key for partition, key in keys.items() if partition not in is_held]
    assert free
    assert refusal(made, "w", *[spec(key=key) for key in keys.values()]).kind == "NoSpace"
    made.run(SECOND_NS)
    assert not made["w"].started
    assert made.submit("w", *[spec(key=key) for key in free]) == list(map(id_of, free))


def batch_that_meets_a_full_peer(first_part):
    """Submit to two partitions, and fill a peer between the dry run and the second real part."""
    made = founded(partitions=2)
    made.lead("a", 0)
    made.lead("b", 1)
    held = []

    def hold(sender, to, message):
        is_real = isinstance(message, SubmitBatch) and not message.is_dry_run
        if is_real and not (first_part == "accepted" and to.name == "a"):
            held.append((sender, to, message))
            return True
        return False

    made.drop = hold
    request = made.offer("w", spec(key=made.key_in(0)), spec(key=made.key_in(1)))
    made.run_until(lambda: bool(held))
    made.run(20 * MILLISECOND_NS)
    fill(made, "c", 99)
    for sender, to, message in held:
        if not (first_part == "lost" and to.name == "a"):
            to.receive(sender, message)
    return made.answer("w", request)


def test_a_batch_whose_parts_are_all_refused_after_its_dry_run_is_refused_plainly():
    assert batch_that_meets_a_full_peer("refused").kind == "NoSpace"


@pytest.mark.parametrize("first_part", ["accepted", "lost"])
def test_an_unconfirmed_batch_names_the_tasks_that_no_leader_can_have(first_part):
    answer = batch_that_meets_a_full_peer(first_part)
    assert (answer.kind, answer.unaccepted) == ("Unconfirmed", (1,))


def test_a_new_leader_refuses_too():
    made = founded()
    fill(made, "c", 99)
    made.crash("a")
    made.elect()
    assert refusal(made, "w", spec(key="k")).kind == "NoSpace"


def test_work_that_was_accepted_goes_on_when_all_replicas_are_full():
    made = founded(hanging)
    run, other = made.submit("b", spec("flow", key="run"), spec(key="other"))
    attempt = Attempt(made, run)
    for name in "abc":
        fill(made, name, 100)
    assert made.submit("c", spec("flow", key="run")) == [run]
    request = attempt.call("first", key="child")
    (child,) = made.answer(attempt.peer.name, request).tasks
    Attempt(made, child).end(value=7)
    assert attempt.result(request) == 7
    attempt.end(value=8)
    assert made.result(run) == ("done", 8)
    made.cancel("b", other)
    assert made.result(other)[0] == "cancelled"
    assert refusal(made, "c", spec("flow", key="run"), spec(key="new")).kind == "NoSpace"


def test_a_full_peer_keeps_no_work_for_unreachable_partitions_except_a_voters_answer():
    made = founded()
    fill(made, "w", 99)
    assert refusal(made, "w", spec(), is_local=True).kind == "NoSpace"
    assert made.submit("w", spec(), is_local=True, is_awaited=True)


def test_a_schedule_waits_for_space_and_says_so():
    made = founded()
    every_minute = msgspec.Raw(encode(Schedule("often", "* * * * *", "echo", raw(1))))
    (schedule,) = made.submit("b", commands.TaskSpec(SCHEDULE, every_minute))
    made.run(SECOND_NS)
    fill(made, "c", 99)
    made["w"].started.clear()
    made.run(70 * SECOND_NS)
    assert not made["w"].started
    assert "NoSpace" in made.view(schedule).waits_for
    fill(made, "c", 10)
    made.run(2 * SECOND_NS)
    assert made["w"].started


def queue_at_the_limit(count=40, value=1, **fields):
    """Return a mesh with a queue and an exhausted follower, and the queued tasks."""
    made = founded(hanging, **{"parameters": TaskParameters(resident_tasks=4)} | fields)
    made.auction_is_open = False
    tasks = made.submit("b", *[spec(key=str(number), value=value) for number in range(count)])
    fill(made, "c", 96)
    fill(made, "c", 100)
    made.auction_is_open = True
    made.run(3 * SECOND_NS)
    return made, tasks


def end_the_probe(made, percent, value=1):
    (job,) = made["w"].running.values()
    fill(made, "c", percent)
    Attempt(made, job.task).end(value=value)
    made.run(200 * MILLISECOND_NS)


def test_queued_tasks_wait_for_room_and_say_so():
    made, tasks = queue_at_the_limit()
    end_the_probe(made, 102)
    made.run(5 * SECOND_NS)
    waiting = [task for task in tasks if not made.starts(task)]
    assert len(waiting) == len(tasks) - 1
    for task in waiting:
        assert "disk space at the peer c, which has used up its quota" in made.view(task).waits_for
    made.cancel("b", waiting.pop(0))
    fill(made, "c", 99)
    made.run(2 * SECOND_NS)
    assert len(made["w"].running) >= 8
    assert not any("disk space" in made.view(task).waits_for for task in waiting)
    made.run_with(echo())
    for job in list(made["w"].running.values()):
        Attempt(made, job.task).end(value=1)
    assert {made.result(task) for task in waiting} == {("done", 1)}


def test_a_queue_that_fills_the_quota_goes_on_one_by_one_while_the_store_does_not_grow():
    made, tasks = queue_at_the_limit(12)
    for _ in tasks:
        end_the_probe(made, 101)
    assert {made.result(task) for task in tasks} == {("done", 1)}


def test_tasks_that_free_their_inputs_go_on_although_other_work_fills_the_store():
    made, tasks = queue_at_the_limit(6, "x" * 5000)
    for number in range(len(tasks)):
        end_the_probe(made, 110 + 5 * number)
    assert {made.result(task) for task in tasks} == {("done", 1)}


def test_another_task_starts_when_the_last_one_has_been_deleted():
    made, _ = queue_at_the_limit(parameters=keeping(10 * SECOND_NS))
    end_the_probe(made, 120)
    made.run(5 * SECOND_NS)
    assert len(made["w"].started) == 1
    made.run(20 * SECOND_NS)
    assert len(made["w"].started) == 2


def test_a_new_leader_holds_the_queue_until_the_full_peer_is_down():
    made, tasks = queue_at_the_limit()
    end_the_probe(made, 110)
    made.lead("b")
    made.run(5 * SECOND_NS)
    end_the_probe(made, 120)
    made.run_with(echo())
    made.run(3 * SECOND_NS)
    assert len(made["w"].started) == 2
    made.crash("c")
    assert {made.result(task) for task in tasks} == {("done", 1)}


def test_the_tasks_of_partitions_with_room_overtake_those_that_are_held():
    made = Mesh(
        *"abcdw", founders="abcd", partitions=8, parameters=TaskParameters(resident_tasks=4)
    )
    for name in made.peers:
        made.start(name, *(HOSTED if name == "w" else ()), run=echo(SECOND_NS))
    made.elect()
    at_a, at_d = ({each.partition for each in made[name].partitions.status()} for name in "ad")
    full, free = min(at_a & at_d), min(at_a - at_d)
    made.lead("a", full, free)
    made.auction_is_open = False
    held = made.submit("a", *[spec(key=made.key_in(full)) for _ in range(30)])
    fill(made, "d", 100)
    (other,) = made.submit("a", spec(key=made.key_in(free)))
    made.auction_is_open = True
    assert made.result(other) == ("done", 1)
    assert sum(map(made.starts, held)) <= 1
    fill(made, "d", 50)
    assert {made.result(task) for task in held} == {("done", 1)}


def test_only_one_task_starts_at_the_limit_after_a_long_wait_for_slots():
    made = founded(hanging)
    made.auction_is_open = False
    made.submit("b", *[spec(key=str(number)) for number in range(12)])
    fill(made, "c", 100)
    made.lead("b")
    made.run(10 * SECOND_NS)
    made.auction_is_open = True
    made.run(5 * SECOND_NS)
    assert len(made["w"].started) == 1


@pytest.mark.parametrize("keys", ["xxxxxx", "uvwxyz"])
def test_exclusive_tasks_go_on_at_the_limit(keys):
    made = founded(echo(2 * SECOND_NS))
    made.auction_is_open = False
    tasks = made.submit("b", *[spec(key=str(n), exclusive=key) for n, key in enumerate(keys)])
    fill(made, "c", 100)
    made.auction_is_open = True
    assert {made.result(task) for task in tasks} == {("done", 1)}
