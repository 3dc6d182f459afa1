"""A partition's rows were written by another peer. Whatever they say, the next leader goes on."""

import random
from typing import Any

import msgspec
import pytest

from protocols.machine import MILLISECOND_NS
from protocols.tasks.rows.tables import STAGED
from tests.support.tasks.corrupt_values import WORDS, changed, go_on, leaves
from tests.support.tasks.founded_mesh import founded
from tests.support.tasks.handlers import ask, timed
from tests.support.tasks.mesh import echo, failing, spec
from tests.support.tasks.scripts import Scripts

QUESTION = {"text": "Yes?"}


def run_of(value: int) -> Any:
    children = yield [spec(value=value), spec(value=value + 1, key="k")]
    yield ask("1", timeout_ms=50)
    yield timed("2", "sleep", 20)
    yield ask("3")
    return children


@pytest.fixture(scope="module")
def tables() -> list[dict[bytes, Any]]:
    """The decoded rows of a partition, while its tasks run and after they have come to rest."""
    made = founded()
    made.run_with(Scripts(made, echo(30 * MILLISECOND_NS), plain=run_of, flow=run_of).run)
    made.submit("a", spec("plain", 1), spec("flow", 2))
    made.submit("a", spec(value=3, exclusive="x"), spec("mesh.people", QUESTION))
    made.run(20 * MILLISECOND_NS)
    early = made.rows()
    made.run(40 * MILLISECOND_NS)
    made.run_with(failing())
    made.submit("a", spec(value=5))
    made.run(400 * MILLISECOND_NS)
    return [
        {key: msgspec.msgpack.decode(value) for key, value in rows.items()}
        for rows in (early, made.rows())
    ]


def test_rows_that_are_not_changed_are_read_whole(tables: Any) -> None:
    made = go_on(tables[1])
    assert not made.blamed
    assert len(made.listed("b").views) == 1 + sum(key.endswith(b"\0h") for key in tables[1])


@pytest.mark.parametrize("seed", range(30))
@pytest.mark.sweep(6)
def test_a_leader_goes_on_whatever_is_changed_in_the_rows(seed: int, tables: Any) -> None:
    rng = random.Random(seed)
    rows = dict(tables[seed % 2])
    words = WORDS + leaves(list(rows.values()))
    for _ in range(rng.choice((1, 3, 12))):
        key = rng.choice(list(rows))
        if rng.random() < 0.1:
            del rows[key]
        else:
            rows[key] = changed(rows[key], rng, words)
    go_on(rows)


@pytest.mark.parametrize("key", [STAGED + b"0", b"t/x\0h", b"t/x\0s1", b"t/\xfe"])
def test_a_row_that_cannot_be_read_is_reported_and_kept(key: bytes) -> None:
    made = go_on({key: "nonsense"})
    assert ["cannot be read" in blame.offence for blame in made.blamed] == [True]
    assert key in made.rows()


def test_a_second_row_for_a_finished_step_is_reported(tables: Any) -> None:
    copies = {key + b"9": value for key, value in tables[1].items() if b"\0s" in key}
    assert copies
    made = go_on(tables[1] | copies)
    assert any("cannot be read" in blame.offence for blame in made.blamed)


def swapped(value: Any, old: Any, new: Any) -> Any:
    """With another value wherever one stands."""
    if isinstance(value, list):
        return [swapped(part, old, new) for part in value]
    return new if value == old and type(value) is type(old) else value


@pytest.mark.parametrize("old", ["done", "dead", "failed", "open"])
@pytest.mark.parametrize("new", ["running", "asleep"])
def test_impossible_states_are_left_out(old: str, new: str, tables: Any) -> None:
    go_on({key: swapped(value, old, new) for key, value in tables[1].items()})


def test_a_question_that_asks_nothing_has_failed(tables: Any) -> None:
    heads = {key: value for key, value in tables[0].items() if key.endswith(b"\0h")}
    go_on({key: swapped(value, QUESTION, 5) for key, value in heads.items()})
