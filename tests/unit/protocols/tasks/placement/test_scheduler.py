"""Which slot gets which task, how many at once, and who is kept out of the tail."""

import itertools
import random
import statistics
from functools import partial

import pytest

from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.signals import (
    CompletionObserved,
    SlotsGranted,
    SlotsLost,
    SlotsRecalled,
    SlotsReturned,
    SlotsWanted,
    SlotsWon,
)
from protocols.tasks import commands, messages
from protocols.tasks.messages import NIL
from protocols.tasks.parameters import TaskParameters
from protocols.tasks.placement.breakers import HALF_OPEN, Breakers
from protocols.tasks.placement.scheduler import FAR, HANDING_US, Pace, Pool
from protocols.tasks.state.task import Attempt, Task
from tests.support.tasks.makespan import ENVELOPE, bound_ns, makespan_ns
from tests.support.tasks.mesh import Mesh, echo, hanging, peer_id, skill, spec

TARGET_US = 4_000


@pytest.mark.parametrize(
    ("mean_us", "window"), [(100_000, 1), (20_000, 2), (5_000, 3), (1_000, 5), (100, 50), (10, 500)]
)
def test_short_tasks_go_in_batches_and_long_ones_one_by_one(mean_us: int, window: int) -> None:
    pace = Pace()
    assert pace.window(4_000, FAR) == 1
    pace.observe(1, mean_us)
    assert pace.window(4_000, FAR) == window
    if mean_us > 4_000:
        assert pace.window(4_000, 2) == 1


def test_long_ones_are_bound_further_ahead_where_round_trips_last_and_the_end_is_far() -> None:
    pace = Pace()
    pace.observe(1, 10_000)
    for _ in range(100):
        pace.observe_round_trip(4_000)
    assert [pace.window(4_000, left) for left in (2, 3, 5, 6, 8, 9, FAR)] == [1, 2, 2, 3, 4, 4, 4]


def test_a_peer_of_which_nothing_is_known_gets_one_and_then_twice_as_many() -> None:
    made = Mesh("a", "b")
    made.start("a")
    made.start("b", (skill(), 1), run=echo(10_000))
    made.run(10 * MILLISECOND_NS)
    made["a"].submit(*[spec() for _ in range(400)])
    made.settle()
    sizes = [len(m.jobs) for a, _, m in made.sent if isinstance(m, messages.Assign)]
    assert sizes[0] == 1
    assert all(after <= 2 * before + 2 for before, after in itertools.pairwise(sizes[:6]))
    assert max(sizes) > 50


def test_within_one_submission_the_order_is_kept() -> None:
    made = Mesh("a", "b")
    made.start("a")
    made.start("b", (skill(), 1), run=echo(100 * MILLISECOND_NS))
    made.run(10 * MILLISECOND_NS)
    ids = made["a"].submit(*[spec() for _ in range(30)])
    made.settle()
    assert [job.task for job in made["b"].started] == ids


@pytest.mark.parametrize(("has_weights", "most"), [(True, 1.05), (False, 1.12)])
def test_300_exponential_tasks_on_ten_peers_end_close_to_the_bound(
    has_weights: bool, most: float
) -> None:
    ratios = []
    for seed in range(10):
        rng = random.Random(seed)
        speeds = [rng.uniform(0.5, 2) for _ in range(10)]
        durations = [int(rng.expovariate(1 / 100e6)) + 1000 for _ in range(300)]
        ratios.append(makespan_ns(durations, speeds, has_weights) / bound_ns(durations, speeds))
    assert statistics.mean(ratios) <= most


@pytest.mark.parametrize("has_weights", [True, False])
def test_200_lognormal_tasks_on_speeds_1_1_2_4_end_close_to_the_bound(has_weights: bool) -> None:
    speeds = [1.0, 1.0, 2.0, 4.0]
    for seed in range(10):
        rng = random.Random(seed)
        durations = [int(20e6 * rng.lognormvariate(-0.125, 0.5)) for _ in range(200)]
        assert makespan_ns(durations, speeds, has_weights) <= 1.10 * bound_ns(durations, speeds)


def _exponential(rng: random.Random, mean_ns: int) -> int:
    return int(rng.expovariate(1 / mean_ns))


