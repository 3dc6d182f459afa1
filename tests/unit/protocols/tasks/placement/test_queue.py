"""Who goes first, and that nobody waits for ever: laws of the queue."""

from collections import defaultdict

import pytest
from hypothesis import given
from hypothesis import strategies as st

from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.signals import AGEING
from protocols.tasks.messages import NIL
from protocols.tasks.parameters import PARKED_SPARE
from protocols.tasks.placement.breakers import Breakers
from protocols.tasks.placement.queue import PARKED_LANES_LIMIT, Queue
from protocols.tasks.placement.scheduler import Pool
from protocols.tasks.records import Envelope
from protocols.tasks.state.task import CANCELLED, FINISHED, RUNNING, Task
from tests.support.tasks.mesh import Mesh, echo, skill, spec

POOL = Pool(("work", "1", b"", (), ""), 4_000, Breakers())


def task(
    name: str, priority: int = 0, depth: int = 0, weight: int = 0, submitter: str = ""
) -> Task:
    envelope = Envelope(
        "work", "1", "auction", b"", 0, 0, 2, priority, 0, "", "", depth, "default", "", (),
        submitter,
    )  # fmt: skip
    return Task(name, envelope, POOL, NIL, "", weight, b"", 0)


def drained(queue: Queue) -> list[str]:
    names = []
    while (popped := queue.pop()) is not None:
        popped.state = RUNNING
        names.append(popped.id)
    return names


def test_the_queue_goes_by_priority_depth_weight_and_age() -> None:
    queue = Queue()
    for each in (
        task("plain-1"), task("low", priority=-1), task("short", weight=10), task("plain-2"),
        task("long", weight=99), task("child", depth=1), task("urgent", priority=1),
        task("grandchild", depth=2), task("short-2", weight=10),
    ):  # fmt: skip
        queue.push(each)
    expected = [
        "urgent", "grandchild", "child", "long", "short", "short-2", "plain-1", "plain-2", "low",
    ]  # fmt: skip
    assert [each.id for each in queue.upcoming()] == expected
    assert drained(queue) == expected


def test_a_task_that_had_a_slot_leads_its_lane_and_what_was_put_back_keeps_its_place() -> None:
    queue = Queue()
    for name in ("x", "y", "z"):
        queue.push(task(name))
    popped = [queue.pop(), queue.pop()]
    queue.push_front(task("lost"))
    queue.put_back([each for each in popped if each is not None])
    assert drained(queue) == ["x", "y", "lost", "z"]


def test_settled_tasks_are_passed_over_and_do_not_pile_up() -> None:
    queue = Queue()
    stays = task("stays")
    queue.push(stays)
    for index in range(30):
        gone = task(str(index), depth=index % 2)
        queue.push(gone)
        queue.remove(gone)
        gone.state = CANCELLED
    assert len(queue) == 1
    assert queue.children == 0
    assert gone not in queue
    assert drained(queue) == ["stays"]


def filled(*tasks: Task) -> Queue:
    queue = Queue()
    for each in tasks:
        queue.push(each)
    return queue


def park(queue, count, submitter=""):
    for _ in range(count):
        queue.note_parked(task("parent", submitter=submitter))


def test_submitters_take_turns_whoever_came_first() -> None:
    queue = filled(
        *[task(f"many-{number}", submitter="many") for number in range(4)],
        task("single", submitter="single"),
        *[task(f"few-{number}", submitter="few") for number in range(2)],
    )
    expected = ["many-0", "single", "few-0", "many-1", "few-1", "many-2", "many-3"]
    assert [each.id for each in queue.upcoming()] == expected
    assert drained(queue) == expected


def test_lower_priorities_get_a_turn_at_a_fixed_interval() -> None:
    queue = filled(
        *[task(f"high-{number}", priority=9) for number in range(100)],
        task("low", priority=-9),
        task("middle"),
    )
    order = drained(queue)
    assert sorted([order.index("low"), order.index("middle")]) == [AGEING - 1, 2 * AGEING - 1]


@pytest.mark.parametrize("depth", [0, 1])
def test_a_higher_priority_does_not_starve_children(depth: int) -> None:
    higher = [task(f"high-{number}", priority=5, depth=depth) for number in range(50)]
    assert drained(filled(*higher, task("child", depth=1))).index("child") == AGEING - 1


