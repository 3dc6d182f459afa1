"""What was bound ahead to a slot that turns out slow is run where another is free."""

import random

import msgspec
import pytest
from msgspec.structs import replace

from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.signals import LoadChanged, SlotsGranted, SlotsRecalled
from protocols.tasks import commands, messages
from protocols.tasks.lifecycle.reclaiming import BLIND_MOVES
from protocols.tasks.messages import AWAY, RETURNED, Assign, Rejected
from protocols.voting.ledger import Acquire
from tests.support.tasks.attempt import Attempt
from tests.support.tasks.founded_mesh import founded, keeping
from tests.support.tasks.handlers import timed
from tests.support.tasks.mesh import STEADY, Mesh, Peer, first, hanging, one_by_one, skill, spec
from tests.support.tasks.stores import in_both_stores

LONG_MS = 20_000
RARE_HEARTBEATS = replace(
    STEADY, heartbeat_ns=60 * SECOND_NS, election_ns=120 * SECOND_NS, announce_ns=60 * SECOND_NS
)
"""No leader fails here, and minutes pass faster so."""


def mesh_of(*workers: str, slots: int = 1) -> Mesh:
    """Peer a asks, the others work, and have shown that their tasks take no time."""
    made = Mesh("a", *workers, delay_ns=200_000)
    made.start("a")
    for name in workers:
        made.start(name, (skill(), slots), run=one_by_one)
    made.run(10 * MILLISECOND_NS)
    return made


def warmed(made: Mesh, **fields: object) -> Peer:
    a = made["a"]
    for _ in range(3):
        a.submit(*[spec(value=0, **fields) for _ in range(40)])
        made.settle()
    return a


def ends_within(made: Mesh, tasks: list[str], limit_ns: int) -> None:
    a = made["a"]
    made.run_until(lambda: all(task in a.settled for task in tasks), limit_ns)
    assert {a.settled[task].state for task in tasks} == {"done"}


@pytest.mark.parametrize("strategy", ["auction", "least_loaded"])
def test_a_short_task_does_not_wait_behind_a_long_one_while_others_idle(strategy: str) -> None:
    made = mesh_of("b", "c", "d")
    a = warmed(made, strategy=strategy)
    a.submit(spec(value=LONG_MS, strategy=strategy))
    made.run(300 * MILLISECOND_NS)
    for _ in range(20):
        ends_within(made, a.submit(spec(value=0, strategy=strategy)), 50 * MILLISECOND_NS)


@pytest.mark.parametrize("strategy", ["auction", "least_loaded"])
def test_what_was_sent_along_with_a_long_task_comes_back_and_costs_no_attempt(
    strategy: str,
) -> None:
    made = mesh_of("b", "c")
    a = warmed(made, strategy=strategy)
    long, *short = a.submit(
        spec(value=LONG_MS, strategy=strategy),
        *[spec(value=0, strategy=strategy) for _ in range(30)],
    )
    ends_within(made, short, 100 * MILLISECOND_NS)
    assert long not in a.settled
    begun = [job.task for name in "bc" for job in made[name].started]
    assert came_back(made)
    assert {a.view(task).attempts for task in short} == {1}
    made.settle()
    ended = [outcome.task for outcome in outcomes(made)]
    assert len(ended) == len(set(ended)), "nothing has run twice"
    assert set(begun) <= set(ended)


@in_both_stores
def test_a_task_that_came_back_has_cost_no_attempt_after_a_restart_either():
    made = mesh_of("b", "c")
    a = warmed(made)
    _, *short = a.submit(spec(value=LONG_MS), *[spec(value=0) for _ in range(30)])
    ends_within(made, short, 100 * MILLISECOND_NS)
    returned = came_back(made)
    assert returned
    made.crash("a")
    made.start("a")
    assert {made["a"].view(task).attempts for task in returned} == {1}


def came_back(made: Mesh) -> list[str]:
    """The tasks that a worker gave back before they began."""
    return [
        key.task
        for _, _, message in made.sent
        if isinstance(message, Rejected) and message.reason == RETURNED
        for key in message.jobs
    ]


def outcomes(made: Mesh) -> list[messages.Outcome]:
    """Every end that a worker told, once."""
    batches = {
        (sender, message.batch): message
        for sender, _, message in made.sent
        if isinstance(message, messages.Results)
    }
    return [outcome for message in batches.values() for outcome in message.outcomes]


