"""Tries of one write count once, in whatever order the replicas merge and compact them."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from protocols.blackboard.commands import Once
from protocols.blackboard.values.receipts import is_receipt
from protocols.blackboard.writes.edits import OpBuilder
from tests.support.protocols.board_values import Writer, edit

KEYS = {"increment": "a/counter", "append": "a/log", "deposit": "a/pheromone"}
WRITERS, READ_MS = st.integers(0, 2), 1000


def histories(*more):
    kinds = st.sampled_from(["try", "try", "try", "plain", "sync", "correct", *more])
    return st.lists(st.tuples(kinds, WRITERS, st.integers(1, 4)), max_size=25)


def correct(writer):
    builder = OpBuilder(writer.replica, writer.id, 1, writer.next, 0)
    for surplus, holding in writer.replica.uncorrected(0):
        builder.correct(surplus, holding)
    writer.next += len(builder.ops)
    writer.take(builder.ops)


def play(history):
    """Return the replicas, and the amounts that a machine without retries would have added."""
    writers, added = [Writer(n) for n in range(3)], {}
    for at, (kind, who, number) in enumerate(history):
        writer, amount = writers[who], 1000 * 7**number
        if kind == "sync":
            writer.sync_from(writers[number % 3], at)
        elif kind == "correct":
            correct(writer)
        elif kind == "delete":
            writer.write(*(edit("delete", key=key) for key in KEYS.values()))
        else:
            once = Once(f"step {number}", 0, at % 3) if kind == "try" else None
            edits = [edit(act, amount, key=key, half_life_ms=READ_MS) for act, key in KEYS.items()]
            writer.write(*edits, *edits, once=once)
            added[once.id if once else at] = amount
    return writers, sorted([*added.values()] * 2)


def merged(*writers):
    union = Writer(9)
    for writer in writers:
        union.take(list(writer.replica.live()))
    union.replica.check()
    return union


def values(writer):
    return [writer.value(key, READ_MS) for key in KEYS.values()]


@given(histories())
def test_each_write_counts_once(history):
    writers, added = play(history)
    counter, log, pheromone = values(merged(*writers))
    assert (counter or 0, sorted(log or [])) == (sum(added), added)
    assert (pheromone or 0) == pytest.approx(sum(added) / 2, abs=len(history))


@given(histories("delete"), st.randoms(use_true_random=True))
def test_merging_is_commutative_associative_and_idempotent(history, rng):
    (a, b, c), _ = play(history)
    assert values(merged(a, b)) == values(merged(b, a))
    assert values(merged(merged(a, b), c)) == values(merged(a, merged(b, c)))
    ops = [(op, encoded) for each in (a, a, b, c) for encoded, op in each.known.items()]
    rng.shuffle(ops)
    shuffled = Writer(8)
    for op, encoded in ops:
        shuffled.replica.apply(op, encoded)
    assert values(shuffled) == values(merged(a, b, c))


@given(histories("delete"), st.randoms(use_true_random=True))
def test_no_step_of_a_compaction_changes_a_value(history, rng):
    union = merged(*play(history)[0])
    before = values(union)
    correct(union)
    assert (values(union), list(union.replica.uncorrected(0))) == (before, [])
    receipts = [each for each in union.replica.live() if is_receipt(each[0])]
    rng.shuffle(receipts)
    for receipt in receipts:
        union.replica.remove(*receipt)
        assert values(union) == before
    assert not union.replica.receipts.repeated
