"""Opens, fills, reads and damages journals."""

import sqlite3
from pathlib import Path

from mesh.core.records import StepRecord
from mesh.storage.journal import Durability, Journal

MESH = b"m" * 32
PEER = b"p" * 32


def open_journal(path: Path, durability: Durability = "process") -> Journal:
    return Journal(path, MESH, PEER, durability)


def records(first: int, *data: bytes, sync: bool = False) -> tuple[StepRecord, ...]:
    return tuple(StepRecord(first + i, each, sync) for i, each in enumerate(data))


def stored(path: Path) -> list[bytes]:
    journal = open_journal(path)
    found = list(journal.read())
    journal.close()
    return found


def edit(path: Path, sql: str, *parameters: object) -> None:
    connection = sqlite3.connect(path)
    with connection:
        connection.execute(sql, parameters)
    connection.close()