def test_what_waits_while_nobody_is_free_stays_where_it_is() -> None:
    made = mesh_of("b")
    a = warmed(made)
    a.submit(spec(value=1_000), *[spec(value=0) for _ in range(5)])
    made.settle()
    assert not [m for _, _, m in made.sent if isinstance(m, messages.ReclaimJobs)]


def test_tasks_for_a_peer_by_name_are_not_asked_back() -> None:
    made = mesh_of("b", "c")
    b = made["b"].id
    a = warmed(made, strategy="direct", to=b)
    a.submit(*[spec(value=300, strategy="direct", to=b) for _ in range(8)])
    made.settle()
    assert not [m for _, _, m in made.sent if isinstance(m, messages.ReclaimJobs)]


def test_a_lost_word_that_a_task_came_back_costs_time_and_no_second_run() -> None:
    made = mesh_of("b", "c")
    a = warmed(made)
    made.drop = lambda sender, to, message: (
        isinstance(message, Rejected) and message.reason == RETURNED
    )
    tasks = a.submit(spec(value=8_000), *[spec(value=0) for _ in range(4)])
    made.run(10 * SECOND_NS)
    made.drop = lambda sender, to, message: False
    made.settle()
    assert {a.settled[task].state for task in tasks} == {"done"}
    ended = [outcome.task for outcome in outcomes(made)]
    assert sorted(ended) == sorted(set(ended))


def test_a_worker_gives_back_only_what_has_not_begun() -> None:
    made = mesh_of("b")
    b = made["b"]
    boss = made["a"].id
    b.command(SlotsGranted("lot", boss, "echo", "1", 1))
    jobs = tuple(
        messages.Job(name, 1, 1, spec(value=LONG_MS).input, 0, 0, 0, "") for name in ("x", "y", "z")
    )
    b.receive(boss, messages.Assign("lot", "echo", "1", jobs))
    made.sent.clear()
    keys = tuple(messages.JobKey(name, 1) for name in ("x", "y", "z", "unknown"))
    b.receive(boss, messages.ReclaimJobs(keys))
    made.run(MILLISECOND_NS)
    given = [key.task for _, _, m in made.sent if isinstance(m, Rejected) for key in m.jobs]
    assert given == ["y", "z"]
    assert [job.task for job in b.started] == ["x"]


# Attempts that wait where the leader's count of slots does not show it.

PLACES = 4
HOUR_MS = 3_600_000


def in_four_places(peer, job):
    """Agents that run four jobs at once. A job's input is how many milliseconds it takes."""
    now = peer.mesh.now
    key = (job.leader, job.task, job.attempt)
    lasts = msgspec.msgpack.decode(job.input) * MILLISECOND_NS
    ends = sorted(peer.ends[other] for other in peer.running if other != key)
    begins = max(now, ends[-PLACES]) if len(ends) >= PLACES else now
    peer.begins[key], peer.ends[key] = begins, begins + lasts
    return begins + lasts - now, messages.Outcome(job.task, job.attempt, "ok", job.input, 1)


def workers_that_seem_fast(*workers, seed=1):
    """Two leaders, `a` and `z`, have seen only tasks that take no time, so they send ahead."""
    made = Mesh(
        "a",
        "z",
        "y",
        *workers,
        founders="azy",
        partitions=2,
        settings=RARE_HEARTBEATS,
        parameters=keeping(MILLISECOND_NS),
        delay_ns=200_000,
        seed=seed,
    )
    for name in "azy":
        made.start(name)
    for name in workers:
        made.start(name, (skill(), PLACES), run=in_four_places)
    made.lead_one_each("az")
    for name in "azaz":
        made[name].submit(*[spec(value=0) for _ in range(60)])
        made.settle()
        made.run(SECOND_NS)
    return made


def at_work(made):
    """The tasks whose handlers are running, once for each handler."""
    return sorted(
        key[1] for peer in made.up() for key in peer.running if peer.begins[key] <= made.now
    )


def assert_no_more_auctions(made):
    before = made.lot_counter
    made.run(30 * SECOND_NS)
    assert made.lot_counter == before


