"""What `mesh doctor` looks at on this machine: interpreter, libraries, clock, disk, descriptors."""

import ctypes
import os
import resource
import shutil
import statistics
import sys
import tempfile
import time
from collections.abc import Iterator
from itertools import chain
from pathlib import Path

from mesh.cli.doctor.finding import MIB, Finding, Level
from mesh.definitions.quantities import size_text
from mesh.runtime.process.capacity import descriptors_for

FREE_LEAST, FREE_LITTLE = 256 * MIB, 2048 * MIB
FSYNC_SLOW_S, FSYNC_TOO_SLOW_S = 0.020, 0.5
FSYNC_TRIES, FSYNC_BYTES = 7, 4096
CLOCK_SAMPLES, CLOCK_STEP_S = 2000, 0.010
CLIENTS = 256
"""Clients and workers of one peer that there should be descriptors for."""
NETWORKED = ("nfs", "nfs4", "cifs", "smb3", "smbfs", "9p", "fuse.sshfs", "afs", "ceph", "glusterfs")
VOLATILE = ("tmpfs", "ramfs")
TIMEX_BYTES = 256
TIME_ERROR = 5
"""What adjtimex(2) answers where nothing keeps the clock right."""


def look(folder: Path, peers: int, is_alone: bool) -> Iterator[Finding]:
    """Looks at this machine.

    Args:
        folder: where the mesh is, or would be.
        peers: how many members the mesh has.
        is_alone: all of them are on this machine, and have one clock.
    """
    yield _python()
    yield _sqlite()
    yield from _libraries()
    yield _libzmq()
    yield _clock()
    synchronised = _synchronised(is_alone)
    if synchronised is not None:
        yield synchronised
    yield from _disk(folder)
    yield descriptors(peers, resource.getrlimit(resource.RLIMIT_NOFILE)[1])
    yield _sandbox()


def _sandbox() -> Finding:
    from mesh.external_programs.sandbox.bubblewrap import unavailable

    if (found := unavailable()) is None:
        return Finding("sandbox", "coding agents", "ok", "a sandbox can be made")
    # Most hosts of a mesh run no coding agent, so this is no fault of theirs.
    text = f"no sandbox can be made, because {found.why}. To run coding agents here, {found.remedy}"
    return Finding("sandbox", "coding agents", "ok", text)


def _python() -> Finding:
    from mesh.runtime.installed import python

    number, will_do, is_asserting = python()
    if not will_do:
        return Finding(
            "python", "interpreter", "problem", number, "stigmesh needs Python 3.11 or newer",
            "install a newer Python, and stigmesh with it",
        )  # fmt: skip
    if not is_asserting:
        return Finding(
            "python", "interpreter", "problem", f"{number}, without assertions",
            "a peer does not start under python -O, because it relies on assertions for safety",
            "start it without -O and PYTHONOPTIMIZE",
        )  # fmt: skip
    return Finding("python", "interpreter", "ok", number)


def _sqlite() -> Finding:
    import sqlite3

    from mesh.storage.sqlite_support import ADVICE, lacks_for_peers, lacks_for_search

    if lack := lacks_for_peers():
        return Finding("sqlite", "library", "problem", sqlite3.sqlite_version, lack, ADVICE)
    if lack := lacks_for_search():
        return Finding("sqlite", "library", "warning", sqlite3.sqlite_version, lack, ADVICE)
    return Finding("sqlite", "library", "ok", sqlite3.sqlite_version)


def _libraries() -> Iterator[Finding]:
    from mesh.packages.tested_releases import FRAMEWORKS, untested_in
    from mesh.runtime.installed import requirements

    wanted = requirements()
    for each in wanted:
        if not each.is_met:
            yield Finding(
                "dependency", each.name, "problem", each.found or "missing",
                f"stigmesh needs {each.least} or newer", f"pip install '{each.name}>={each.least}'",
            )  # fmt: skip
    if wanted and all(each.is_met for each in wanted):
        yield Finding("dependency", "all", "ok", f"{len(wanted)} packages, all new enough")
    for found in chain.from_iterable(map(untested_in, FRAMEWORKS)):
        yield Finding("framework", found.name, "warning", found.found, found.reason, found.remedy)


def _libzmq() -> Finding:
    from mesh.runtime.installed import libzmq

    number, has_curve = libzmq()
    if has_curve:
        return Finding("libzmq", "libzmq", "ok", f"{number} with CURVE")
    return Finding(
        "libzmq", "libzmq", "problem", f"{number} without CURVE", "links between peers need it",
        "install pyzmq from its wheel, or build libzmq with libsodium",
    )  # fmt: skip


def _clock() -> Finding:
    """Does the monotonic clock never go back, and does the wall clock keep step with it?"""
    monotonic, wall = time.monotonic_ns(), time.time_ns()
    last, backwards = monotonic, 0
    for _ in range(CLOCK_SAMPLES):
        now = time.monotonic_ns()
        backwards += now < last
        last = now
    drift = abs((time.time_ns() - wall) - (time.monotonic_ns() - monotonic)) / 1e9
    if backwards:
        return Finding(
            "clock", "monotonic", "problem", f"went back {backwards} times",
            "all of a peer's timers depend on this clock", "check the hypervisor's clock source",
        )  # fmt: skip
    if drift > CLOCK_STEP_S:
        return Finding(
            "clock", "wall", "warning", f"jumped by {drift * 1000:.0f} ms during this check",
            "credentials, deadlines and logs depend on the wall clock",
            "see what sets this machine's clock",
        )  # fmt: skip
    return Finding("clock", "here", "ok", "the monotonic clock and the wall clock advance together")