def test_on_a_busy_machine_where_messages_take_as_long_as_tasks_few_slots_run_dry() -> None:
    speeds = [1.0, 1.0, 2.0, 4.0]
    ratios = []
    for seed in range(20):
        rng = random.Random(seed)
        durations = [int(20e6 * rng.lognormvariate(-0.125, 0.5)) for _ in range(200)]
        way_ns = partial(_exponential, random.Random(seed), 2 * MILLISECOND_NS)
        spent = makespan_ns(durations, speeds, False, way_ns)
        ratios.append(spent / bound_ns(durations, speeds))
    assert statistics.mean(ratios) <= 1.09


def test_the_last_task_waits_for_a_fast_slot_rather_than_take_a_slow_one() -> None:
    pool = Pool(("work", "1", b"", (), ""), 4_000, Breakers())
    fast = pool.hold("fast", b"f", 1, 0)
    slow = pool.hold("slow", b"s", 1, 0)
    fast.pace.observe(8, 8 * 100_000)
    slow.pace.observe(8, 8 * 1_000_000)
    busy = Task("busy", ENVELOPE, pool, NIL, "", 0, b"", 0)
    busy.current = Attempt(1, "fast", b"f", fast, 0, 0)
    fast.running[busy] = None
    pool.running = 1
    for index in range(3):
        pool.queue.push(Task(str(index), ENVELOPE, pool, NIL, "", 0, b"", 0))
    assert list(pool.fill(50_000_000)) == []
    assert pool.again_at > 50_000_000, "it is looked at again, should the fast one not end"
    for index in range(20):
        pool.queue.push(Task(f"more-{index}", ENVELOPE, pool, NIL, "", 0, b"", 0))
    assert [slots.lot for slots, _ in pool.fill(50_000_000)] == ["slow"]


@pytest.mark.parametrize(
    ("home_us", "busy", "lot"), [(900, 0, "home"), (1_500, 0, "away"), (900, 1, "away")]
)
def test_a_lone_task_stays_at_home_unless_its_result_is_back_sooner_from_elsewhere(
    home_us: int, busy: int, lot: str
) -> None:
    pool = Pool(("work", "1", b"", (), ""), 4_000, Breakers(), b"h")
    for name, mean_us in (("away", 100), ("home", home_us)):
        slots = pool.hold(name, name[:1].encode(), 1, 0)
        slots.pace.observe(8, 8 * mean_us)
        slots.window = slots.pace.window(4_000, FAR)
    if busy:
        task = Task("busy", ENVELOPE, pool, NIL, "", 0, b"", 0)
        task.current = Attempt(1, "home", b"h", slots, 0, 0)
        slots.pool.seat(slots, [task])
    pool.queue.push(Task("lone", ENVELOPE, pool, NIL, "", 0, b"", 0))
    assert [slots.lot for slots, _ in pool.fill(0)] == [lot]


@pytest.mark.parametrize(("own_us", "lot"), [(200, "home"), (5_000, "away")])
def test_one_slow_sample_does_not_drive_tasks_that_mostly_wait_for_their_leader_away(own_us, lot):
    pool = Pool(("work", "1", b"", (), ""), 4_000, Breakers(), b"h")
    pool.hold("away", b"a", 1, 0).pace.observe(8, 8 * own_us)
    pool.hold("home", b"h", 1, 0).pace.observe(1, 15_000)
    pool.recording.observe(1, own_us + 5_000, 5_000)
    pool.queue.push(Task("turn", ENVELOPE, pool, NIL, "", 0, b"", 0))
    assert [slots.lot for slots, _ in pool.fill(0)] == [lot]


def test_a_fast_slot_whose_task_overruns_is_not_waited_for() -> None:
    pool = Pool(("work", "1", b"", (), ""), 4_000, Breakers())
    fast = pool.hold("fast", b"f", 1, 0)
    slow = pool.hold("slow", b"s", 1, 0)
    fast.pace.observe(8, 8 * 100_000)
    slow.pace.observe(8, 8 * 1_000_000)
    busy = Task("busy", ENVELOPE, pool, NIL, "", 0, b"", 0)
    busy.current = Attempt(1, "fast", b"f", fast, 0, 0)
    fast.running[busy] = None
    pool.running = 1
    pool.queue.push(Task("waits", ENVELOPE, pool, NIL, "", 0, b"", 0))
    assert list(pool.fill(150 * MILLISECOND_NS)) == []
    assert [slots.lot for slots, _ in pool.fill(2 * SECOND_NS)] == ["slow"]


