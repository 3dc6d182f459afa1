"""Pings real peers all the time, which shows for how long their event loops are held up."""

import contextlib
import multiprocessing
import socket
import struct
import threading
import time
from collections.abc import Callable, Iterator
from multiprocessing.connection import Connection
from pathlib import Path

from mesh.local.ipc.codec import pack
from mesh.local.ipc.discovery import sockets
from mesh.local.messages import Hello, Ping
from tests.benchmarks.figures import Figure

GONE = (ConnectionError, FileNotFoundError, ProcessLookupError)


def _waited_s(pid: int) -> float:
    """Return how long a process's main thread and this thread have waited for a core (Linux)."""
    paths = (f"/proc/{pid}/schedstat", "/proc/thread-self/schedstat")
    return sum(int(Path(path).read_text().split()[1]) for path in paths) / 1e9


def _ping(path: Path, took: list[tuple[float, float]]) -> None:
    """Ping one peer for as long as it lives."""
    with socket.socket(socket.AF_UNIX) as sock, contextlib.suppress(*GONE):
        sock.connect(str(path))
        pid = struct.unpack("3i", sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))[0]
        sock.sendall(pack(Hello(role="client")))
        while sock.recv(65536):
            time.sleep(0.02)
            waited_s, began = _waited_s(pid), time.monotonic()
            sock.sendall(pack(Ping(request=1)))
            if not sock.recv(1, socket.MSG_PEEK):
                return
            whole_s = time.monotonic() - began
            took.append((whole_s, whole_s - (_waited_s(pid) - waited_s)))


def _serve(folder: Path, asked: Connection) -> None:
    took = [(0.0, 0.0)]
    for _, path in sockets(folder):
        threading.Thread(target=_ping, args=(path, took), daemon=True).start()
    while True:
        asked.recv()
        slowest, took[:] = tuple(map(max, zip(*took, strict=True))), [(0.0, 0.0)]
        asked.send(slowest)


@contextlib.contextmanager
def pinging(folder: Path) -> Iterator[Callable[[str], list[Figure]]]:
    """Ping every peer. The function returns the slowest answers since it was last called.

    A separate process pings, because a busy client would hold up the threads of its own.
    """
    ours, theirs = multiprocessing.Pipe()
    process = multiprocessing.get_context("spawn").Process(target=_serve, args=(folder, theirs))

    def pauses(when: str) -> list[Figure]:
        ours.send(None)
        whole_s, own_s = ours.recv()
        return [
            Figure(f"slowest ping {when}", whole_s, "s"),
            Figure("slowest without the waits for a core", own_s, "s", "< 0.1"),
        ]

    process.start()
    try:
        pauses("before it has started")
        yield pauses
    finally:
        process.kill()
        process.join()
