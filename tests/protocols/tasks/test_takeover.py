"""A custodian is gone for good, and another peer goes on with its tasks."""

from typing import Any

import msgspec
import pytest

from protocols.effects import Send
from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.signals import CustodianKnown, CustodyLost
from protocols.tasks import commands, events
from protocols.tasks.jobs import HANDED
from protocols.tasks.messages import (
    CancelJobs,
    FollowTasks,
    InShard,
    JobKey,
    Outcome,
    Results,
    TaskEnd,
    TasksEnded,
)
from protocols.tasks.task import keyed_id
from protocols.wire import encode
from tests.protocols.chains import make_chain
from tests.protocols.members import up
from tests.protocols.tasks.handlers import ask, workflow
from tests.protocols.tasks.keys import MESH, KeyOf
from tests.protocols.tasks.mesh import Peer, echo, hanging, raw, skill, spec
from tests.protocols.tasks.mesh_with_custody import MeshWithCustody
from tests.protocols.tasks.mesh_with_log import MeshWithLog
from tests.protocols.tasks.scripts import Scripts


def mesh(*names: str, kind: type = MeshWithCustody, **fields: Any) -> Any:
    """Peer `a` accepts tasks, and runs none; each peer leads its own shard."""
    made = kind(*(names or ("a", "b", "c", "d")), **fields)
    hosted = [(one, 8) for one in (skill(), skill("plain"), workflow())]
    for name in made.peers:
        made.start(name, *([] if name == "a" else hosted))
    made.run(10 * MILLISECOND_NS)
    made.open()
    made.run(10 * MILLISECOND_NS)
    return made


def submit(made: MeshWithCustody, *specs: commands.TaskSpec) -> list[str]:
    made["a"].submit(*specs)
    request = made.request
    made.run(10 * MILLISECOND_NS)
    told = made["a"].seen(events.TasksAccepted)
    return [task for event in told if event.request == request for task in event.tasks]


def keeper(made: MeshWithCustody, task: str) -> Peer:
    """The one peer that has a task."""
    (found,) = [peer for peer in made.up() if peer.tasks.view(task) is not None]
    return found


def ended(made: MeshWithCustody, task: str) -> tuple[str, Any]:
    view = keeper(made, task).view(task)
    return view.state, msgspec.msgpack.decode(view.value)


def starts(made: MeshWithCustody, task: str) -> int:
    return sum(job.task == task for peer in made.peers.values() for job in peer.started)


def test_a_submission_is_accepted_once_a_second_disk_has_it() -> None:
    made = mesh()
    made.is_reached = False
    made["a"].submit(spec())
    made.run(50 * MILLISECOND_NS)
    assert not made["a"].accepted
    made.is_reached = True
    made.run(50 * MILLISECOND_NS)
    (task,) = made["a"].accepted
    assert made["a"].settled[task].state == "done"


def test_a_running_attempt_goes_on_when_its_custodian_is_gone() -> None:
    made = mesh()
    for peer in made.up():
        peer.run = echo(3 * SECOND_NS)
    (task,) = submit(made, spec(value=7))
    made.crash("a")
    made.run(4 * SECOND_NS)
    view = keeper(made, task).view(task)
    assert (view.state, view.attempts, view.custodian) == ("done", 1, made["b"].id)
    assert ended(made, task) == ("done", 7)
    assert starts(made, task) == 1


def test_a_result_that_nobody_acknowledged_is_the_successors() -> None:
    made = mesh()
    made.drop = lambda sender, to, message: isinstance(message, Results)
    (task,) = submit(made, spec(value=5))
    made.run(100 * MILLISECOND_NS)
    assert made["a"].view(task).state == "running"
    made.crash("a")
    made.drop = lambda sender, to, message: False
    made.run(3 * SECOND_NS)
    assert ended(made, task) == ("done", 5)
    assert starts(made, task) == 1


def test_an_attempt_that_ran_at_its_custodian_runs_again_elsewhere() -> None:
    made = mesh("b", "c", "d")
    made["b"].submit(spec(value=4, to=made["b"].id, strategy="direct"), spec(value=5))
    made.run(2 * MILLISECOND_NS)
    first, second = made["b"].accepted
    made.crash("b")
    made.run(4 * SECOND_NS)
    assert ended(made, second) == ("done", 5)
    made.run(40 * SECOND_NS)
    assert keeper(made, first).view(first).error_kind == "PeerGone"


