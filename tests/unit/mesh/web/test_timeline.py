"""Lanes, the critical path and the folded axis."""

import pytest

from mesh.definitions.quantities import exact_duration
from mesh.local.values.step_summaries import Operation, Summary, lane_id, summary_row
from mesh.web.timeline import Axis, tree_of


def task(name, begin, end, *attempts, parent="top", journal=()):
    history = [
        {"attempt": at, "peer": f"p{at}", "lot": None, "message": ""}
        | dict(zip(("started", "ended", "status"), attempt, strict=True))
        for at, attempt in enumerate(attempts or [(begin, end, "ok")], 1)
    ]
    return {
        "task": name, "skill": f"{name}@1", "trace": None, "parent": parent, "custodian": "p1",
        "accepted": begin, "settled": end, "state": "done", "history": history, "journal": journal,
    }  # fmt: skip


def tree(*tasks, now=0):
    return tree_of("top", {each["task"]: each for each in tasks}, {}, now)


def drawn(lane):
    return [(each.begin, each.end, each.kind, each.peer) for each in lane.stretches]


ASKED = {
    "kind": "ask",
    "place": "3",
    "label": "Go?",
    "state": "done",
    "begun": 20,
    "ended": 3620,
    "by": None,
}
RUN = tree(
    task("top", 10, 3622, (10, 21, "away"), (3620, 3622, "ok"), parent=None, journal=[ASKED]),
    task("quick", 11, 14),
    task("slow", 11, 17, (12, 14, "failed"), (15, 17, "ok")),
    task("last", 17, 20),
)


def test_attempts_stand_beside_each_other_with_the_waits_between():
    assert drawn(RUN.below[1]) == [
        (11, 12, "waiting", ""),
        (12, 14, "failed", "p1"),
        (14, 15, "waiting", ""),
        (15, 17, "working", "p2"),
    ]


def test_a_task_waits_while_its_calls_and_questions_are_open():
    assert drawn(RUN) == [
        (10, 11, "working", "p1"),
        (11, 3620, "waiting", ""),
        (3620, 3622, "working", "p2"),
    ]


def test_a_timeout_around_work_is_no_wait_and_a_withdrawn_step_is_not_critical():
    limit = {**ASKED, "kind": "sleep", "label": "time limit", "role": "timeout", "withdrawn": True}
    root = tree(task("top", 10, 15, journal=[{**limit, "begun": 11, "ended": 14}]))
    assert drawn(root) == [(10, 15, "working", "p1")]
    (lane,) = root.below
    assert (lane.name, lane.state) == ("timeout of the event loop", "withdrawn")
    assert not lane.is_critical


def test_a_refused_attempt_counts_as_waiting():
    root = tree(task("top", 10, 15, (10, 14, "refused"), (14, 15, "ok")))
    assert drawn(root) == [(10, 14, "waiting", ""), (14, 15, "working", "p2")]


def test_the_critical_path_leaves_out_what_nobody_waited_for():
    critical = [lane.name for lane, _ in RUN.walk() if lane.is_critical]
    assert critical == ["top", "slow", "last", "question: Go?"]


def test_an_hour_in_which_nobody_works_is_folded():
    axis = Axis(RUN, is_folded=True)
    assert axis.folds == [(20, 3620)]
    assert (axis.place(10), axis.place(3622)) == (0, 100)
    assert axis.place(20) > 70 > 1 > Axis(RUN, is_folded=False).place(20)


@pytest.mark.parametrize(
    ("root", "is_folded", "labels"),
    [
        (RUN, True, ["0", "5 s", "10 s"]),
        (RUN, False, ["0", "15 min", "30 min", "45 min"]),
        (
            tree(task("top", 10, 12.3, (10, 12.3, "ok"))),
            True,
            ["0", "500 ms", "1 s", "1.5 s", "2 s"],
        ),
        (
            tree(task("top", 0.5, 3750.5, (3740.5, 3750.5, "ok"))),
            True,
            ["0", "1 h 2 min 22 s", "1 h 2 min 24 s", "1 h 2 min 26 s", "1 h 2 min 28 s"],
        ),
    ],
)
def test_the_ticks_of_the_axis_are_at_round_times(root, is_folded, labels):
    axis = Axis(root, is_folded)
    ticks = axis.ticks(6)
    assert [exact_duration(each / 1000) for each in ticks] == labels
    assert [*ticks.values()] == [axis.place(root.begin + each / 1000) for each in ticks]


@pytest.mark.parametrize(("now", "worked"), [(15, 5), (10, 0), (3, 0)])
def test_a_running_task_reaches_to_now_even_if_the_viewers_clock_is_behind(now, worked):
    root = tree(task("top", 10, None, (10, None, "running")), now=now)
    assert root.spent("working") == worked
    assert Axis(root, is_folded=True).place(10) == 0


def test_nodes_are_ordered_by_their_start_and_contain_their_questions():
    def recorded(name, reading, ended):
        scope = (("graph", "g", lane_id("1.")), ("node", name, lane_id(f"1.@{name}.")))
        node = Operation("node", name, scope, ago_us=10**6, elapsed_us=10**6, clock=(1, reading))
        step = {**ASKED, "kind": "note", "place": f"1.@log.{reading}", "ended": ended}
        return step | summary_row(Summary(scope[:1], True, (node,)), ended)

    asked = {**ASKED, "place": "1.@second.1", "begun": 12.2, "ended": 12.4}
    journal = [recorded("first", 501, 15), recorded("second", 502, 13), asked]
    root = tree(task("top", 10, 30, parent=None, journal=journal))
    assert [(lane.name, depth, lane.begin) for lane, depth in root.walk()][1:] == [
        ("g", 1, 11), ("first", 2, 11), ("second", 2, 12), ("question: Go?", 3, 12.2),
    ]  # fmt: skip


@pytest.mark.parametrize(("state", "last"), [("done", "working"), ("failed", "failed")])
def test_a_step_waits_between_its_tries(state, last):
    step = {**ASKED, "kind": "note", "state": state, "begun": 11, "ended": 15}
    pause = {**ASKED, "kind": "sleep", "role": "retry", "place": "3#r1", "begun": 12, "ended": 14}
    lane = tree(task("top", 10, 15, journal=[pause, step])).below[0]
    assert drawn(lane) == [(11, 12, "failed", ""), (12, 14, "waiting", ""), (14, 15, last, "")]


@pytest.mark.parametrize(("around", "shown"), [("graph", []), ("node", ["g", "step: now"])])
def test_a_clock_step_is_shown_only_if_the_users_code_made_it(around, shown):
    step = {**ASKED, "kind": "note", "label": "now"} | summary_row(Summary(((around, "g", 1),)), 21)
    root = tree(task("top", 10, 30, journal=[step]))
    assert [lane.name for lane, depth in root.walk() if depth] == shown
