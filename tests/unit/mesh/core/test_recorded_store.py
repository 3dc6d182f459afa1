"""A recording of a core with partitions is replayed without the store that it read."""

from pathlib import Path

import msgspec
import pytest

from mesh.core.image import state_digest
from mesh.core.recorded_core import RecordedStore, Tape
from mesh.core.recording import Entry, Scanned, Steps, read_blocks
from protocols.errors import StorageCorrupt
from protocols.partitions.commands import Commit
from protocols.partitions.replica.stored_log import CACHE_BYTES
from protocols.partitions.storage.store import LAST_KEY, Change, ChangeRows, Write
from protocols.wire import encode
from simulations.recorded_answers import Answers, Diverged, ReplayedStore
from simulations.reexecute import reexecute
from simulations.world.store import SimulatedStore
from tests.support.core.flight import Flight

LARGE = bytes(CACHE_BYTES + 1)
"""A log entry with this value does not stay in memory, so applying it reads the store."""


def leading(folder: Path, store: SimulatedStore) -> Flight:
    flight = Flight(folder, store=store)
    while not (route := flight.inner.partitions.route(0)) or not route.leader:
        flight.round()
    rounds(flight)
    return flight


def rounds(flight: Flight) -> None:
    for _ in range(10):
        flight.round()


def test_the_reads_of_steps_are_replayed_and_those_of_queries_are_left_out(tmp_path: Path) -> None:
    flight = leading(tmp_path, SimulatedStore())
    flight.core.submit(Commit(0, 1, (Change(b"key", LARGE),)), flight.now)
    rounds(flight)
    assert flight.inner.partitions.rows(0).get(b"key") == LARGE
    rounds(flight)
    flight.core.close(in_order=True)
    assert flight.told == []
    blocks = read_blocks(memoryview(min(tmp_path.iterdir()).read_bytes()))
    entries = [entry for block in blocks if isinstance(block, Steps) for entry in block.entries]
    assert any(isinstance(entry, Scanned) for entry in entries)
    replayed = reexecute(tmp_path)
    assert (replayed.ending, replayed.state) == ("closed", state_digest(flight.inner))


def test_a_read_that_found_damage_fails_in_the_replay_too(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def scan(*arguments: object) -> None:
        raise StorageCorrupt("a row has a wrong checksum")

    store = SimulatedStore()
    flight = leading(tmp_path, store)
    monkeypatch.setattr(store, "scan", scan)
    with pytest.raises(StorageCorrupt):  # noqa: PT012  # either of them may read the entry
        flight.core.submit(Commit(0, 1, (Change(b"key", LARGE),)), flight.now)
        rounds(flight)
    flight.core.close(in_order=False)
    replayed = reexecute(tmp_path)
    assert replayed.ending == "raised"
    assert replayed.error == "StorageCorrupt: a row has a wrong checksum"


def test_every_kind_of_read_is_answered_as_it_was_recorded() -> None:
    def read(store: RecordedStore | ReplayedStore) -> list[object]:
        values = [store.get(7, key) for key in (b"a", b"empty", b"missing")]
        return [values, store.scan(7, b"", LAST_KEY, 10, 100), store.spaces()]

    store, tape, answers = SimulatedStore(), Tape(), Answers()
    store.apply(Write((ChangeRows(7, (Change(b"a", b"1"), Change(b"empty", b""))),), sync=False))
    tape.entries, tape.is_in_step = [], True
    recorded = read(RecordedStore(store, tape))
    answers.left.extend(msgspec.msgpack.decode(encode(tape.entries), type=list[Entry]))
    assert read(ReplayedStore(answers)) == recorded
    with pytest.raises(Diverged):
        ReplayedStore(answers).spaces()
