"""Which parts of a stream wait for a batch, and for how long."""

from hypothesis import given
from hypothesis import strategies as st

from mesh.agent.process.part_batches import BATCH_BYTES, BATCH_S, PROMPT_S, PartBatches


def test_first_parts_leave_at_once_and_later_ones_together_by_task():
    batches = PartBatches()
    assert batches.add("a", b"0", 0) + batches.add("a", b"1", PROMPT_S / 2) == b"01"
    assert batches.add("a", b"2", 0.02) == b""
    assert batches.add("b", b"x", 0.03) == b"x"
    assert batches.add("b", b"y", 0.04) + batches.add("a", b"3", 0.04) == b""
    assert batches.take_due(BATCH_S - 0.001) == b""
    assert batches.take_due(BATCH_S) == b"23y"


def test_a_slow_stream_never_waits_and_a_silent_one_needs_no_timer():
    batches = PartBatches()
    assert [batches.add("a", b"x", 1.1 * BATCH_S * each) for each in range(3)] == [b"x"] * 3
    batches.take_due(4 * BATCH_S)
    assert batches.due_s is None


def test_a_full_batch_leaves_early():
    batches = PartBatches()
    batches.add("a", b"0", 0)
    assert batches.add("a", bytes(BATCH_BYTES - 1), 0.01) == b""
    assert len(batches.add("a", b"1", 0.01)) == BATCH_BYTES


@given(st.lists(st.tuples(st.integers(0, 2), st.integers(0, 150)), max_size=50))
def test_every_part_leaves_once_in_order_and_in_time(parts):
    batches, now_s, added, left = PartBatches(), 0.0, [], []

    def leave(numbers, at_s):
        assert all(at_s - added[each] <= BATCH_S + 1e-9 for each in numbers)
        left.extend(numbers)

    def run_timer(until_s):
        while (due_s := batches.due_s) is not None and due_s < until_s:
            leave(batches.take_due(due_s + 1e-12), due_s)

    for number, (task, pause_ms) in enumerate(parts):
        run_timer(now_s := now_s + pause_ms / 1000)
        added.append(now_s)
        leave(batches.add(str(task), bytes([number]), now_s), now_s)
    run_timer(now_s + 1)
    task_of = [task for task, _ in parts].__getitem__
    assert sorted(left, key=task_of) == sorted(range(len(parts)), key=task_of)
