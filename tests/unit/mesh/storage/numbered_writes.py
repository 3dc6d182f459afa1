"""Writes to a store until it is killed, and prints the number of each write that was reported.

python -m tests.unit.mesh.storage.numbered_writes FILE LAST_NUMBER
"""

import itertools
import os
import sys
from pathlib import Path

from protocols.partitions.storage.store import DropSpace, Write
from tests.support.storage.opened_store import OpenedStore, put


def numbered_rows(number: int) -> dict[bytes, bytes]:
    rows = {b"%d" % each: b"%d" % number for each in range(300)}
    return rows | {b"large": b"%08d" % number * (number % 4 * 50_000)}


def numbered_write(number: int) -> Write:
    """Rewrites space 2, fills a new space, and drops the one of the write before."""
    rows = numbered_rows(number)
    changes = (*put(2, rows).operations, *put(10 + number, rows).operations)
    return Write((DropSpace(9 + number), *changes), sync=number % 3 == 0)


def main() -> None:
    store = OpenedStore(Path(sys.argv[1]))
    for number in itertools.count(int(sys.argv[2]) + 1):
        store.apply(numbered_write(number))
        os.write(1, b"%d\n" % number)


if __name__ == "__main__":
    main()
