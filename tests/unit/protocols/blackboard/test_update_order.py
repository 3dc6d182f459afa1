"""A head stays small, and never forgets that an update is too late."""

import pytest

from protocols.blackboard.commands import Edit, StageUpdate, WriteBoard
from protocols.blackboard.update_order import (
    CHAINS_KEPT,
    MARKS_KEPT,
    MARKS_LIMIT,
    Head,
    head_in,
    vector_until,
)
from protocols.blackboard.values.policies import Policies
from protocols.blackboard.values.replica import Replica
from protocols.blackboard.values.staged_updates import STAGED_MS, Place, StagedUpdate, staged_at
from protocols.blackboard.writes.update_ops import update_ops
from protocols.board_vectors import dependencies_in
from protocols.errors import Refused
from protocols.voting.ledger import VALUE_LIMIT
from protocols.wire import encode

NOW_MS = 1_800_000_000_000
WRITER = b"w" * 32
PLACE = Place(WRITER, 1, 1, 1)


def test_a_keys_number_never_falls_when_its_mark_is_dropped():
    head = Head().committed("a/first", None, 0, NOW_MS)
    number = head.last("a/first")
    for other in range(3 * MARKS_KEPT):
        head = head.committed(f"a/{other}", None, 0, NOW_MS)
        assert number <= head.last("a/first") < head.number
    assert len(head.marks) == MARKS_KEPT


def test_unpublished_updates_stay_until_they_have_expired_and_the_fullest_head_fits():
    head = Head()
    for number in range(2 * CHAINS_KEPT):
        head = head.requiring(vector_until([(number.to_bytes(32), 2**60, 2**40)]))
    kept = [int.from_bytes(each.writer) for each in dependencies_in(head.vector)]
    assert kept == list(range(CHAINS_KEPT, 2 * CHAINS_KEPT))
    for number in range(MARKS_LIMIT):
        head = head.committed(f"a/{number}", Place(WRITER, 2**60, 2**40, 3), 0, NOW_MS)
    assert head_in(head.encoded()) == head
    assert len(head.encoded()) <= VALUE_LIMIT
    with pytest.raises(Refused, match="have not been finished"):
        head.committed("a/next", PLACE, 0, NOW_MS)
    assert len(head.committed("a/next", PLACE, 0, NOW_MS + 3 * STAGED_MS).marks) == MARKS_KEPT


@pytest.mark.parametrize("value", [b"", b"\xc1", encode("text"), encode([2**62]), b"\x91" * 5000])
def test_a_value_that_is_no_head_reads_as_an_empty_one(value):
    assert head_in(value) == Head()


def test_a_staged_update_counts_only_for_its_key_from_a_visible_writer_until_it_expires():
    replica, step = Replica(), StageUpdate(StagedUpdate("a/1", "id", "", 1000, b""), True)
    write = WriteBoard(0, (Edit("a/1", "put", encode(7)),), update=step)
    policies = Policies(replica, lambda schema: None, lambda: ())
    for op, encoded in update_ops(replica, write, (WRITER, 1, 1), NOW_MS, policies)[0]:
        replica.apply(op, encoded)
    assert replica.take_changed() == []
    assert staged_at(replica, PLACE, "a/1", NOW_MS).value == encode(7)
    assert staged_at(replica, PLACE, "a/2", NOW_MS) is None
    assert staged_at(replica, PLACE._replace(pieces=2), "a/1", NOW_MS) is None
    assert staged_at(replica, PLACE, "a/1", NOW_MS + STAGED_MS) is None
    replica.mask = lambda key, wall_ms: lambda writer: False
    assert staged_at(replica, PLACE, "a/1", NOW_MS) is None
