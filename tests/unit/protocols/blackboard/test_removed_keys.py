"""The packed removals answer as a plain table of each key's last removal does."""

import random

import pytest

from protocols.blackboard import removed_keys
from protocols.blackboard.removed_keys import Removal, RemovedKeys

LIMIT = 16


@pytest.mark.parametrize("keys", [3, 20, 1000])
def test_every_removal_after_the_forgotten_ones_is_told_once(monkeypatch, keys):
    monkeypatch.setattr(removed_keys, "REMOVED_LIMIT", LIMIT)
    rng, removed, last = random.Random(keys), RemovedKeys(), {}
    for position in range(1, 300):
        key, removal = f"é/{rng.randrange(keys)}", Removal(position, rng.randrange(position))
        removed.add(key, removal)
        last[key] = removal
        latest = sorted(last.items(), key=lambda each: -each[1].position)
        kept = removed.after(0)
        assert kept == latest[: len(kept)]
        assert min(len(last), LIMIT) <= len(kept) <= LIMIT + LIMIT // removed_keys.SLACK_SHARE
        assert removed.after(position - 5) == [it for it in kept if it[1].position > position - 5]
        for _, lost in latest[len(kept) :]:
            assert lost.position <= removed.forgotten.position
            assert lost.absent_from <= removed.forgotten.absent_from
