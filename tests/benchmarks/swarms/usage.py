"""What a system's processes and files take. This needs Linux."""

import shutil
import sqlite3
import tempfile
from collections.abc import Iterable
from contextlib import closing, suppress
from pathlib import Path

import psutil


def families(pids: Iterable[int]) -> list[psutil.Process]:
    """Return these processes with their descendants."""
    return [it for top in map(psutil.Process, pids) for it in (top, *top.children(recursive=True))]


def work_of(pids: Iterable[int]) -> tuple[float, int]:
    """Return the seconds of processor time so far, and the bytes written to disks."""
    seconds, written = 0.0, 0
    for each in families(pids):
        with suppress(psutil.NoSuchProcess):
            seconds += sum(each.cpu_times()[:4])
            written += each.io_counters().write_bytes
    return seconds, written


def heap_of(processes: Iterable[psutil.Process]) -> int:
    """Return the bytes of memory without mapped files, in which shared pages count once."""
    size = 0
    for each in processes:
        # A peer forks briefly to capture its state.
        with suppress(FileNotFoundError, ProcessLookupError):
            lines = Path(f"/proc/{each.pid}/smaps_rollup").read_text().splitlines()
            size += sum(int(it.split()[1]) * 1024 for it in lines if it.startswith("Pss_Anon:"))
    return size


def mapped_of(pids: Iterable[int], folder: Path) -> int:
    """Return the resident bytes of the mapped files in a folder.

    Libraries are left out, because their share depends on what else runs on the machine.
    """
    size = 0
    for each in families(pids):
        with suppress(psutil.NoSuchProcess):
            size += sum(it.pss for it in each.memory_maps() if it.path.startswith(str(folder)))
    return size


def database_bytes(folder: Path) -> int:
    """Return the size of the pages in use, including those that are still in a write-ahead log.

    A peer locks its journal, so this opens copies. The mesh has to be idle.
    """
    query = (
        "SELECT (page_count - freelist_count) * page_size "
        "FROM pragma_page_count, pragma_freelist_count, pragma_page_size"
    )
    size = 0
    for file in folder.rglob("*.db"):
        with tempfile.TemporaryDirectory(prefix="stigmesh-bench-") as scratch:
            for part in sorted(file.parent.glob(f"{file.name}*"), reverse=True):
                shutil.copy(part, scratch)
            with closing(sqlite3.connect(Path(scratch, file.name))) as database:
                size += database.execute(query).fetchone()[0]
    return size