@pytest.mark.parametrize("why", ["unmeasured", "measured on short tasks", "recalled", "barred"])
def test_no_task_waits_beside_a_free_slot_for_one_that_only_seems_faster(why: str) -> None:
    pool = Pool(("work", "1", b"", (), ""), 4_000, Breakers())
    other = pool.hold("other", b"o", 1, 0)
    pool.hold("free", b"f", 1, 0).pace.observe(1, 25_000_000)
    if why != "unmeasured":
        other.pace.observe(1, 10_000 if "short" in why else 5_000_000)
    other.owed = int(why == "recalled")
    if why == "barred":
        other.breaker.state = HALF_OPEN
    busy = Task("busy", ENVELOPE, pool, NIL, "", 0, b"", 0)
    busy.current = Attempt(1, "other", b"o", other, 0, 0)
    pool.seat(other, [busy])
    pool.queue.push(Task("waits", ENVELOPE, pool, NIL, "", 0, b"", 0))
    if "short" in why:
        assert not list(pool.fill(0))
        assert pool.again_at <= SECOND_NS
    assert [slots.lot for slots, _ in pool.fill(SECOND_NS)] == ["free"]


# Demand.


def wanted(made: Mesh) -> list[int]:
    return [event.units for event in made["a"].seen(SlotsWanted)]


def mesh(slots: int = 4) -> Mesh:
    made = Mesh("a", "b", parameters=TaskParameters(units=50))
    made.start("a")
    made.start("b", (skill(), slots))
    made.run(10 * MILLISECOND_NS)
    return made


def with_urgent(made: Mesh) -> list[tuple[int, int]]:
    return [(event.units, event.urgent) for event in made["a"].seen(SlotsWanted)]


def test_demand_has_a_cap_and_is_stated_again_only_when_half_the_queue_has_gone() -> None:
    made = mesh()
    made["a"].submit(*[spec() for _ in range(100)])
    made.run(100 * MILLISECOND_NS)
    first, (units, urgent) = with_urgent(made)
    assert (first, units, urgent < 50) == ((50, 100), 50, True)


def test_a_caller_that_sends_one_task_after_another_keeps_its_slot() -> None:
    made = mesh()
    for _ in range(50):
        made["a"].submit(spec())
        made.settle()
        made.run(100 * MILLISECOND_NS)
    assert wanted(made) == [1]
    assert not made["a"].seen(SlotsReturned)


def test_slots_that_stay_idle_are_returned_and_demand_falls_first() -> None:
    made = mesh()
    made["a"].submit(*[spec() for _ in range(4)])
    made.run(SECOND_NS)
    kinds = [
        type(event) for event in made["a"].events if isinstance(event, SlotsWanted | SlotsReturned)
    ]
    assert kinds == [SlotsWanted, SlotsWanted, SlotsReturned]
    assert wanted(made) == [4, 0]
    assert not made.lots
    made.outlast_retention()
    assert made["a"].tasks.deadline() is None


def at_home() -> Mesh:
    """Return a leader that hosts a short skill itself, a second after a burst of its tasks."""
    made = Mesh("a", parameters=TaskParameters(units=50))
    made.start("a", (skill(), 4))
    made.run(10 * MILLISECOND_NS)
    made["a"].submit(*[spec() for _ in range(4)])
    made.run(SECOND_NS)
    return made


def test_one_idle_slot_at_the_leaders_own_peer_is_kept_for_a_while() -> None:
    made = at_home()
    assert (wanted(made)[-1], [lot[2] for lot in made.lots.values()]) == (0, [1])
    made.auction_is_open = False
    (task,) = made["a"].submit(spec())
    made.run(SECOND_NS)
    assert made["a"].settled[task].state == "done"
    made.run(5 * SECOND_NS)
    assert not made.lots


