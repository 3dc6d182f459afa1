"""The keys that a client numbers get neighbouring ids, and are still one task each."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from mesh.definitions.limits import DRAWN_MARK, NUMBER_MARK
from protocols.machine import SECOND_NS
from protocols.tasks import ids
from protocols.tasks.bounds import Terms
from tests.support.tasks.founded_mesh import founded
from tests.support.tasks.mesh import spec
from tests.support.tasks.paged import is_paged_out, little_memory

HINTS = ("abc", "bbabc", "bbccabc", "aaaa77757")
LATER = Terms(delay_ms=10**9)


def key_of(number, hint="bbccabc", series="run"):
    return f"{series}{NUMBER_MARK}{number}{DRAWN_MARK}{hint}"


def id_of(number, hint="bbccabc", series="run", space="default"):
    return ids.keyed_id(space, key_of(number, hint, series))


def test_the_ids_of_a_block_differ_and_sort_as_their_numbers_do():
    made = [id_of(number) for number in range(ids.BLOCK_KEYS)]
    assert len(set(made)) == len(made)
    start = made.index(min(made))
    assert made[start:] + made[:start] == sorted(made)
    assert id_of(ids.BLOCK_KEYS)[:8] != made[0][:8]


@given(st.text(max_size=300), st.integers(0, 10**20), st.sampled_from(HINTS))
def test_an_id_has_the_form_of_any_other_with_its_hint(series, number, hint):
    made, usual = id_of(number, hint, series), ids.keyed_id("default", f"k{DRAWN_MARK}{hint}")
    assert len(made) == len(usual)
    assert made.endswith(hint)
    assert set(made) <= set("abcdefghijklmnopqrstuvwxyz234567")
    assert ids.local_hint_in(made) == ids.local_hint_in(usual)


def test_every_part_of_a_key_changes_its_id():
    made = [
        id_of(7), id_of("07"), id_of("+7"), id_of("\N{ARABIC-INDIC DIGIT SEVEN}"),
        id_of(7, series="ran"), id_of(7, space="other"), id_of(7, hint="ccccabc"),
        id_of(7 + ids.BLOCK_KEYS), ids.keyed_id("default", f"run/7{DRAWN_MARK}bbccabc"),
    ]  # fmt: skip
    assert len({each[:13] for each in made}) == len(made)


def test_one_wrong_character_does_not_name_a_neighbour():
    made = {id_of(number) for number in range(ids.BLOCK_KEYS)}
    for at in range(ids.BLOCK_START_LENGTH, 13):
        assert len({each[:at] + each[at + 1 :] for each in made}) == len(made)


@pytest.mark.parametrize("fails_over", [False, True])
@pytest.mark.parametrize("again", [(2, 3, 4), (0, 1, 2), (4, 5, 6), (0, 3, 6), (1, 5)])
def test_a_batch_that_overlaps_paged_out_tasks_finds_them(again, fails_over):
    made = founded(parameters=little_memory())
    hint = made["w"].tasks.hint(0)

    def batch(numbers, value=1):
        return [spec(key=key_of(number, hint), terms=LATER, value=value) for number in numbers]

    made.submit("w", *batch((100, 101)))
    first = made.submit("w", *batch((2, 3, 4)))
    made.run(2 * SECOND_NS)
    assert all(is_paged_out(made, task) for task in first)
    if fails_over:
        made.crash("a")
        made.elect()
    answer = made.answer("w", made.offer("w", *batch(again, value=2)))
    is_overlapping = bool({2, 3, 4} & set(again))
    assert getattr(answer, "kind", "") == ("KeyConflict" if is_overlapping else "")
    assert made.submit("w", *batch((2, 3, 4))) == first


def test_a_new_batch_costs_its_leader_no_read_for_each_task(monkeypatch):
    made = founded(parameters=little_memory())
    hint, reads = made["w"].tasks.hint(0), []
    made.submit("w", *[spec(key=key_of(number, hint), terms=LATER) for number in range(5)])
    made.run(2 * SECOND_NS)
    store = type(made["a"].store)
    get = store.get
    monkeypatch.setattr(store, "get", lambda *given: reads.append(given) or get(*given))
    made.submit("w", *[spec(key=key_of(number, hint), terms=LATER) for number in range(5, 55)])
    assert len(reads) < 5
