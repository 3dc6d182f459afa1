"""A text index finds what the scan finds, reads few tasks for that, and goes with its tasks."""

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.partitions.commands import Commit
from protocols.partitions.storage.store import Change
from protocols.tasks.bounds import Terms
from protocols.tasks.messages import Selection
from protocols.tasks.rows import bloom_filters, index, text_rows
from protocols.tasks.rows.text_rows import range_of
from protocols.tasks.search import listing, lists, segment_builder, text_candidates, text_indexer
from tests.support.tasks.erasing import erase
from tests.support.tasks.founded_mesh import founded
from tests.support.tasks.mesh import echo, failing, skill, spec
from tests.support.tasks.paged import little_memory

INDEXED = b'{"x-mesh": {"index_text": true}}'
SECRET = b'{"x-mesh": {"index_text": true}, "sensitive": true}'
LONG = "".join(f"line {number} of a long letter, " for number in range(120))
VALUES = [
    {"ticket": "T-7", "said": 'Die "Straße"\nist zu'},
    {"ticket": "T-70", "customer": 4711},
    "東京都に住んでいます",
    "ΟΔΥΣΣΕΥΣ İstanbul 🙂",
    LONG,
    "x" * 70_000 + "too large",
    *[f"filler {number}" for number in range(10)],
]
TEXTS = [
    "T-7", 't-7"', "T-70", 'die "STRASSE"\nist', "tras", '"customer":4711', "京都", "住",
    "οδυσσευς", "İSTANBUL", "🙂", "7", "t-", "filler", "filler 3", "too large", "absent",
    "it broke", "order-5", LONG[500:628], LONG[-40:], LONG[500:600] + "?",
]  # fmt: skip


@pytest.fixture(autouse=True)
def small_segments(monkeypatch):
    monkeypatch.setattr(text_rows, "SEGMENT_TASKS", 4)


def mesh_with(schema=INDEXED, partitions=1, **fields):
    parameters = little_memory(least_age_ns=SECOND_NS, **fields)
    hosted = [(skill(input_schema=schema), 64)]
    return founded(
        echo(MILLISECOND_NS), hosted=hosted, parameters=parameters, partitions=partitions
    )


def host(made, schema, version="1"):
    made.crash("w")
    made.start("w", (skill(input_schema=schema, version=version), 64))
    made.run(3 * SECOND_NS)


def store(made, *values, **fields):
    tasks = [task for value in values for task in made.submit("w", spec(value=value, **fields))]
    made.run(4 * SECOND_NS)
    return tasks


def numbered(count):
    return [f"needle {number:03}" for number in range(count)]


def found(made, text, **fields):
    told = made.listed("w", only=Selection(text=text), **fields)
    return [view.task for view in told.views]


def table(made, name=b""):
    return {key: row for key, row in made.rows().items() if key.startswith(range_of("echo", name))}


@pytest.fixture
def reads(monkeypatch):
    """The tasks that searches have read from disk."""
    read, peek = [], listing.peek

    def noted(partition, task, **fields):
        read.extend([task] * (task != text_candidates.NO_TASK))
        return peek(partition, task, **fields)

    monkeypatch.setattr(listing, "peek", noted)
    return read


def scanned(made, monkeypatch, text, **fields):
    with monkeypatch.context() as patch:
        patch.setattr(text_candidates.Candidates, "covers", lambda *_: False)
        return found(made, text, **fields)


@given(st.text(min_size=1), st.integers(0, 1200), st.integers(1, 400), st.integers(0, 40))
def test_every_part_of_a_text_has_each_of_its_windows_in_some_column(part, start, length, after):
    rng = random.Random(start)
    text = "".join(rng.choices("abcdé住🙂 ", k=start)) + part[:length] + "z" * after
    columns = list(map(bloom_filters.bits_of, bloom_filters.chunks_of(text)))
    for bits in bloom_filters.windows_of(text[max(0, start - length) : start + length]):
        assert any(column.issuperset(bits) for column in columns)


def test_the_bits_of_a_text_are_part_of_the_stored_format():
    assert sorted(bloom_filters.bits_of(b"t-70")) == [667, 753, 770]