@pytest.mark.parametrize("leaders", ["a", "az"])
@pytest.mark.parametrize("seed", range(12))
@pytest.mark.sweep(4)
def test_long_tasks_all_start_if_the_mesh_has_places_for_them(leaders, seed):
    rng = random.Random(seed)
    made = workers_that_seem_fast("b", "c", "d", seed=seed)
    tasks = []
    for _ in range(rng.randint(5, 3 * PLACES)):
        tasks += made[rng.choice(leaders)].submit(spec(value=HOUR_MS))
        made.run(rng.choice((0, 1, 3, 20, 500)) * MILLISECOND_NS)
    made.run(20 * SECOND_NS)
    assert at_work(made) == sorted(tasks)
    assert_no_more_auctions(made)


@in_both_stores
def test_an_inherited_attempt_that_waits_at_its_worker_moves_to_a_free_peer():
    made = workers_that_seem_fast("b")
    tasks = made["a"].submit(*[spec(value=HOUR_MS) for _ in range(PLACES + 2)])
    made.run(100 * MILLISECOND_NS)
    assert {made["a"].view(task).state for task in tasks} == {"running"}
    made.crash("a")
    made.start("a")
    made.crash("y")
    made.start("y", (skill(), PLACES), run=in_four_places)
    made.run(5 * SECOND_NS)
    assert at_work(made) == sorted(tasks)
    assert {made["a"].view(task).attempts for task in tasks} == {1}


@in_both_stores
def test_no_slots_are_won_for_inherited_attempts_that_are_running():
    made = workers_that_seem_fast("b", "c")
    made["a"].submit(*[spec(value=HOUR_MS) for _ in range(3)])
    made.run(5 * SECOND_NS)
    made.crash("a")
    made.start("a")
    assert_no_more_auctions(made)


def test_a_task_stays_in_the_queue_of_the_only_host():
    made = workers_that_seem_fast("b")
    made["a"].submit(*[spec(value=HOUR_MS) for _ in range(PLACES + 2)])
    made.run(60 * SECOND_NS)
    assert not came_back(made)


def test_a_task_that_waits_at_every_host_is_moved_a_few_times_and_then_only_to_an_idle_one():
    made = workers_that_seem_fast("b", "c")
    for name in "bc":
        # The auction does not know of these, so it still gives out the slots.
        to = made[name].id
        made["z"].submit(*[spec(value=HOUR_MS, strategy="direct", to=to) for _ in range(PLACES)])
        made["a"].command(LoadChanged(to, HOUR_MS))
    made.run(SECOND_NS)
    made.sent.clear()
    (task,) = made["a"].submit(spec(value=0))
    made.run(600 * SECOND_NS)
    assert came_back(made).count(task) == BLIND_MOVES
    made.crash("y")
    made.start("y", (skill(), PLACES), run=in_four_places)
    made.run(5 * SECOND_NS)
    assert (made["a"].settled[task].state, made["a"].settled[task].attempts) == ("done", 1)


def test_quick_returns_do_not_lengthen_the_wait_for_a_move():
    """With many hosts, a task is sent ahead and returned several times within milliseconds."""
    names = [f"w{number}" for number in range(16)]
    made = Mesh(
        "a",
        "z",
        "late",
        *names,
        founders=("a", "z", "late"),
        partitions=2,
        settings=RARE_HEARTBEATS,
        parameters=keeping(MILLISECOND_NS),
        delay_ns=200_000,
    )
    made.start("a")
    made.start("z")
    made.start("late", (skill(), 1), run=one_by_one)
    made.lead_one_each("az")
    made["z"].submit(spec(value=10_000))
    made.run(SECOND_NS)
    for name in names:
        made.start(name, (skill(), 1), run=one_by_one)
    made.run(10 * MILLISECOND_NS)
    for _ in range(6):
        made["a"].submit(*[spec(value=0) for _ in range(10 * len(names))])
        made.run(50 * MILLISECOND_NS)
    made.run(SECOND_NS)
    tasks = made["a"].submit(*[spec(value=HOUR_MS) for _ in range(len(names) + 1)])
    made.run(30 * SECOND_NS)
    assert at_work(made) == sorted(tasks)


