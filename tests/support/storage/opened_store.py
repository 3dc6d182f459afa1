"""The SQLite store with its threads, for tests that wait for each answer."""

import select
from pathlib import Path

from mesh.storage.store.reader import StoreReader
from mesh.storage.store.threads import Answer, StoreThreads
from mesh.storage.store.writer import StoreWriter
from protocols.partitions.storage.store import (
    LAST_KEY,
    Change,
    ChangeRows,
    ChecksumComputed,
    ComputeChecksum,
    Store,
    Write,
)

MESH = b"m" * 32
PEER = b"p" * 32
PATIENCE_S = 30
UNLIMITED = 1 << 40


def put(space: int, rows: dict[bytes, bytes | None], sync: bool = False) -> Write:
    return Write((ChangeRows(space, tuple(Change(*row) for row in rows.items())),), sync)


def rows_of(store: Store, space: int) -> dict[bytes, bytes]:
    return {row.key: row.value for row in store.scan(space, b"", LAST_KEY, UNLIMITED, UNLIMITED)}


class OpenedStore(StoreReader):
    """Reads as a core does, and has the `apply` of the simulator's store."""

    def __init__(self, path: Path, **options) -> None:
        self.writer = StoreWriter(path, MESH, PEER, **options)
        super().__init__(path)
        self.threads = StoreThreads(self.writer)

    def apply(self, write: Write) -> list[ChecksumComputed]:
        self.threads.submit(write)
        checksums = sum(isinstance(each, ComputeChecksum) for each in write.operations)
        return self.answers(1 + checksums)[1:]

    def answers(self, count: int) -> list[Answer]:
        answers: list[Answer] = []
        while len(answers) < count:
            assert select.select([self.threads], [], [], PATIENCE_S)[0], "no answer came"
            answers += self.threads.take_answers()
        return answers

    def close(self) -> None:
        self.threads.close()
        super().close()
        self.writer.close()