def test_the_index_finds_what_the_scan_finds(monkeypatch):
    made = mesh_with(partitions=2)
    made.lead("b", 1)
    store(made, *VALUES)
    store(made, 1, key="order-5")
    made.submit("w", *[spec(value="T-7 waits", terms=Terms(delay_ms=10**7))] * 3)
    made.run_with(failing())
    store(made, *VALUES[:3], *VALUES[6:], retries=0)
    assert table(made, text_rows.SUMMARIES)
    for text in TEXTS:
        expected = scanned(made, monkeypatch, text)
        assert bool(expected) != (text in ("too large", "absent", TEXTS[-1])), text
        assert found(made, text) == expected, text
    dead = scanned(made, monkeypatch, "T-7", states=("dead", "failed"))
    assert found(made, "T-7", states=("dead", "failed")) == dead != []


def test_a_search_reads_only_the_tasks_that_match_also_at_a_new_leader(reads):
    made = mesh_with()
    tasks = store(made, *numbered(16))
    made.crash("a")
    made.elect()
    assert found(made, "NEEDLE 002") == reads == [tasks[2]]


@pytest.mark.parametrize("work", [0, 300, 16_384])
@pytest.mark.parametrize("at_once", [1, 3, 400])
@pytest.mark.sweep(2)
def test_a_search_in_pages_misses_nothing_in_segments_that_overlap(monkeypatch, work, at_once):
    made, tasks = mesh_with(), []
    for number in range(7):
        delayed = [Terms(delay_ms=1 + 2500 * ((number + at) % 3)) for at in range(2)]
        tasks += made.submit("w", *[spec(value="needle", terms=each) for each in delayed], spec())[
            :2
        ]
    made.run(10 * SECOND_NS)
    expected = scanned(made, monkeypatch, "needle")
    assert sorted(expected) == sorted(tasks)
    monkeypatch.setattr(text_candidates, "WORK_LIMIT", work)
    monkeypatch.setattr(listing, "CANDIDATES_LIMIT", at_once)
    assert found(made, "needle") == expected
    assert found(made, "needle", limit=5) == expected[:5]


def test_tasks_from_before_the_index_are_found_at_all_times_and_are_indexed(reads):
    made = mesh_with(b"{}")
    tasks = store(made, *numbered(14))
    assert not table(made)
    made.start("c", (skill(input_schema=INDEXED, version="2"), 1))
    made.run_until(lambda: bool(table(made, text_rows.MEMBERS)))
    assert found(made, "needle") == tasks[::-1]
    made.lead("b")
    assert found(made, "needle") == tasks[::-1]
    made.run(3 * SECOND_NS)
    reads.clear()
    assert found(made, "needle 000") == reads == tasks[:1]


def test_the_index_is_deleted_when_the_skill_no_longer_asks_for_it(monkeypatch):
    monkeypatch.setattr(text_indexer, "DELETED_ROWS", 100)
    made = mesh_with()
    tasks = store(made, *numbered(4))
    host(made, b"{}", version="2")
    assert not [key for key in made.rows() if key.startswith(text_rows.TEXT)]
    assert found(made, "needle 001") == [tasks[1]]