def chain(value: int) -> Any:
    """A run in three steps, with a question in between."""
    first = yield [spec(value=value + 1), spec(value=value + 2)]
    answer = yield ask("q", options=("yes", "no"))
    last = yield [spec(value=first[0] + first[1])]
    return [*first, msgspec.msgpack.decode(answer.value), *last]


def answer(made: MeshWithCustody, name: str, value: str) -> events.GivenAnswered:
    made.request += 2
    made[name].command(commands.ListQuestions(made.request - 1))
    made.run(SECOND_NS)
    (question,) = made[name].seen(events.QuestionsListed)[-1].questions
    credential = make_chain(MESH, KeyOf(MESH), made[name].id)
    given = commands.AnswerQuestion(made.request, question.id, raw(value), "ana", credential)
    made[name].command(given)
    made.run(SECOND_NS)
    return made[name].seen(events.GivenAnswered)[-1]


def test_a_run_with_children_and_a_question_goes_on_and_nothing_is_made_twice() -> None:
    made = mesh()
    scripts = Scripts(made, echo(100 * MILLISECOND_NS), plain=chain)
    for peer in made.up():
        peer.run = scripts.run
    (task,) = submit(made, spec("plain", 10))
    made.run(50 * MILLISECOND_NS)
    made.crash("a")
    made.run(5 * SECOND_NS)
    view = keeper(made, task).view(task)
    assert (view.state, view.waits_for) == ("running", "an answer to: Publish this?")
    assert answer(made, "d", "yes").refusal == ""
    made.run(SECOND_NS)
    assert ended(made, task) == ("done", [11, 12, "yes", 23])
    jobs = [(job.skill, bytes(job.input)) for peer in made.peers.values() for job in peer.started]
    assert len(jobs) == len(set(jobs)) == 4


def test_the_successor_is_lost_too() -> None:
    made = mesh()
    scripts = Scripts(made, echo(100 * MILLISECOND_NS), plain=chain)
    for peer in made.up():
        peer.run = scripts.run
    (task,) = submit(made, spec("plain", 10))
    made.crash("a")
    made.run(3 * SECOND_NS)
    made.crash("b")
    made.run(5 * SECOND_NS)
    assert keeper(made, task) is made["c"]
    assert answer(made, "d", "no").refusal == ""
    made.run(SECOND_NS)
    assert ended(made, task) == ("done", [11, 12, "no", 23])


def test_its_own_peer_comes_back_and_goes_on() -> None:
    made = mesh()
    scripts = Scripts(made, echo(100 * MILLISECOND_NS), plain=chain)
    for peer in made.up():
        peer.run = scripts.run
    (task,) = submit(made, spec("plain", 10))
    made.crash("a")
    made.run(5 * SECOND_NS)
    assert keeper(made, task) is made["b"]
    made.start("a")
    made.run(2 * SECOND_NS)
    assert keeper(made, task) is made["a"]
    assert answer(made, "d", "no").refusal == ""
    made.run(SECOND_NS)
    assert ended(made, task) == ("done", [11, 12, "no", 23])
    assert starts(made, task) == 1


class Both(MeshWithLog, MeshWithCustody):
    """A mesh with an ordered log, too."""


def test_an_exclusive_attempt_keeps_its_lease() -> None:
    made = mesh(kind=Both)
    for peer in made.up():
        peer.run = echo(15 * SECOND_NS)
    (task,) = submit(made, spec(value=3, exclusive="invoices"))
    made.crash("a")
    made.run(20 * SECOND_NS)
    assert ended(made, task) == ("done", 3)
    assert starts(made, task) == 1
    assert [name for name, _, _ in made.granted] == ["tasks/invoices"]
    made.run(5 * SECOND_NS)
    assert made.ledger.lease("tasks/invoices") is None, "given back"


