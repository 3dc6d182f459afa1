"""A long history is looked up, loaded and deleted in portions, which have eight steps here."""

import pytest

from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.tasks.bounds import Terms
from protocols.tasks.messages import AWAY
from protocols.tasks.paging import loading
from protocols.tasks.rows import tables
from protocols.tasks.rows.deletion import DELETING
from protocols.tasks.rows.rows import PartitionRows
from tests.support.tasks.attempt import Attempt
from tests.support.tasks.erasing import child_of, known
from tests.support.tasks.feeds import read
from tests.support.tasks.founded_mesh import founded
from tests.support.tasks.handlers import note, timed
from tests.support.tasks.mesh import Mesh, hanging, raw, spec
from tests.support.tasks.paged import in_memory, is_paged_out, little_memory, push_out

PLACES = [str(number) for number in range(60, 0, -1)]
RETENTION_NS = 20 * SECOND_NS


def mesh():
    ages = {"runs_age_ns": RETENTION_NS, "keys_age_ns": RETENTION_NS, "least_age_ns": SECOND_NS}
    return founded(hanging, parameters=little_memory(**ages))


def long_run(made):
    flow = Attempt(made, *made.submit("w", spec("flow", key="long")))
    for place in PLACES:
        flow.begin(note(place, place))
    return flow


def values(made, task):
    return [(place, step.value) for place, step in Attempt(made, task).history().items()]


@pytest.fixture
def steps_read(monkeypatch):
    """How many rows of steps each input has scanned."""
    counts, scan, step = [0], PartitionRows._scan, Mesh._step_of  # noqa: SLF001

    def scanned(*arguments):
        rows = scan(*arguments)
        counts[-1] += sum(b"\0s" in key for key, _ in rows)
        return rows

    monkeypatch.setattr("protocols.tasks.rows.rows.PAGE_ROWS", 9)
    monkeypatch.setattr(PartitionRows, "_scan", scanned)
    monkeypatch.setattr(Mesh, "_step_of", lambda *a: counts.append(0) or step(*a))
    return counts


@pytest.mark.parametrize("woken_by", ["sleep", "cancel", "failover"])
def test_a_long_history_is_loaded_in_portions_and_in_order(woken_by, steps_read, monkeypatch):
    monkeypatch.setattr("protocols.tasks.rows.partition.Partition.check", lambda *_: None)
    made = mesh()
    flow = long_run(made)
    if woken_by == "failover":
        made.crash("a")
        made.elect()
    else:
        flow.begin(timed("61", "sleep", 9000))
        flow.end(AWAY, ["61"])
        push_out(made, flow.task)
    if woken_by == "cancel":
        made.cancel("w", flow.task)
        assert made.leader().view(flow.task).step_count == 61
    else:
        assert values(made, flow.task)[:60] == [(place, raw(place)) for place in PLACES]
    assert sum(steps_read) >= 60
    assert max(steps_read) < 20


def test_a_step_of_several_rows_is_loaded_and_deleted(monkeypatch):
    monkeypatch.setattr(tables, "PIECE_BYTES", 1000)
    made = mesh()
    flow = long_run(made)
    flow.begin(note("61", "x" * 2500))
    made.lead("b")
    assert values(made, flow.task)[-1] == ("61", raw("x" * 2500))
    flow.end("anew")
    assert not [key for key in made.rows() if b"\0s" in key]


def test_a_history_is_read_at_once_if_too_many_are_being_read(monkeypatch):
    monkeypatch.setattr(loading, "READERS_LIMIT", 0)
    made = mesh()
    flow = long_run(made)
    flow.end()
    made.run(3 * SECOND_NS)
    began = made.now
    made.cancel("w", flow.task)
    assert (in_memory(made), made.now - began < 50 * MILLISECOND_NS) == (1, True)


def test_a_lookup_reads_only_the_steps_that_it_shows(monkeypatch):
    for module in ("state.waiting", "operations.queries"):
        monkeypatch.setattr(f"protocols.tasks.{module}.STEPS_SHOWN", 5)
    made = mesh()
    flow = long_run(made)
    flow.end()
    before = made.view(flow.task)
    made.run(3 * SECOND_NS)
    decoded, read_task = [], tables.read_task
    monkeypatch.setattr(tables, "read_task", lambda *a: decoded.append(len(a[1])) or read_task(*a))
    assert (made.view(flow.task), made.leader().view(flow.task).step_count) == (before, 60)
    assert (before.step_count, len(before.steps), set(decoded)) == (60, 5, {6})


def half_deleted(made):
    """Return a run with children that has expired, and of which only some rows are deleted."""
    flow = long_run(made)
    for place in ("61", "62", "63"):
        child_of(made, flow, place).end()
    flow.end()
    made.run(RETENTION_NS - SECOND_NS)
    made.run_until(lambda: DELETING in made.rows())
    assert len([key for key in made.rows() if b"\0s" in key]) > 30
    return flow.task


def is_empty(made):
    return not [key for key in made.rows() if key.startswith((tables.TASKS, DELETING, b"e/"))]


@pytest.mark.parametrize("fails_over", [False, True])
def test_the_deletion_of_a_half_deleted_history_is_finished(fails_over):
    made = mesh()
    half_deleted(made)
    if fails_over:
        made.crash("a")
        made.elect()
    made.run(3 * SECOND_NS)
    assert is_empty(made)


@pytest.fixture
def stuck(monkeypatch):
    """A mesh whose deletion of a run makes no progress, and that run."""
    made = mesh()
    task = half_deleted(made)
    monkeypatch.setattr("protocols.tasks.paging.expiry.Expiry.expire", lambda *_: 2**62)
    return made, task


def test_nobody_sees_a_part_of_a_run_that_is_being_deleted(stuck):
    made, task = stuck
    assert (made.look_up("w", task).view, known(made), read(made)) == (None, set(), [])
    assert DELETING in made.rows()


def test_a_new_task_under_the_same_key_has_none_of_the_old_steps(stuck):
    made, task = stuck
    assert made.submit("w", spec("flow", key="long")) == [task]
    made.lead("b")
    assert (made.view(task).steps, made.view(task).children) == ((), ())
    assert DELETING not in made.rows()


def test_a_new_task_under_the_id_of_a_head_that_is_gone_is_not_hidden():
    made = mesh()
    made.submit("w", spec(terms=Terms(delay_ms=900_000)))
    flow = Attempt(made, *made.submit("w", spec("flow", key="k")))
    for place in PLACES:
        child_of(made, flow, place).end()
    flow.end()
    made.run(3 * SECOND_NS)
    made.cancel("w", flow.task)  # It is loaded, and leaves again as the head of its family.
    made.run_until(lambda: tables.prefix_of(flow.task) + tables.HEAD not in made.rows())
    assert DELETING in made.rows()
    (task,) = made.submit("w", spec("flow", key="k", terms=Terms(delay_ms=50_000)))
    assert is_paged_out(made, task)
    assert made.look_up("w", task).view is not None