def test_a_saturated_pool_does_not_starve_the_children_of_a_lower_priority() -> None:
    higher = [task(f"high-{number}", priority=5, depth=1) for number in range(50)]
    queue = filled(*higher, task("plain"), task("child", depth=1))
    park(queue, PARKED_SPARE)
    order = [each.id for each in iter(lambda: queue.pop(is_saturated=True), None)]
    assert (order.index("child"), len(order)) == (AGEING - 1, 51)


@pytest.mark.parametrize("phase", [0, 1])
@pytest.mark.parametrize(("share", "within"), [("other", 4 * AGEING), ("", 2 * AGEING**2)])
def test_a_pool_that_is_saturated_every_other_time_starves_nobody(phase, share, within):
    children = [task("child", priority=number % 2, depth=1) for number in range(2 * within)]
    queue = filled(*children, task("plain", submitter=share))
    park(queue, PARKED_SPARE, share)
    taken = [queue.pop(is_saturated=number % 2 == phase) for number in range(within)]
    assert "plain" in [each.id for each in taken]


def test_children_do_not_starve_others_either() -> None:
    queue = filled(*[task(f"child-{number}", depth=1) for number in range(50)], task("plain"))
    assert drained(queue).index("plain") == AGEING - 1


def test_tasks_that_settled_while_they_waited_take_nobodys_turn() -> None:
    gone = [task(f"gone-{number}", submitter="a") for number in range(3)]
    queue = filled(*gone, task("a", submitter="a"), task("b", submitter="b"))
    for each in gone:
        queue.remove(each)
        each.state = FINISHED[0]
    assert drained(queue) == ["a", "b"]


def test_removal_keeps_lanes_and_turns() -> None:
    gone = [task(f"gone-{number}", submitter="a") for number in range(5)]
    kept = [task("a-1", submitter="a"), task("b-1", submitter="b"), task("a-2", submitter="a")]
    queue = filled(*gone, *kept, task("low", priority=-1))
    for each in gone:
        queue.remove(each)
        each.state = FINISHED[0]
    assert drained(queue) == ["a-1", "b-1", "a-2", "low"]


WAITING = st.lists(
    st.tuples(st.integers(-2, 2), st.sampled_from("abcd"), st.integers(0, 3)), max_size=120
)


@given(WAITING)
def test_all_leave_once_and_turns_are_fair_within_a_priority(
    drawn: list[tuple[int, str, int]],
) -> None:
    tasks = [
        task(str(number), priority=priority, submitter=submitter, weight=weight)
        for number, (priority, submitter, weight) in enumerate(drawn)
    ]
    queue = filled(*tasks)
    order = drained(queue)
    assert sorted(order) == sorted(each.id for each in tasks)
    by_id = {each.id: each.envelope for each in tasks}
    for priority in {each.envelope.priority for each in tasks}:
        served: dict[str, int] = defaultdict(int)
        left: dict[str, int] = defaultdict(int)
        for each in tasks:
            if each.envelope.priority == priority:
                left[each.envelope.submitter] += 1
        for name in (name for name in order if by_id[name].priority == priority):
            served[by_id[name].submitter] += 1
            left[by_id[name].submitter] -= 1
            waiting = [served[submitter] for submitter in left if left[submitter]]
            assert max(served.values()) <= min(waiting, default=len(tasks)) + 1


@given(WAITING)
def test_whoever_is_first_in_its_lane_leaves_within_a_bound(
    drawn: list[tuple[int, str, int]],
) -> None:
    tasks = [
        task(str(number), priority=priority, submitter=submitter)
        for number, (priority, submitter, _) in enumerate(drawn)
    ]
    order = drained(filled(*tasks))
    levels = len({each.envelope.priority for each in tasks})
    lanes = len({(each.envelope.priority, each.envelope.submitter) for each in tasks})
    seen: set[tuple[int, str]] = set()
    for each in tasks:
        lane = (each.envelope.priority, each.envelope.submitter)
        if lane not in seen:
            seen.add(lane)
            assert order.index(each.id) < AGEING * max(1, levels) * lanes + lanes