def test_a_paused_custodian_changes_nothing_when_it_wakes() -> None:
    made = mesh()
    for peer in made.up():
        peer.run = echo(3 * SECOND_NS)
    (task,) = submit(made, spec(value=7))
    machine, made["a"].machine = made["a"].machine, None
    made.depose("a", is_told=False)
    made.run(2 * SECOND_NS)
    made.lead("a", "b")
    made.run(20 * SECOND_NS)
    assert ended(made, task) == ("done", 7)
    made["a"].machine = machine
    made.run(10 * SECOND_NS)
    assert made["a"].view(task).attempts > 1, "it thinks that its workers are lost"
    assert starts(made, task) == 1, "they do not listen to it"
    made["a"].command(CustodyLost(made["a"].id))
    assert made["a"].seen(events.TasksLeft)[-1].tasks == (task,)
    assert task not in made["a"].settled
    made.lead("a", "a")
    assert made["a"].settled[task].state == "done", "whoever waits here is told"
    made.run(5 * SECOND_NS)
    assert keeper(made, task) is made["a"]
    assert ended(made, task) == ("done", 7)
    assert starts(made, task) == 1


# Calls whose clients have their inputs: they are kept alone, and submitted again elsewhere.


def call(made: MeshWithCustody, name: str, *, again: bool = False, value: int = 1) -> str:
    """A client awaits a task; with `again` it comes from `a`."""
    made.request += 1
    homes = (made["a"].id,) if again else ()
    given = (spec(value=value, key=f"call-{value}"),)
    made[name].command(commands.SubmitTasks(made.request, given, again, homes, True))
    return keyed_id("default", f"call-{value}")


def test_a_call_goes_on_elsewhere_as_soon_as_somebody_keeps_the_lost_shard() -> None:
    made = mesh()
    made.auction_is_open = False
    task = call(made, "a")
    made.run(50 * MILLISECOND_NS)
    assert made["a"].accepted == [task]
    made.crash("a")
    made.auction_is_open = True
    call(made, "c", again=True)
    made.run(made.election_ns - 100 * MILLISECOND_NS)
    assert made["c"].accepted == []
    made.run(500 * MILLISECOND_NS)
    assert made["c"].settled[task].state == "done"


def test_a_call_that_went_on_elsewhere_is_let_go_by_a_peer_that_comes_back() -> None:
    made = mesh()
    made.auction_is_open = False
    task = call(made, "a")
    made.run(50 * MILLISECOND_NS)
    made.crash("a")
    made.run(3 * SECOND_NS)
    for peer in made.up():
        peer.run = echo(5 * SECOND_NS)
    made.auction_is_open = True
    call(made, "c", again=True)
    made.run(SECOND_NS)
    made.start("a")
    made.run(10 * SECOND_NS)
    assert made["c"].settled[task].state == "done"
    assert starts(made, task) == 1
    assert made["a"].tasks.view(task) is None
    made.crash("a")
    made.start("a")
    assert made["a"].tasks.view(task) is None, "its disk knows that, too"


def test_a_call_that_nobody_else_has_goes_on_at_its_peer() -> None:
    made = mesh()
    made.auction_is_open = False
    tasks = [call(made, "a", value=value) for value in (1, 2)]
    made.run(50 * MILLISECOND_NS)
    made.crash("a")
    made.auction_is_open = True
    made.run(3 * SECOND_NS)
    made.start("a")
    made["a"].command(commands.AttachTasks(made.request, (tasks[0],)))
    made.run(100 * MILLISECOND_NS)
    assert list(made["a"].settled) == [tasks[0]], "its client is there"
    made.run(SECOND_NS)
    assert [made["a"].settled[task].state for task in tasks] == ["done", "done"]
    assert [starts(made, task) for task in tasks] == [1, 1]


def test_a_copied_task_is_found_by_a_client_that_comes_while_nobody_keeps_it() -> None:
    made = mesh()
    for peer in made.up():
        peer.run = echo(10 * SECOND_NS)
    made["a"].submit(spec(key="k", value=4))
    made.run(50 * MILLISECOND_NS)
    (task,) = made["a"].accepted
    made.crash("a")
    made.request += 1
    given = (spec(key="k", value=4),)
    made["c"].command(commands.SubmitTasks(made.request, given, True, (made["a"].id,)))
    made.run(12 * SECOND_NS)
    assert made["c"].settled[task].state == "done"
    assert made["c"].accepted == []
    assert starts(made, task) == 1


# Who speaks in a shard's name.


def taken_over() -> tuple[MeshWithCustody, str]:
    """`b` keeps the shard of `a`, and a task of it that hangs at some worker."""
    made = mesh()
    for peer in made.up():
        peer.run = hanging
    (task,) = submit(made, spec())
    made.crash("a")
    made.run(3 * SECOND_NS)
    assert keeper(made, task) is made["b"]
    return made, task