def test_a_kept_slot_goes_back_at_once_if_another_issuer_wants_it() -> None:
    made = at_home()
    ((lot, _),) = made.lots
    made["a"].command(
        SlotsRecalled(lot, skill().name, skill().version, peer_id("a"), 1, if_idle=True)
    )
    assert not made.lots


def test_a_long_skill_keeps_no_idle_slot(monkeypatch) -> None:
    monkeypatch.setattr("protocols.tasks.placement.pools.SHORT_US", 0)
    assert not at_home().lots


def test_of_slots_half_used_the_idle_half_is_returned() -> None:
    made = mesh()
    made["b"].run = hanging
    made["a"].submit(*[spec() for _ in range(4)])
    made.run(20 * MILLISECOND_NS)
    for task_id in made["a"].accepted[:2]:
        made["a"].command(commands.CancelTasks(1, task_id))
    made.run(SECOND_NS)
    assert wanted(made)[-1] == 2
    assert sum(lot[2] for lot in made.lots.values()) == 2


def test_demand_falls_when_tasks_are_cancelled_before_any_slot_came() -> None:
    made = mesh()
    made.auction_is_open = False
    (only,) = made["a"].submit(spec())
    made["a"].command(commands.CancelTasks(1, only))
    made.run(SECOND_NS)
    assert with_urgent(made) == [(1, 1), (1, 0), (0, 0)]
    made.outlast_retention()
    assert made["a"].tasks.deadline() is None


def test_slots_that_come_after_their_task_is_gone_are_returned() -> None:
    made = mesh()
    made["a"].command(SlotsWon("late", "echo", "1", peer_id("b"), 2, 0))
    made.lots[("late", peer_id("a"))] = (peer_id("b"), "echo", 2)
    made.run(SECOND_NS)
    assert [(e.lot, e.slots) for e in made["a"].seen(SlotsReturned)] == [("late", 2)]


def test_a_slot_that_is_called_back_goes_when_its_task_ends_and_takes_no_other() -> None:
    made = Mesh("a", "b")
    made.start("b", (skill(), 2), run=echo(100 * MILLISECOND_NS))
    made.start("a")
    made.run()
    made["a"].submit(*[spec() for _ in range(20)])
    made.run(50 * MILLISECOND_NS)
    ((lot, _),) = made.lots
    made.auction_is_open = False
    made["a"].command(SlotsRecalled(lot, "echo", "1", made["b"].id, 1))
    made.run(20 * MILLISECOND_NS)
    assert not made["a"].seen(SlotsReturned), "its task runs to its end"
    made.run(60 * MILLISECOND_NS)
    assert [e.slots for e in made["a"].seen(SlotsReturned)] == [1]
    made.run(500 * MILLISECOND_NS)
    assert len(made["b"].running) == 1
    made["a"].command(SlotsRecalled(lot, "echo", "1", made["b"].id, 9))
    made["a"].command(SlotsRecalled("another", "echo", "1", made["b"].id, 9))
    made.run(200 * MILLISECOND_NS)
    assert [e.slots for e in made["a"].seen(SlotsReturned)] == [1, 1]


def test_slots_that_are_gone_take_nothing_more_and_what_runs_goes_on() -> None:
    made = mesh(slots=1)
    made["b"].run = hanging
    first, second = made["a"].submit(spec(), spec())
    made.run(20 * MILLISECOND_NS)
    (lot,) = made.lots
    made.auction_is_open = False
    made["a"].command(SlotsLost(lot[0], "echo", "1", peer_id("b"), 1, "lease"))
    assert made["a"].view(first).state == "running"
    assert made["a"].view(second).state == "accepted"
    made["b"].end((peer_id("a"), first, 1), messages.Outcome(first, 1, "ok", NIL, 5))
    made.run(20 * MILLISECOND_NS)
    assert made["a"].settled[first].state == "done"
    assert made["a"].view(second).state == "accepted"


def test_how_long_a_task_took_is_told_beside_what_was_claimed() -> None:
    made = mesh()
    made["a"].command(SlotsWon("lot", "echo", "1", peer_id("b"), 1, 3_000))
    made["b"].command(SlotsGranted("lot", peer_id("a"), "echo", "1", 1))
    made.lots[("lot", peer_id("a"))] = (peer_id("b"), "echo", 1)
    made["a"].submit(spec())
    made.settle()
    assert made["a"].seen(CompletionObserved) == [
        CompletionObserved(peer_id("b"), 3_000, 10_000, "echo", "1")
    ]


