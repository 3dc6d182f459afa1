"""Every store behaves as a dictionary of dictionaries does, under random writes and reads."""

import random
from collections.abc import Iterator
from pathlib import Path

import pytest

from mesh.storage.store.writer import STATEMENT_ROWS
from protocols.partitions.storage.checksum import checksum_of
from protocols.partitions.storage.store import (
    KEY_LIMIT,
    LAST_KEY,
    SPACE_LIMIT,
    Change,
    ChangeRows,
    ChecksumComputed,
    ComputeChecksum,
    DeleteRows,
    DropSpace,
    Operation,
    Row,
    Write,
)
from simulations.world.store import SimulatedStore
from tests.support.storage.opened_store import UNLIMITED, OpenedStore

WRITES = 400


class OnDisk:
    def __init__(self, folder: Path) -> None:
        self._path = folder / "partitions.db"
        self.store = OpenedStore(self._path)

    def restart(self) -> None:
        self.close()
        self.store = OpenedStore(self._path)

    def close(self) -> None:
        self.store.close()


class Simulated:
    def __init__(self, folder: Path) -> None:
        self.store = SimulatedStore()

    def restart(self) -> None:
        self.store.collect()
        self.store.open()

    def close(self) -> None:
        pass


@pytest.fixture(params=[OnDisk, Simulated])
def subject(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[OnDisk | Simulated]:
    made = request.param(tmp_path)
    yield made
    made.close()


class Model:
    """Draws operations, and knows what the store must hold after them."""

    def __init__(self, rng: random.Random) -> None:
        self.rng = rng
        # Neighbouring numbers, and those at which a byte of the number overflows.
        self.spaces: dict[int, dict[bytes, bytes]] = {
            space: {} for space in (0, 255, 256, SPACE_LIMIT - 1, SPACE_LIMIT)
        }
        self.unused = [*range(400, 256, -1), *range(1, 5)]
        self.dropped: set[int] = set()

    def key(self) -> bytes:
        if self.rng.random() < 0.03:
            return self.rng.choice((b"\x00", b"\xff")) * KEY_LIMIT
        return bytes(self.rng.choices(b"\x00\x01a\x80\xff", k=self.rng.randrange(5)))

    def value(self) -> bytes | None:
        if self.rng.random() < 0.3:
            return None
        size = self.rng.choices((0, 1, 40, 5000, 1_500_000), (50, 50, 1000, 30, 0.5))[0]
        return self.rng.randbytes(size)

    def range(self) -> tuple[bytes, bytes]:
        return self.key(), LAST_KEY if self.rng.random() < 0.3 else self.key()

    def space(self) -> int:
        return self.rng.choice(list(self.spaces))

    def operation(self) -> Operation:
        space, draw = self.space(), self.rng.random()
        rows = self.spaces[space]
        if draw < 0.02:
            del self.spaces[space]
            self.dropped.add(space)
            self.spaces[self.unused.pop()] = {}
            return DropSpace(space)
        if draw < 0.2:
            start, end = self.range()
            self.spaces[space] = {key: rows[key] for key in rows if not start <= key < end}
            return DeleteRows(space, start, end)
        count = 12 * STATEMENT_ROWS if draw > 0.99 else self.rng.randrange(12)
        changes = tuple(Change(self.key(), self.value()) for _ in range(count))
        for change in changes:
            if change.value is None:
                rows.pop(change.key, None)
            else:
                rows[change.key] = change.value
        return ChangeRows(space, changes)

    def scan(self, space: int, start: bytes, end: bytes, max_rows: int, max_bytes: int):
        found, size = [], 0
        for key, value in sorted(self.spaces[space].items()):
            if start <= key < end and len(found) < max_rows and size < max_bytes:
                found.append(Row(key, value))
                size += len(key) + len(value)
        return found


def test_a_store_behaves_as_its_model(subject: OnDisk | Simulated, rng: random.Random) -> None:
    model = Model(rng)
    for number in range(WRITES):
        operations = [model.operation() for _ in range(rng.randrange(5))]
        expected = []
        if rng.random() < 0.1:
            space = model.space()
            operations.insert(rng.randint(0, len(operations)), ComputeChecksum(space, number))
            rows = model.scan(space, b"", LAST_KEY, UNLIMITED, UNLIMITED)
            expected.append(ChecksumComputed(number, checksum_of(rows)))
        assert subject.store.apply(Write(tuple(operations), rng.random() < 0.1)) == expected
        if rng.random() < 0.02:
            subject.restart()
        store = subject.store
        for _ in range(4):
            space, key = model.space(), model.key()
            assert store.get(space, key) == model.spaces[space].get(key)
            limits = rng.choice((1, 3, UNLIMITED)), rng.choice((1, 41, 100, UNLIMITED))
            arguments = (space, *model.range(), *limits)
            assert store.scan(*arguments) == model.scan(*arguments)
        listed = store.spaces()
        assert listed == sorted(set(listed))
        assert set(listed) - model.dropped == {each for each, rows in model.spaces.items() if rows}
    for space in model.spaces:
        everything = (space, b"", LAST_KEY, UNLIMITED, UNLIMITED)
        assert subject.store.scan(*everything) == model.scan(*everything)
