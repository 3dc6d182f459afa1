"""Changes single values of rows and messages, as a lying peer would."""

import random
from typing import Any

import msgspec

from protocols.machine import SECOND_NS
from protocols.partitions.commands import Commit
from protocols.partitions.storage.store import Change
from tests.support.tasks.founded_mesh import founded
from tests.support.tasks.mesh import spec

WORDS = [
    "running", "accepted", "waiting", "done", "dead", "open", "call", "ask", "mail", "away", "anew",
    "refused", "lost", "returned", "mesh.people", "board", "direct", "", b"", 0, -1, 2**40, True,
]  # fmt: skip


def leaves(value: Any) -> list[Any]:
    return [x for part in value for x in leaves(part)] if isinstance(value, list) else [value]


def changed(value: Any, rng: random.Random, words: list[Any]) -> Any:
    """Something within a value is gone, is there twice, or is another word of these records."""
    if not isinstance(value, list) or not value:
        return rng.choice([word for word in words if type(word) is type(value)] or words)
    at, what = rng.randrange(len(value)), rng.random()
    if what < 0.05:
        return value[:at] + value[at + 1 :]
    if what < 0.1:
        return [*value, value[at]]
    return [*value[:at], changed(value[at], rng, words), *value[at + 1 :]]


def go_on(rows: dict[bytes, Any]) -> Any:
    """A new leader reads these rows, works for a while, and takes new tasks."""
    made = founded(workers="cw")
    changes = tuple(Change(key, msgspec.msgpack.encode(value)) for key, value in rows.items())
    made["a"].partitions.submit(Commit(0, 1, changes), made.clock())
    made.run(SECOND_NS)
    made.crash("a")
    made.run(5 * SECOND_NS)
    (task,) = made.submit("b", spec(value=7))
    assert made.result(task) == ("done", 7)
    return made