def test_a_long_estimate_does_not_lengthen_the_wait_for_a_move():
    made = workers_that_seem_fast("b")
    a = warmed(made, weight_us=1)
    to = made["b"].id
    a.submit(*[spec(value=HOUR_MS, strategy="direct", to=to) for _ in range(PLACES)])
    made.run(10 * MILLISECOND_NS)
    (task,) = a.submit(spec(value=HOUR_MS, weight_us=HOUR_MS * 1000))
    made.run(SECOND_NS)
    assert task not in at_work(made)
    made.crash("y")
    made.start("y", (skill(), PLACES), run=in_four_places)
    made.run(5 * SECOND_NS)
    assert task in at_work(made)


def test_a_late_copy_of_an_assignment_does_not_start_a_returned_attempt():
    made = workers_that_seem_fast("b", "c")
    a, b = made["a"], made["b"]
    made["z"].submit(*[spec(value=8_000, strategy="direct", to=b.id) for _ in range(PLACES)])
    made.run(10 * MILLISECOND_NS)
    made.sent.clear()
    made.drop = first(1, Assign)
    (task,) = a.submit(spec(value=HOUR_MS))
    made.run_until(lambda: task in came_back(made))
    b.receive(a, next(message for _, _, message in made.sent if isinstance(message, Assign)))
    made.run(10 * SECOND_NS)
    assert at_work(made) == [task]


@pytest.mark.parametrize("is_refused", [False, True])
def test_a_workflow_keeps_its_exclusive_key_while_it_waits_at_a_worker(is_refused):
    strict = skill("flow", input_schema=b'{"x-mesh": {"workflow": true, "strict": true}}')
    made = founded(hanging, workers="vw", hosted=((strict, 1), (skill(), 1)))
    (task,) = made.submit("a", spec("flow", exclusive="k"))
    before = Attempt(made, task)
    before.begin(timed("1", "sleep", 3000))
    before.end(AWAY, ["1"])
    for name in "vwvw":
        made.submit("a", spec("flow", strategy="direct", to=made[name].id))
    made.run(3500 * MILLISECOND_NS)
    waits_at = made.view(task).history[-1].peer
    if is_refused:
        made.by_id[waits_at].command(commands.HostSkills(((skill(), 1),)))
    for _ in range(3000):
        made.run(2 * MILLISECOND_NS)
        assert not made.order(Acquire("tasks/k", "peer/1#rival", 1000)).is_done
    assert (made.view(task).state, made.view(task).warnings) == ("running", ())
    assert (made.view(task).history[-1].peer != waits_at) == is_refused


@pytest.mark.parametrize("workers", ["bc", "b"])
def test_a_job_that_has_a_slot_but_does_not_start_moves_if_there_is_another_host(workers) -> None:
    made = Mesh("a", *workers)
    a, blocked = made.start("a"), made.start("b", (skill(), 4), run=hanging)
    made.run(10 * MILLISECOND_NS)
    (task,) = a.submit(spec(value=0))
    made.run_until(lambda: bool(blocked.running))
    (key,) = blocked.running
    blocked.begins[key] = made.now + 600 * SECOND_NS
    for name in workers[1:]:
        made.start(name, (skill(), 4), run=one_by_one)
    for _ in range(10):
        made.run(SECOND_NS)
        blocked.command(commands.JobsWaiting((key,)))
    view = a.view(task)
    assert (view.state, len(view.history)) == (("done", 2) if "c" in workers else ("running", 1))


@pytest.mark.parametrize("is_urgent", [False, True])
def test_an_urgent_recall_takes_back_what_was_sent_ahead(is_urgent: bool) -> None:
    made = Mesh("a", "b", delay_ns=5 * MILLISECOND_NS)
    a = made.start("a")
    b = made.start("b", (skill(), 1), run=one_by_one)
    made.run(100 * MILLISECOND_NS)
    tasks = a.submit(*[spec(value=100) for _ in range(60)])
    made.run_until(lambda: len(b.started) == 15)
    made.run(30 * MILLISECOND_NS)
    lot = a.view(b.started[-1].task).history[-1].lot
    a.command(SlotsRecalled(lot, "echo", "1", b.id, 1, is_urgent=is_urgent))
    made.run(30 * MILLISECOND_NS)
    assert bool(came_back(made)) == is_urgent
    ends_within(made, tasks, 20 * SECOND_NS)
    assert sorted(job.task for job in b.started) == sorted(tasks)