def test_a_draining_worker_does_not_wait_for_ever_for_a_shard_that_nobody_keeps() -> None:
    made, task = taken_over()
    (worker,) = [peer for peer in made.up() if peer.running]
    (key,) = worker.running
    made.depose("a")
    worker.end(key, Outcome(task, key[2], "ok", raw(1), 1000))
    worker.command(commands.Drain())
    made.run(5 * SECOND_NS)
    assert not worker.seen(events.Drained), "somebody may keep it soon"
    made.run(15 * SECOND_NS)
    assert worker.seen(events.Drained)


def test_peers_of_an_older_release_are_given_nothing_that_changed_hands() -> None:
    made = mesh()
    made.drop = lambda sender, to, message: to.name == "d" and isinstance(message, InShard)
    made.auction_is_open = False
    made.older.append("d")
    tasks = submit(made, *[spec(value=value) for value in range(20)])
    made.crash("a")
    made.run(3 * SECOND_NS)
    assert [ended(made, task) for task in tasks] == [("done", value) for value in range(20)]
    assert made["d"].started == []


def test_only_the_keeper_of_a_shard_speaks_to_workers_in_its_name() -> None:
    made, task = taken_over()
    (worker,) = [peer for peer in made.up() if peer.running]
    (key,) = worker.running
    shard = key[0]
    cancel = msgspec.Raw(encode(CancelJobs((JobKey(task, key[2]),))))
    term = made.shards[shard].term
    for sender, said in (("c", term), ("d", term), ("b", term - 1)):
        if sender != worker.name:
            worker.receive(made[sender], InShard(shard, said, cancel))
    worker.receive(shard, CancelJobs((JobKey(task, key[2]),)))
    made.run(SECOND_NS)
    assert key in worker.running
    assert keeper(made, task).view(task).state == "running"
    worker.receive(made["b"], InShard(shard, term, cancel))
    made.run(10 * MILLISECOND_NS)
    assert key not in worker.running


def test_what_is_no_message_is_blamed_on_whoever_sent_it() -> None:
    made, _ = taken_over()
    shard = made["a"].id
    nested = encode(InShard(shard, 2, msgspec.Raw(encode(CancelJobs(())))))
    for data in (b"\xc1", raw({"a": 1}), nested, raw(["tasks.cancel", 5])):
        made["c"].receive(made["d"], InShard(shard, 2, msgspec.Raw(data)))
    assert {blame.peer for blame in made.blamed} == {made["d"].id}
    made.blamed.clear()
    end = TasksEnded((TaskEnd("a task", "no state"),))
    made["c"].command(commands.AwaitTasks(shard, ("a task",)))
    term = made.shards[shard].term
    made["c"].receive(made["b"], InShard(shard, term, msgspec.Raw(encode(end))))
    assert [blame.peer for blame in made.blamed] == [made["b"].id], "and not on the lost peer"


def test_what_was_submitted_again_and_done_meanwhile_is_not_run_once_more() -> None:
    made = mesh()
    made.is_reached = False
    given = spec(key="k", value=4)
    made["a"].submit(given)
    made.run(50 * MILLISECOND_NS)
    shard = made.shards[made["a"].id]
    written = [data for _, data in shard.waiting]
    made.depose("a")
    (refused,) = made["a"].seen(events.SubmissionRefused)
    assert (refused.kind, refused.retry_after_ns > 0) == ("Unconfirmed", True)
    made["a"].submit(given)
    made.run(10 * SECOND_NS)
    (task,) = made["a"].accepted
    assert made["a"].settled[task].state == "done"
    shard.counted = written
    made.is_reached = True
    made.lead("a", "a")
    made.run(5 * SECOND_NS)
    assert ended(made, task) == ("done", 4)
    assert starts(made, task) == 1


def test_a_client_of_a_peer_whose_disk_was_wiped_hears_of_its_task() -> None:
    made = mesh()
    for peer in made.up():
        peer.run = echo(5 * SECOND_NS)
    (task,) = submit(made, spec(value=6))
    made.crash("a")
    made.run(3 * SECOND_NS)
    made["a"].records.clear()
    made.return_ns = 60 * SECOND_NS
    others = [made[name] for name in "bcd"]
    machines = [peer.machine for peer in others]
    for peer in others:
        peer.machine = None  # their links are not up yet
    shards, made.shards[made["a"].id].term = made.shards[made["a"].id].term, 0
    made.start("a")
    made["a"].command(commands.AttachTasks(77, (task,)))
    made.run(300 * MILLISECOND_NS)
    assert not made["a"].seen(events.TasksAttached)
    for peer, machine in zip(others, machines, strict=True):
        peer.machine = machine
        peer.command(up(made["a"].id, 2))
        made["a"].command(up(peer.id, 1))
    made.shards[made["a"].id].term = shards
    made["a"].command(CustodianKnown(made["a"].id, shards, made["b"].id, 2))
    made.run(5 * SECOND_NS)
    (attached,) = made["a"].seen(events.TasksAttached)
    assert attached.unknown == ()
    assert made["a"].settled[task].state == "done"


