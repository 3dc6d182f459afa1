"""One peer whose partition store may not grow beyond so many pages, as on a full disk.

python -m tests.system.processes.storage.short_of_disk FOLDER NAME PAGES
"""

import sys
from functools import partial
from pathlib import Path
from unittest import mock

from mesh.runtime import partitions
from mesh.runtime.process import peer
from mesh.storage.store.writer import StoreWriter


def main() -> int:
    """Runs the peer until its disk is full."""
    folder, name, pages = sys.argv[1:]
    limited = partial(StoreWriter, page_limit=int(pages))
    with mock.patch.object(partitions, "StoreWriter", limited):
        return peer.run_peer(Path(folder), name)


if __name__ == "__main__":
    sys.exit(main())
