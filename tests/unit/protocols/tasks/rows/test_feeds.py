"""Each end of a task has one number in its partition's feeds, whatever happens to the leader."""

import pytest

from protocols.errors import Refused
from protocols.machine import SECOND_NS
from protocols.partitions.commands import Commit
from protocols.partitions.storage.store import Change
from protocols.tasks import commands, events
from protocols.tasks.handlers import ended_runs
from protocols.tasks.messages import EndsTold, EndsWanted, EraseWanted
from protocols.tasks.rows import feeds, tables
from protocols.tasks.rows.feeds import FIRST, LATER, given_between
from tests.support.tasks.feeds import ask, read
from tests.support.tasks.founded_mesh import founded, keeping
from tests.support.tasks.mesh import echo, failing, raw, spec
from tests.support.tasks.paged import in_memory, little_memory

MEBIBYTE = 1024 * 1024


def numbered(made, feed=FIRST, after=0):
    return [(run.number, run.task, run.state) for run in read(made, feed, after)]


def finished(made, *specs):
    tasks = made.submit("w", *specs)
    made.run(3 * SECOND_NS)
    return tasks


def test_ends_are_numbered_in_their_order_and_reading_pages_nothing_in():
    made = founded(parameters=little_memory())
    (first,), (second,) = finished(made, spec(value=1)), finished(made, spec(value="x" * 999))
    assert numbered(made) == [(1, first, "done"), (2, second, "done")]
    (run,) = read(made, after=1)
    assert (run.input, run.result, run.attempts) == (*[bytes(raw("x" * 999))] * 2, 1)
    assert (read(made, after=2), in_memory(made)) == ([], 0)


def test_a_lookup_a_failover_and_a_clock_that_is_behind_change_no_number():
    made = founded(parameters=little_memory())
    (first,) = finished(made, spec())
    made.view(first)
    made.crash("a")
    made.wall_ahead_ns = -3600 * SECOND_NS
    made.elect()
    (second,) = finished(made, spec())
    assert numbered(made) == [(1, first, "done"), (2, second, "done")]


@pytest.mark.parametrize("fails_over", [False, True])
def test_a_redriven_task_keeps_its_first_end_and_has_only_its_newest_later_end(fails_over):
    handlers = [failing()]
    made = founded(lambda peer, job: handlers[-1](peer, job), parameters=little_memory())
    (task,) = finished(made, spec(retries=1))
    (before,) = read(made)
    for handler in (failing(), echo()):
        handlers.append(handler)
        made.send("w", commands.RedriveTasks)
        made.run(3 * SECOND_NS)
    if fails_over:
        made.crash("a")
        made.elect()
    assert (before.state, before.attempts, read(made)) == ("dead", 2, [before])
    assert numbered(made, LATER) == [(2, task, "done")]
    assert read(made, LATER)[0].attempts == 1
    made.send("w", commands.AskAboutRun, EraseWanted(0, task, before.accepted_wall_ns))
    made.run(SECOND_NS)
    assert [key for key in made.rows(0) if key.startswith(feeds.FEEDS)] == [b"j/0", b"j/1"]


def test_an_ended_task_that_was_stored_without_a_number_gets_one_from_the_next_leader():
    earlier = founded()
    (task,) = finished(earlier, spec())
    head = tables.head_decoder.decode(earlier.rows(0)[tables.prefix_of(task) + tables.HEAD])
    made = founded()
    rows = tuple(Change(*row) for row in tables.rows_of(head.task))
    made["a"].partitions.submit(Commit(0, 1, rows), made.clock())
    made.run(SECOND_NS)
    made.crash("a")
    made.elect()
    assert numbered(made) == [(1, task, "done")]


def test_a_number_that_is_not_committed_is_never_told():
    made = founded(echo(SECOND_NS))
    made.submit("w", spec())
    made.run(SECOND_NS // 2)
    made.stall_disks()
    made.run(SECOND_NS)
    assert ask(made) == []
    made.release_disks()
    made.run(SECOND_NS)
    assert [len(each.told.runs) for each in made["w"].seen(events.EndsRead)] == [1]


def test_a_task_that_expires_leaves_a_gap_and_its_number_is_not_used_again():
    made = founded(parameters=keeping(5 * SECOND_NS))
    finished(made, spec(), spec())
    made.run(20 * SECOND_NS)
    assert [key for key in made.rows(0) if key.startswith(feeds.FEEDS)] == [b"j/0"]
    made.crash("a")
    made.elect()
    (told,) = ask(made)
    assert (told.runs, told.reached, told.last) == ((), 2, 2)
    (task,) = finished(made, spec())
    assert numbered(made) == [(3, task, "done")]


def test_a_page_is_limited_in_runs_and_in_bytes(monkeypatch):
    monkeypatch.setattr(ended_runs, "PAGE_RUNS", 3)
    made = founded()
    finished(made, *[spec()] * 4)
    finished(made, *[spec(value="x" * MEBIBYTE)] * 2)
    pages = [ask(made, after=after)[0] for after in (0, 3, 5)]
    assert [(len(page.runs), page.reached) for page in pages] == [(3, 3), (2, 5), (1, 6)]


def test_an_input_that_does_not_fit_beside_its_result_is_left_out(monkeypatch):
    monkeypatch.setattr(ended_runs, "RUN_BYTES", 1500)
    made = founded()
    finished(made, spec(value="x" * 1000))
    assert [(run.input, run.result) for run in read(made)] == [(b"", bytes(raw("x" * 1000)))]


def test_only_the_leader_is_believed_and_without_one_the_request_is_refused():
    made = founded()
    made["w"].receive(made["b"], EndsTold(EndsWanted(1, 0, FIRST, 0), (), 9, 9))
    assert made["w"].seen(events.EndsRead) == []
    made.crash("a")
    with pytest.raises(Refused, match="no leader"):
        made["w"].tasks.submit(commands.ReadEnds(EndsWanted(2, 0, FIRST, 0)), made.clock())


def test_the_numbers_that_a_recovery_skips_were_not_given_out():
    start = feeds.Feeds(None, 1_800_000_000).last[FIRST]
    assert start > feeds.Feeds(None, 1_799_999_999).last[FIRST] + 10**9
    assert [given_between(7, 9), given_between(7, start), given_between(7, start + 3)] == [2, 0, 3]
