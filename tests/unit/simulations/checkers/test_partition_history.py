"""The history of the partitions accepts what the guarantees allow, and nothing else."""

import pytest

from protocols.partitions.routes import FIRST_GENERATION, Generation
from protocols.partitions.storage.store import LAST_KEY, ChangeRows, Row, Write
from simulations.models.partition_history import History
from simulations.world.world import Violation

SECOND_GENERATION = Generation(2, 7)


def head(number):
    return b"<head %d>" % number if number else None


def lead(history, term, at=0, generation=FIRST_GENERATION):
    session = history.start(f"peer-{term}", 0, generation, term)
    history.read_head(session, head(at))
    return session


def write(history, session, number, disks="ab"):
    changes = history.write(session, number, {b"a": b"%d" % number})
    for disk in disks:
        history.synced(disk, Write((ChangeRows(1, changes),), sync=True))


def acknowledge(history, session, number, copies=2):
    write(history, session, number)
    history.committed(session, number, copies)


def read(history, session, number):
    history.write(session, number, {})
    history.committed(session, number, 1)


@pytest.fixture
def history():
    return History(1)


@pytest.mark.parametrize("inherited", [1, 2, 3])
def test_any_prefix_of_the_unreported_commits_may_survive(history, inherited):
    first = lead(history, 2)
    acknowledge(history, first, 1)
    write(history, first, 2)
    write(history, first, 3)
    history.end(first, proposed=3)
    acknowledge(history, lead(history, 3, at=inherited), 4)
    assert history.latest(0).parent.number == inherited


def test_a_leader_that_lacks_an_acknowledged_commit_is_noticed(history):
    acknowledge(history, lead(history, 2), 1)
    with pytest.raises(Violation, match="acknowledged-commits-survive"):
        lead(history, 3)


def test_a_deposed_leader_may_report_only_what_began_before_its_successor_committed(history):
    first = lead(history, 2)
    write(history, first, 1)
    history.write(first, 2, {})
    acknowledge(history, lead(history, 3, at=1), 3)
    history.committed(first, 2, 2)
    with pytest.raises(Violation, match="partitions-are-linearizable"):
        read(history, first, 4)


def test_two_leaders_that_both_commit_are_noticed(history):
    first, second = lead(history, 2), lead(history, 3)
    write(history, first, 1)
    acknowledge(history, second, 2)
    with pytest.raises(Violation, match="partitions-are-linearizable"):
        history.committed(first, 1, 2)


def test_a_second_leader_of_a_term_is_noticed(history):
    lead(history, 2)
    with pytest.raises(Violation, match="one-leader-per-term"):
        lead(history, 2)


def test_a_refused_commit_that_is_read_is_noticed(history):
    session = lead(history, 2)
    write(history, session, 1)
    history.refused(session)
    with pytest.raises(Violation, match="void-commits-have-no-effect"):
        history.read_head(session, head(1))


@pytest.mark.parametrize("order", [1, -1])
def test_a_disowned_commit_that_is_read_is_noticed_in_either_order(history, order):
    first = lead(history, 2)
    write(history, first, 1)
    earlier, later = [lambda: history.end(first, 0), lambda: lead(history, 3, at=1)][::order]
    earlier()
    with pytest.raises(Violation, match="void-commits-have-no-effect"):
        later()


def test_half_a_commit_is_noticed(history):
    session = lead(history, 2)
    write(history, session, 1)
    history.read_rows(session, b"", LAST_KEY, 9, [Row(b"a", b"1"), Row(b"m", head(1))])
    with pytest.raises(Violation, match="commits-are-atomic"):
        history.read_rows(session, b"", LAST_KEY, 9, [Row(b"m", head(1))])


def test_more_copies_than_disks_are_noticed(history):
    with pytest.raises(Violation, match="copies-are-real"):
        acknowledge(history, lead(history, 2), 1, copies=3)


@pytest.mark.parametrize(
    ("copies", "disks_lost", "is_held", "may_be_lost"),
    [(1, 1, False, True), (2, 1, False, False), (2, 2, False, True), (2, 2, True, False)],
)
def test_what_a_recovery_may_lose(history, copies, disks_lost, is_held, may_be_lost):
    acknowledge(history, lead(history, 2), 1, copies)
    history.disks_lost += disks_lost
    history.recover(0, [history.latest(0)] if is_held else [])
    if may_be_lost:
        acknowledge(history, lead(history, 3, generation=SECOND_GENERATION), 2)
    else:
        with pytest.raises(Violation, match="acknowledged-commits-survive"):
            lead(history, 3, generation=SECOND_GENERATION)