def test_a_single_call_beside_a_long_map_is_served_at_once() -> None:
    made = Mesh("a", "b")
    made.start("a")
    made.start("b", (skill(), 2), run=echo(10 * MILLISECOND_NS))
    made.run(10 * MILLISECOND_NS)
    made["a"].submit(*[spec(submitter="map") for _ in range(600)])
    made.run(SECOND_NS)
    (single,) = made["a"].submit(spec(submitter="single"))
    begin = made.now
    made.run_until(lambda: single in made["a"].settled)
    assert made.now - begin < 100 * MILLISECOND_NS
    assert made["a"].view(single).state != RUNNING


def test_tasks_that_have_ended_do_not_use_up_the_turns_of_a_low_priority() -> None:
    queue = Queue()
    gone = [task(f"gone-{number}") for number in range(5)]
    for each in (*gone, task("low"), *[task("high", priority=1) for _ in range(2 * AGEING)]):
        queue.push(each)
    for each in gone:
        queue.remove(each)
        each.state = "expired"
    assert [each.id for each in iter(queue.pop, None)].index("low") == AGEING - 1


@pytest.mark.parametrize("depth", [0, 1, 2])
def test_children_and_woken_tasks_wait_for_their_priority_and_their_turn(depth):
    queue = Queue()
    for _ in range(5):
        queue.push_front(task("big", depth=depth, submitter="big"))
    queue.push(task("small", depth=1, submitter="small"))
    queue.push(task("urgent", priority=1, submitter="big"))
    assert drained(queue)[:3] == ["urgent", "big", "small"]


def test_saturation_holds_only_lanes_with_parked_tasks_until_there_are_too_many():
    queue = filled(task("held", submitter="0"), task("a", submitter="a"), task("b", submitter="b"))
    parked = [task("parent", submitter=str(number)) for number in range(PARKED_LANES_LIMIT)]
    for each in parked[:-1]:
        queue.note_parked(each)
    assert (queue.unheld, queue.pop(True).id) == (2, "a")
    queue.note_parked(parked[-1])
    assert (queue.unheld, queue.pop(True)) == (0, None)
    queue.note_unparked(parked[0])
    assert queue.pop(True).id == "held"


@given(st.randoms(use_true_random=True))
def test_a_look_ahead_shows_the_order_in_which_tasks_leave(rng):
    queue, draw = Queue(), rng.randrange
    for number in range(draw(400)):
        each = task(str(number), draw(3), draw(4), draw(2), rng.choice("aaab"))
        rng.choice((queue.push, queue.push_front))(each)
        if not draw(4):
            queue.pop()
    assert [each.id for each in queue.peek(400)] == drained(queue)


def test_newcomers_go_before_the_share_served_last_but_cannot_starve_it():
    queue, order = filled(*[task("big", submitter="big") for _ in range(3)]), []
    for number in range(5):
        order.append(queue.pop().id)
        queue.push(task("new", submitter=str(number)))
    assert order[:3] == ["big", "new", "big"]


@pytest.mark.parametrize("depth", [0, 1])
def test_tasks_of_one_kind_keep_their_places_when_another_kind_comes_and_goes(depth):
    queue = Queue()
    for _ in range(2):
        alike = [task(name, depth=depth) for name in "abcd"]
        for each in alike[:3]:
            queue.push(each)
        assert (queue.pop(), queue.children, queue.urgent) == (alike[0], 2 * depth, 2)
        queue.push(task("other", submitter="other"))
        queue.push(alike[3])
        queue.remove(alike[2])
        assert (len(queue), queue.children, alike[1] in queue) == (3, 2 * depth, True)
        assert drained(queue) == ["other", "b", "d"]


@pytest.mark.parametrize(("others", "allowed"), [(1, PARKED_SPARE), (15, 4)])
def test_a_lane_of_a_saturated_pool_is_held_only_with_its_part_of_the_parked_tasks(others, allowed):
    queue = filled(waiting := task("waiting"))
    for number in range(others):
        park(queue, 40, str(number))
    park(queue, allowed - 1)
    assert (queue.unheld, queue.head(True), queue.holds(waiting)) == (1, waiting, False)
    park(queue, 1)
    assert (queue.unheld, queue.head(True), queue.holds(waiting)) == (0, None, True)