def test_without_a_second_holder_tasks_are_accepted_alone_and_soon() -> None:
    made = mesh()
    made.depose("a")
    made.run(6 * SECOND_NS)
    made["a"].submit(spec(key="k"))
    made.run(50 * MILLISECOND_NS)
    (accepted,) = made["a"].seen(events.TasksAccepted)
    assert accepted.copies == 1
    assert made["a"].settled[accepted.tasks[0]].state == "done"


def test_a_shard_goes_on_by_the_clock_of_its_own_peer() -> None:
    made = mesh()
    made.auction_is_open = False
    (task,) = submit(made, spec(deadline_ms=10_000))
    made.crash("a")
    made.election_ns = 3600 * SECOND_NS
    made.run(SECOND_NS)
    made.wall_ahead_ns = 600 * SECOND_NS  # so are the clocks of the others
    made.lead("a", "b", ahead_ns=-made.wall_ahead_ns)
    made.run(SECOND_NS)
    view = keeper(made, task).view(task)
    assert view.state == "done"
    assert 0 < view.settled_wall_ns - view.accepted_wall_ns < 10 * SECOND_NS


def test_a_result_is_told_once_the_successor_has_it() -> None:
    made = mesh()
    made.drop = lambda sender, to, message: to.name == "a" and isinstance(message, Results)
    made["a"].submit(spec(key="k", value=4))
    made.run(50 * MILLISECOND_NS)
    (task,) = made["a"].accepted
    made.crash("a")
    made.request += 1
    again = commands.SubmitTasks(made.request, (spec(key="k", value=4),), True, (made["a"].id,))
    made["c"].command(again)
    made.run(made.election_ns - 100 * MILLISECOND_NS)
    assert made["c"].settled == {}, "the worker may be lost, too"
    made.run(500 * MILLISECOND_NS)
    assert made["c"].settled[task].state == "done"
    assert ended(made, task) == ("done", 4)
    assert starts(made, task) == 1


def test_a_short_call_is_told_by_whoever_ran_it() -> None:
    made = mesh()
    made.drop = lambda sender, to, message: to.name == "a" and isinstance(message, Results)
    task = call(made, "a")
    made.run(50 * MILLISECOND_NS)
    made.crash("a")
    call(made, "c", again=True)
    made.run(50 * MILLISECOND_NS)
    assert made["c"].settled[task].state == "done"
    assert starts(made, task) == 1


def lose_results(made: MeshWithCustody) -> None:
    """No leader receives a result, neither directly nor in the name of a shard."""

    def is_result(sender: Peer, to: Peer, message: msgspec.Struct) -> bool:
        if isinstance(message, InShard):
            return b"tasks.results" in bytes(message.message)
        return isinstance(message, Results)

    made.drop = is_result


def reported(made: MeshWithCustody, task: str) -> str:
    """The state that the worker of a task reports to a follower."""
    (worker,) = [peer for peer in made.up() if any(job.task == task for job in peer.started)]
    effects = worker.receive(made["d"], FollowTasks((task,)))
    sent = [effect.message for effect in effects if isinstance(effect, Send)]
    (end,) = [end for message in sent if isinstance(message, TasksEnded) for end in message.ends]
    return end.state


def with_one_worker(name: str, duration_ns: int) -> MeshWithCustody:
    made = MeshWithCustody("a", "b", "c", "d")
    for each in made.peers:
        hosted = [(skill(), 8), (skill("plain"), 8)] if each == name else []
        made.start(each, *hosted, run=echo(duration_ns))
    made.run(10 * MILLISECOND_NS)
    made.open()
    made.run(10 * MILLISECOND_NS)
    lose_results(made)
    return made