def _synchronised(is_alone: bool) -> Finding | None:
    """Check that the wall clock is synchronised, or return None if the system does not say."""
    if sys.platform != "linux":
        return None
    try:
        state = ctypes.CDLL(None).adjtimex(ctypes.create_string_buffer(TIMEX_BYTES))
    except (OSError, AttributeError):
        return None
    if state != TIME_ERROR:
        return Finding(
            "clock", "synchronised", "ok", "the kernel reports that the clock is synchronised"
        )
    if is_alone:
        return Finding(
            "clock", "synchronised", "ok", "no, but this only matters once other hosts join"
        )
    return Finding(
        "clock", "synchronised", "warning", "no time service is synchronising the clock",
        "a peer whose clock is off by more than credentials allow is not admitted elsewhere",
        "run chrony or systemd-timesyncd (in a container: on its host)",
    )  # fmt: skip


def _disk(folder: Path) -> Iterator[Finding]:
    place = folder if folder.exists() else folder.parent
    yield _free(place, "free")
    yield _fsync(place)
    yield _file_system(place)


def other_disks(folder: Path, peer_folders: list[Path]) -> Iterator[Finding]:
    """Report the free space of the peers whose folders are not on the mesh folder's disk."""
    for place in peer_folders:
        if os.path.exists(place) and place.stat().st_dev != folder.stat().st_dev:
            yield _free(place, f"free for {place.name}")


def _free(place: Path, subject: str) -> Finding:
    free = shutil.disk_usage(place).free
    level: Level = "problem" if free < FREE_LEAST else "warning" if free < FREE_LITTLE else "ok"
    return Finding(
        "disk", subject, level, size_text(free),
        "" if level == "ok" else "a peer that cannot write its journal stops",
        "" if level == "ok" else "make room, or move the mesh folder",
    )  # fmt: skip


def _fsync(place: Path) -> Finding:
    from mesh.local.syncing import sync_file

    taken = []
    try:
        with tempfile.TemporaryFile(dir=place) as file:
            for _ in range(FSYNC_TRIES):
                file.write(b"\0" * FSYNC_BYTES)
                file.flush()
                begin = time.perf_counter()
                sync_file(file.fileno())
                taken.append(time.perf_counter() - begin)
    except OSError as error:
        return Finding(
            "disk", "fsync", "problem", f"{place}: {error.strerror}",
            "a peer that cannot write its journal stops", "check its owner, mode and mount options",
        )  # fmt: skip
    median = statistics.median(taken)
    found = f"{median * 1000:.2f} ms, the slowest of {FSYNC_TRIES} {max(taken) * 1000:.2f} ms"
    if median <= FSYNC_SLOW_S:
        return Finding("disk", "fsync", "ok", found)
    return Finding(
        "disk", "fsync", "problem" if median > FSYNC_TOO_SLOW_S else "warning", found,
        "every task is written to disk before it is acknowledged",
        "put the mesh folder on a faster disk",
    )  # fmt: skip


def _file_system(place: Path) -> Finding:
    kind = file_system(os.path.realpath(place), _mounts())
    if kind in NETWORKED:
        return Finding(
            "disk", "file system", "problem", kind,
            "file locks and the journal's shared memory are not reliable on a network file system",
            "put the mesh folder on a local disk",
        )  # fmt: skip
    if kind in VOLATILE:
        return Finding(
            "disk", "file system", "warning", f"{kind}, in memory",
            "tasks, keys and incarnation numbers are lost when the machine reboots",
            "put the mesh folder on a disk, unless this is a trial",
        )  # fmt: skip
    return Finding("disk", "file system", "ok", kind or "not reported by this system")


def _mounts() -> str:
    try:
        return Path("/proc/self/mounts").read_text(encoding="utf-8", errors="replace")
    except OSError:
        return ""


def file_system(path: str, mounts: str) -> str:
    """Return the kind of the file system that holds a path, or "" if `mounts` does not tell."""
    best, kind = "", ""
    for line in mounts.splitlines():
        words = line.split()
        if len(words) < 3:
            continue
        point = words[1].replace("\\040", " ")
        inside = path == point or path.startswith(point.rstrip("/") + "/")
        if inside and len(point) >= len(best):
            best, kind = point, words[2]
    return kind


def descriptors(peers: int, limit: int) -> Finding:
    """Check that a peer may open as many descriptors as a mesh of this size needs."""
    need = descriptors_for(peers) + CLIENTS
    text = "no limit" if limit == resource.RLIM_INFINITY else str(limit)
    found = f"up to {text}; each peer in a mesh of {peers} needs about {need}"
    if limit == resource.RLIM_INFINITY or limit >= need:
        return Finding("descriptors", "limit", "ok", found)
    return Finding(
        "descriptors", "limit", "problem", found,
        "a peer that runs out of file descriptors refuses links, clients and workers",
        "raise the hard limit (ulimit -Hn, LimitNOFILE= in a unit)",
    )  # fmt: skip
