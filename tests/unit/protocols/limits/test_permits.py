"""Permits are neither granted twice nor lost, whenever their leaders fail."""

import pytest

from protocols.limits.messages import REGISTER_BYTES, PermitsWanted, SwapAnswer, SwapWanted
from protocols.limits.permit_ledger import SERVED_LIMIT, Entry, Ledger, Waiter, ledger_of
from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.tasks.messages import PARTITIONS_LIMIT, CancelJobs
from tests.support.tasks.attempt import Attempt
from tests.support.tasks.founded_mesh import founded
from tests.support.tasks.mesh import echo, hanging, spec
from tests.support.tasks.paged import with_terms


def limited(run=hanging, limit=1, **fields):
    hosted = ((with_terms("echo", concurrency=limit), 400),)
    made = founded(run, hosted=hosted, partitions=3, **fields)
    made.lead_one_each("abc")
    return made


def submit(made, partition):
    (task,) = made.submit("w", spec(key=made.key_in(partition)))
    made.run(100 * MILLISECOND_NS)
    return task


def rows(made):
    every = [key for number in range(3) for key in made.rows(number)]
    return [key for key in every if key.startswith((b"P/", b"r/mesh/permits/"))]


def drop(made, kind):
    made.drop = lambda sender, to, message: isinstance(message, kind)


def away_from_register(made):
    """Return the two partitions that do not have the register."""
    task = submit(made, 0)
    found = [n for n in range(3) if not any(b"mesh/permits/" in key for key in made.rows(n))]
    Attempt(made, task).end("ok")
    made.run()
    return found


def test_a_permit_passes_between_leaders_without_a_poll_and_leaves_nothing():
    made = limited(echo(150 * MILLISECOND_NS))
    tasks = [submit(made, n % 3) for n in range(6)]
    made.run(SECOND_NS)
    assert [job.task for job in made["w"].started] == tasks
    assert rows(made) == []


def test_more_permits_than_one_swap_grants_are_all_used():
    made = limited(limit=300)
    made.submit("a", *[spec(value=n) for n in range(320)])
    made.run(SECOND_NS)
    assert len(made["w"].started) == 300


@pytest.mark.parametrize("lost", [SwapWanted, SwapAnswer])
def test_a_leader_that_dies_between_its_commit_and_its_swap_leaks_nothing(lost):
    made = limited()
    one, other = away_from_register(made)
    if lost is SwapWanted:  # The register never hears of the release.
        holder = Attempt(made, submit(made, one))
        drop(made, lost)
        holder.end("ok")
    else:  # The leader never hears of the grant.
        made.drop = lambda sender, to, message: isinstance(message, lost) and message.value
        made.cancel("w", submit(made, one))
    made.run(100 * MILLISECOND_NS)
    assert len(rows(made)) == 1
    made.crash("abc"[one])
    drop(made, ())
    waiter = submit(made, other)
    made.run_until(lambda: made.starts(waiter), 15 * SECOND_NS)


def test_a_running_task_keeps_its_permit_across_a_failover():
    made = limited()
    holder, waiter = submit(made, 0), submit(made, 1)
    made.crash("a")
    made.run(20 * SECOND_NS)
    assert (made.starts(holder), made.starts(waiter)) == (1, 0)


def test_a_cancelled_handler_keeps_its_permit_until_it_has_stopped():
    made = limited()
    holder, waiter = submit(made, 0), submit(made, 1)
    drop(made, CancelJobs)
    made.cancel("w", holder)
    made.run(10 * SECOND_NS)
    assert not made.starts(waiter)
    drop(made, ())
    made.run_until(lambda: made.starts(waiter), 10 * SECOND_NS)


def test_a_leader_that_does_not_take_its_turn_is_passed_over():
    made = limited()
    holder, deaf = Attempt(made, submit(made, 0)), submit(made, 1)
    made.run(15 * SECOND_NS)
    later = submit(made, 0)
    drop(made, PermitsWanted)
    holder.end("ok")
    made.run(4 * SECOND_NS)
    assert (made.starts(deaf), made.starts(later)) == (0, 1)
    Attempt(made, later).end("ok")
    made.run_until(lambda: made.starts(deaf), 10 * SECOND_NS)


def test_the_largest_ledger_fits_into_a_register_with_all_its_counts():
    waiters = [Waiter(-100, b"four", -32, -(2**40), 2**62)] * 16
    entries = {n: Entry(2**61, 2**15, waiters.copy(), 2**42) for n in range(PARTITIONS_LIMIT)}
    value = Ledger(10_000, entries, (b"four",) * SERVED_LIMIT).encoded()
    assert len(value) <= REGISTER_BYTES
    assert [entry.held for entry in ledger_of(value).entries.values()] == [2**15] * PARTITIONS_LIMIT