def has_bits(made, text):
    """Return whether any column of the first segment has all bits of a text."""
    slices, columns = list(table(made, text_rows.SLICES).values()), -1
    for bit in bloom_filters.bits_of(text.encode()):
        columns &= bloom_filters.slice_in(slices[bit // bloom_filters.SLICES_PER_ROW], bit)
    return bool(columns)


def test_sensitive_values_set_no_bit_and_are_found_once_they_are_not_marked():
    made = mesh_with(SECRET)
    tasks = store(made, "hush hush", 1, 2, 3)
    assert has_bits(made, tasks[0].casefold())
    assert not has_bits(made, "hush hush")
    assert found(made, "hush") == []
    assert found(made, tasks[0]) == tasks[:1]
    host(made, INDEXED)
    assert found(made, "hush") == tasks[:1]


def is_named(made, task):
    return any(task.encode() in row for row in table(made).values())


def test_erasing_a_run_clears_its_bits_and_its_id():
    made = mesh_with()
    tasks = store(made, "private words", *numbered(3))
    assert has_bits(made, "private words")
    assert is_named(made, tasks[0])
    erase(made, tasks[0])
    made.run(2 * SECOND_NS)
    assert not has_bits(made, "private words")
    assert not is_named(made, tasks[0])
    assert found(made, "needle") == tasks[:0:-1]


def test_a_segment_with_few_members_left_is_dissolved():
    made = mesh_with()
    tasks = store(made, *numbered(4))
    for task in tasks[1:]:
        erase(made, task)
    made.run(2 * SECOND_NS)
    assert table(made).keys() == table(made, text_rows.PENDING).keys()
    assert found(made, "needle") == tasks[:1]


def test_expired_runs_are_cleared_away_and_the_last_takes_the_index_with_it(monkeypatch):
    monkeypatch.setattr(text_indexer, "CLEAN_NS", SECOND_NS)
    made = mesh_with(runs_age_ns=6 * SECOND_NS, keys_age_ns=12 * SECOND_NS)
    kept = made.submit("w", *[spec(value="needle", key=key) for key in "abc"])
    store(made, "short-lived")
    assert has_bits(made, "short-lived")
    made.run(5 * SECOND_NS)
    assert not has_bits(made, "short-lived")
    assert sorted(found(made, "needle")) == sorted(kept)
    made.run(6 * SECOND_NS)
    assert list(made.rows()) == [index.RESIDENT, b"j/0"]


def test_a_run_that_is_loaded_and_stored_again_is_found_once():
    made = mesh_with()
    tasks = store(made, "needle", key="k") + store(made, 1, 2, 3)
    made.submit("w", spec(value="needle", key="k"))
    assert found(made, "needle") == tasks[:1]
    store(made, 4, 5, 6)
    assert len(table(made, text_rows.SUMMARIES)) == 2
    assert found(made, "needle") == tasks[:1]


def test_large_values_take_many_steps_and_a_run_that_is_erased_meanwhile_is_left_out(monkeypatch):
    monkeypatch.setattr(segment_builder, "COLUMNS_PER_STEP", 1)
    monkeypatch.setattr(text_indexer, "PAUSE_NS", 100 * MILLISECOND_NS)
    made = mesh_with()
    store(made, "first")
    tasks = made.submit("w", spec(value="private words"))
    tasks += made.submit("w", spec(value=LONG * 3 + "the end"))
    made.run(3 * SECOND_NS)
    erase(made, tasks[0])
    assert len(table(made, text_rows.SUMMARIES)) == 1
    made.run(5 * SECOND_NS)
    assert found(made, "the end") == tasks[1:]
    assert not is_named(made, tasks[0])


def test_a_segment_ends_at_its_limit_of_columns(monkeypatch):
    monkeypatch.setattr(segment_builder, "SEGMENT_COLUMNS", 10)
    monkeypatch.setattr(text_rows, "SEGMENT_BYTES", 5000)
    made = mesh_with(segment_bytes=5000)
    tasks = store(made, LONG, LONG, LONG)
    assert len(table(made, text_rows.SUMMARIES)) == 3
    assert found(made, "line 119") == tasks[::-1]


@pytest.mark.parametrize("name", [text_rows.SUMMARIES, text_rows.ROSTERS, text_rows.SLICES])
def test_a_search_falls_back_to_the_scan_if_the_index_is_damaged(name):
    made = mesh_with()
    tasks = store(made, *numbered(8))
    partitions = made["a"].partitions
    changes = tuple([Change(key, b"") for key in list(table(made, name))[-bloom_filters.ROWS :]])
    commit = Commit(0, partitions.rows(0).last_commit + 1, changes)
    partitions.submit(commit, made.clock())
    made.run(SECOND_NS)
    made.crash("a")
    made.elect()
    assert b"" in table(made, name).values()
    assert found(made, "needle") == tasks[::-1]


def test_a_filter_is_asked_once_for_each_kind_and_not_for_each_member(monkeypatch):
    made, asked, is_wanted = mesh_with(), [], lists._is_wanted  # noqa: SLF001
    store(made, *numbered(32))
    made.run_with(failing())
    dead = store(made, "needle", retries=0)
    monkeypatch.setattr(lists, "_is_wanted", lambda *given: asked.append(0) or is_wanted(*given))
    assert found(made, "needle", states=("dead", "failed")) == dead
    assert len(asked) < 16
