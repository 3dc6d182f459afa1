"""A subscription's rows, compared with plain lists under any order of progress and retention."""

from hypothesis import given
from hypothesis import strategies as st

from protocols.tasks.messages import NIL
from protocols.tasks.rows.rows import PartitionRows
from protocols.topics.log import Event, Log, LogHead
from protocols.topics.subscription import WAITING, Progress, Subscription
from tests.support.protocols.empty_rows import EMPTY

ACTIONS = st.tuples(st.sampled_from(["take", "take", "finish", "drop"]), st.integers(0, 5))


@given(st.lists(st.sampled_from(["", "a", "a", "b"]), min_size=8), st.lists(ACTIONS, min_size=20))
def test_each_event_starts_once_in_the_order_of_its_key_or_counts_as_missed(keys, actions):
    log = Log(PartitionRows(0, EMPTY, None), "t", LogHead())
    log.append([(Event(str(at), key, at, NIL), b"") for at, key in enumerate(keys)], 1)
    subscription = Subscription(0, log, "s", progress := Progress(1, "", 0))
    waiting, running, missed = list(range(len(keys))), [], []

    def is_free(offset):
        ahead = [*running, *waiting[: waiting.index(offset)]]
        return not keys[offset] or keys[offset] not in [keys[each] for each in ahead]

    for action, choice in actions + [("take", 0), ("finish", 0)] * 2 * len(keys):
        if action == "take" and subscription.has_work:
            (offset,) = subscription.ready_offsets(1) or [progress.cursor]
            assert subscription.take(offset, keys[offset]) == is_free(offset)
            if is_free(offset):
                running.append(waiting.pop(waiting.index(offset)))
        elif action == "finish" and running:
            subscription.finish(keys[running.pop(choice % len(running))], True)
        elif action == "drop" and log.head.size:
            if log.head.first in waiting:
                missed.append(waiting.pop(0))
            subscription.lose(log.head.first, log.drop_first())
        assert subscription.has_work or not any(map(is_free, waiting))
        assert len(keys) - progress.cursor + progress.held + progress.ready == len(waiting)
    assert (waiting, progress.started, log.rows.first(WAITING, 1)) == ([], 0, [])
    told = progress.missed and (progress.missed.count, progress.missed.first, progress.missed.last)
    assert told == ((len(missed), missed[0], missed[-1]) if missed else None)