# Direct.


def test_a_direct_task_goes_to_its_peer_without_a_lot() -> None:
    made = Mesh("a", "b", "c")
    made.start("a")
    made.start("b", (skill(), 1))
    made.start("c", (skill(), 1), run=echo(100 * MILLISECOND_NS))
    made.run(10 * MILLISECOND_NS)
    ids = made["a"].submit(*[spec(strategy="direct", to=peer_id("c")) for _ in range(60)])
    made.settle()
    assert {made["a"].settled[task_id].producer for task_id in ids} == {peer_id("c")}
    assert not wanted(made)
    assert made["c"].most_running == 1


def test_direct_tasks_beyond_the_workers_queue_come_again_later() -> None:
    made = Mesh("a", "b", "c", founders="abc", partitions=2)
    for name in "ab":
        made.start(name)
    made.start("c", (skill(), 1), run=echo(30 * MILLISECOND_NS))
    made.lead_one_each("ab")
    direct = spec(strategy="direct", to=peer_id("c"))
    for name in "ab":
        made[name].submit(*[direct] * 40)
    made.settle()
    for name in "ab":
        assert {one.state for one in made[name].settled.values()} == {"done"}


def test_a_direct_task_waits_for_its_peer_and_not_for_ever() -> None:
    made = Mesh("a", "b")
    made.start("a")
    made.start("b", (skill(), 1), run=hanging)
    made.run(10 * MILLISECOND_NS)
    direct = spec(strategy="direct", to=peer_id("b"))
    (first,) = made["a"].submit(direct)
    made.run(20 * MILLISECOND_NS)
    made.crash("b")
    made.run(5 * SECOND_NS)
    made.start("b", run=echo())
    made.settle()
    assert made["a"].settled[first].state == "done"
    (second,) = made["a"].submit(direct)
    made.crash("b")
    made.run(40 * SECOND_NS)
    assert (made["a"].settled[second].state, made["a"].settled[second].error_kind) == (
        "dead", "PeerGone",
    )  # fmt: skip


def test_a_direct_task_ends_if_its_peer_comes_back_without_the_skill_and_dies_again() -> None:
    made = Mesh("a", "b")
    made.start("a")
    made.start("b", (skill(), 1), run=hanging)
    made.run(10 * MILLISECOND_NS)
    (task,) = made["a"].submit(spec(strategy="direct", to=peer_id("b")))
    made.run(20 * MILLISECOND_NS)
    made.crash("b")
    made.run(2 * SECOND_NS)
    made.start("b", (skill("other"), 1))
    made.run(5 * SECOND_NS)
    made.crash("b")
    made.run(40 * SECOND_NS)
    assert made["a"].settled[task].error_kind == "PeerGone"


def seen(mean_us: int, interval_us: float) -> Pace:
    pace = Pace()
    pace.observe(32, 32 * mean_us)
    pace.observe_interval(interval_us)
    return pace


def test_a_busy_machine_does_not_make_batches_of_short_tasks_small() -> None:
    assert seen(10, 2_000).window(TARGET_US, 0) >= TARGET_US / (10 + HANDING_US)


def test_a_slot_gets_no_more_than_it_was_seen_to_take() -> None:
    assert seen(10, 100).window(TARGET_US, 0) < seen(10, 50).window(TARGET_US, 0)


def test_long_tasks_are_bound_one_by_one_however_seldom_they_end() -> None:
    assert seen(20_000, 40_000).window(TARGET_US, 0) == 1


def test_a_half_open_peer_gets_its_probe_however_wide_its_window_is():
    pool = Pool(("work", "1", b"", (), ""), TARGET_US, Breakers())
    slots = pool.hold("lot", peer_id("b"), 1, 0)
    slots.window, slots.breaker.state = 16, HALF_OPEN
    task = Task("t", ENVELOPE, pool, NIL, "", 0, b"", 0)
    pool.queue.push(task)
    assert list(pool.fill(0)) == [(slots, [task])]
