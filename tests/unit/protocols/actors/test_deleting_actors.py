"""A deletion removes all rows of an actor's memory, and a late copy of it removes nothing."""

import pytest

from protocols.actors.administration import DeleteActor
from protocols.machine import SECOND_NS
from protocols.partitions.commands import Commit
from protocols.partitions.storage.store import Change
from protocols.tasks.commands import AskLeader
from protocols.tasks.events import LeaderAnswered
from protocols.tasks.expiry.discarded import ROWS_PER_STEP
from protocols.tasks.rows.actor_rows import ACTORS, MEMORIES, Actor, memory_prefix
from protocols.tasks.rows.prefixes import GARBAGE
from protocols.wire import encode
from tests.support.tasks.founded_mesh import founded

ADDRESS = ("support", "42", "default")
VALUES = 2 * ROWS_PER_STEP


@pytest.mark.parametrize(
    ("actor", "refusal", "is_deleted"),
    [
        (Actor(memory=1, revision=1), "", True),
        (Actor(memory=1, revision=1, turns=1), "ActorBusy", False),
        (Actor(memory=1, revision=2), "ActorBusy", False),
        (Actor(memory=2, revision=1), "", False),
    ],
    ids=["unchanged", "a turn has arrived", "changed", "deleted and written again"],
)
def test_a_deletion_applies_only_to_the_memory_that_it_names(actor, refusal, is_deleted):
    made = founded()
    rows = {memory_prefix(actor) + b"v%d" % each: b"\x01" for each in range(VALUES)}
    rows[ACTORS + "\0".join(ADDRESS).encode()] = encode(actor)
    made["a"].partitions.submit(Commit(0, 1, tuple(map(Change, rows, rows.values()))), made.clock())
    made.run(SECOND_NS)
    made.crash("a")
    made.elect()
    request = made.send("w", AskLeader, 0, encode(DeleteActor(ADDRESS, 1, 1)))
    assert made.answer("w", request, LeaderAnswered).answer.refusal == refusal
    made.run(SECOND_NS)
    left = {key for key in made.rows(0) if key.startswith((ACTORS, MEMORIES, GARBAGE))}
    assert left == (set() if is_deleted else set(rows))
