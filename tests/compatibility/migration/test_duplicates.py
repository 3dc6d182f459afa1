"""One id is one task after the migration, and a run stays together."""

import msgspec

from mesh.migration.copies import Copy
from mesh.migration.duplicates import merge
from mesh.migration.rows import rows_by_partition, runs_of
from mesh.migration.shards import Source
from protocols.partitions.storage.store import Change
from protocols.tasks.bounds import Account, ScheduleState
from protocols.tasks.ids import keyed_id, partition_of, partition_of_name
from protocols.tasks.rows.tables import forwarding_row, register_row, rows_of
from protocols.tasks.state.schedule import SCHEDULE
from tests.support.releases.old_mesh import call, task

NOW = 1000


def copies_of(*tasks):
    return {each.accepted.task: Copy(each) for each in tasks}


def merged(*sources):
    """All tasks by id, and the new id of each old one."""
    numbered = [Source(bytes([n]), 0, copies_of(*each)) for n, each in enumerate(sources)]
    copies, renamed = merge(numbered, NOW)
    return {name: copy.task for name, copy in copies.items()}, {
        it.task: it.renamed for it in renamed
    }


def test_an_ended_copy_keeps_the_id_and_the_other_becomes_a_dead_letter():
    running = task("k", steps=[call("1", "", "done")])
    tasks, names = merged([running], [task("k", "done")])
    assert tasks["k"].end.state == "done"
    paused = tasks[names["k"]]
    assert (paused.end.state, paused.end.error_kind) == ("dead", "Duplicate")
    assert paused.accepted.task == paused.end.task == names["k"]
    assert (paused.steps, paused.accepted.input) == (running.steps, running.accepted.input)


def test_otherwise_the_copy_that_got_furthest_keeps_it():
    further = task("k", steps=[call("1", "", "done")], accepted=2)
    tasks, _ = merged([task("k")], [further], [task("k", accepted=3)])
    assert tasks["k"] == further
    assert len(tasks) == 3


def test_a_second_result_is_kept_as_it_is():
    tasks, names = merged([task("k", "failed")], [task("k", "done")])
    assert (tasks["k"].end.state, tasks[names["k"]].end.state) == ("done", "failed")


def test_a_copy_that_nobody_wanted_does_not_win():
    unasked = task("k", "cancelled")
    end = msgspec.structs.replace(unasked.end, is_unasked=True)
    tasks, _ = merged([msgspec.structs.replace(unasked, end=end)], [task("k")])
    assert tasks["k"].end is None


def test_a_schedule_that_fires_beats_its_failed_twin():
    firing = task("k", account=Account(fired_wall_ns=5))
    envelope = msgspec.structs.replace(firing.envelope, skill=SCHEDULE)
    tasks, _ = merged([task("k", "failed")], [msgspec.structs.replace(firing, envelope=envelope)])
    assert tasks["k"].end is None


def test_what_only_a_paused_copy_waits_for_stops_with_it():
    run = [
        task("k", steps=[call("1", "child"), call("2", "shared")]),
        task("child", parent="k", askers=[("k", "1")], steps=[call("1", "grandchild")]),
        task("grandchild", parent="child", askers=[("child", "1")]),
        task("shared", parent="k", askers=[("k", "2"), ("", "")]),
    ]
    tasks, names = merged(run, [task("k", "done")])
    assert [tasks[each].end.state for each in ("child", "grandchild")] == ["cancelled"] * 2
    assert tasks["child"].envelope.parent == names["k"]
    assert (tasks["shared"].end, tasks["shared"].askers) == (None, (("", ""),))


def test_a_waiting_step_follows_the_copy_that_keeps_the_id():
    caller = task("caller", steps=[call("1", "k")])
    own = task("k", parent="caller", askers=[("caller", "1")], accepted=2)
    tasks, names = merged([caller, own], [task("k")])
    assert tasks["caller"] == caller
    assert tasks["k"].askers == (("", ""), ("caller", "1"))
    assert (tasks[names["k"]].end.state, tasks[names["k"]].askers) == ("dead", ())


def test_a_finished_step_keeps_the_result_that_it_saw():
    caller = task("caller", steps=[call("1", "k", "done")])
    own = task("k", "done", parent="caller", askers=[("caller", "1")], accepted=2)
    tasks, names = merged([caller, own], [task("k", "done")])
    assert tasks["caller"].steps[0].child == names["k"]
    assert tasks[names["k"]].askers == (("caller", "1"),)


def test_a_run_is_all_that_names_each_other():
    copies = copies_of(
        task("one", steps=[call("1", "shared")]),
        task("two", steps=[call("1", "shared")]),
        task("shared", parent="one"),
        task("schedule", account=Account(schedule=ScheduleState(last_task="fired"))),
        task("fired"),
        task("orphan", parent="forgotten"),
    )
    runs = sorted(sorted(copy.id for copy in run) for run in runs_of(copies))
    assert runs == [["fired", "schedule"], ["one", "shared", "two"], ["orphan"]]


def test_a_run_goes_to_its_roots_partition_and_other_ids_are_forwarded():
    root, *others = (keyed_id("", str(number)) for number in range(20))
    child = next(each for each in others if partition_of(each, 4) != partition_of(root, 4))
    tasks = task(child, parent=root), task(root, steps=[call("1", child)], accepted=2)
    wanted = [set() for _ in range(4)]
    home = partition_of(root, 4)
    wanted[home] |= {Change(*row) for rank, it in enumerate(tasks) for row in rows_of(it, (), rank)}
    wanted[partition_of(child, 4)].add(Change(*forwarding_row(child, home)))
    key = "mesh/budgets/anna"
    wanted[partition_of_name(key, 4)].add(Change(*register_row(key, b"spent")))
    assert list(map(set, rows_by_partition(copies_of(*tasks), {key: b"spent"}, 4))) == wanted