@pytest.mark.parametrize("key", ["", "k"])
@pytest.mark.parametrize("duration_ns", [MILLISECOND_NS, SECOND_NS])
def test_a_worker_never_reports_the_result_of_a_child_that_may_be_replicated(
    key: str, duration_ns: int
) -> None:
    made = with_one_worker("c", duration_ns)
    made["c"].run = lambda peer, job: (echo(duration_ns) if job.parent else hanging)(peer, job)
    made["a"].submit(spec("plain"), is_awaited=True)
    made.run(20 * MILLISECOND_NS)
    request = made["c"].call(made["c"].started[0], spec(key=key))
    made.run(2 * SECOND_NS)
    (child,) = made["c"].children(request)
    made.crash("a")
    made.run(15 * SECOND_NS)
    assert keeper(made, child).view(child).state == "running"
    assert reported(made, child) == HANDED


def test_a_worker_never_reports_the_result_of_a_task_without_a_key() -> None:
    made = with_one_worker("c", SECOND_NS)
    (task,) = made["a"].submit(spec(), is_awaited=True)
    made.run(2 * SECOND_NS)
    made.crash("a")
    made.run(15 * SECOND_NS)
    assert keeper(made, task).view(task).state == "running"
    assert reported(made, task) == HANDED


def test_a_deposed_leader_does_not_report_the_result_that_it_computed_itself() -> None:
    made = with_one_worker("a", 3 * SECOND_NS)
    task = call(made, "a")
    made.run(2 * SECOND_NS)
    made.lead("a", "b")
    made.run(15 * SECOND_NS)
    assert keeper(made, task).name == "b"
    assert reported(made, task) == HANDED


def test_a_new_leader_has_time_to_acknowledge_a_call_before_its_worker_reports_it() -> None:
    made = with_one_worker("c", 80 * MILLISECOND_NS)
    task = call(made, "a")
    made.run(95 * MILLISECOND_NS)
    made.crash("a")
    made.run(made.election_ns + 100 * MILLISECOND_NS)
    assert reported(made, task) == HANDED
    made.run(SECOND_NS)
    assert reported(made, task) == "done"


def test_a_peer_that_is_back_runs_new_tasks_before_it_has_its_shard() -> None:
    made = mesh()
    for peer in made.up():
        peer.run = echo(10 * MILLISECOND_NS)
    made.crash("a")
    made.run(3 * SECOND_NS)
    made.return_ns = 60 * SECOND_NS
    made.start("a")
    made.run(50 * MILLISECOND_NS)
    task = call(made, "a")
    made.run(100 * MILLISECOND_NS)
    assert made["a"].settled[task].state == "done"
    made["a"].submit(spec(key="own", value=8))
    made.run(100 * MILLISECOND_NS)
    accepted = made["a"].seen(events.TasksAccepted)[-1]
    assert accepted.copies == 1
    assert made["a"].settled[accepted.tasks[0]].state == "done"
    made.run(20 * SECOND_NS)
    assert [starts(made, each) for each in (task, *accepted.tasks)] == [1, 1]


def test_a_peer_with_an_empty_disk_takes_no_result_that_is_anothers() -> None:
    made = mesh()
    for peer in made.up():
        peer.run = echo(SECOND_NS)
    (task,) = submit(made, spec(value=3))
    made.crash("a")
    made["a"].records.clear()
    shard = made.shards[made["a"].id]
    term, shard.term = shard.term, 0
    made.start("a")  # before anybody leads its shard, and knowing nothing of that
    shard.term = term
    made.run(5 * SECOND_NS)
    assert ended(made, task) == ("done", 3)
    assert starts(made, task) == 1


def test_a_result_of_an_attempt_that_was_sent_alone_counts_in_the_shard() -> None:
    made = mesh()
    for peer in made.up():
        peer.run = echo(3 * SECOND_NS)
    made.is_reached = False
    given = spec(key="k", value=4)
    made["a"].submit(given)
    made.run(50 * MILLISECOND_NS)
    shard = made.shards[made["a"].id]
    written = [data for _, data in shard.waiting]
    made.depose("a")
    made.run(6 * SECOND_NS)
    made["a"].submit(given)
    made.run(SECOND_NS)
    (task,) = made["a"].accepted
    assert starts(made, task) == 1
    shard.counted = written
    made.is_reached = True
    made.lead("a", "a")
    made.run(2 * SECOND_NS + 100 * MILLISECOND_NS)
    assert ended(made, task) == ("done", 4)
