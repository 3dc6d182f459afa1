"""Pings real peers all the time, which shows for how long their event loops are held up."""

import contextlib
import socket
import struct
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from mesh.local.codec import pack
from mesh.local.discovery import sockets
from mesh.local.messages import Hello, Ping
from tests.benchmarks.figures import Figure


def _waited_s(pid: int) -> float:
    """Return how long a process's main thread and this thread have waited for a core (Linux)."""
    paths = (f"/proc/{pid}/schedstat", "/proc/thread-self/schedstat")
    return sum(int(Path(path).read_text().split()[1]) for path in paths) / 1e9


@contextlib.contextmanager
def pinging(folder: Path) -> Iterator[Callable[[str], list[Figure]]]:
    """Ping every peer. The function returns the slowest answers since it was last called."""
    took, is_over = [(0.0, 0.0)], threading.Event()

    def ping(path: Path) -> None:
        with socket.socket(socket.AF_UNIX) as sock:
            sock.connect(str(path))
            pid = struct.unpack("3i", sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))[0]
            sock.sendall(pack(Hello(role="client")))
            sock.recv(65536)
            while not is_over.wait(0.02):
                waited_s, began = _waited_s(pid), time.monotonic()
                sock.sendall(pack(Ping(request=1)))
                sock.recv(65536)
                whole_s = time.monotonic() - began
                took.append((whole_s, whole_s - (_waited_s(pid) - waited_s)))

    def pauses(when: str) -> list[Figure]:
        (whole_s, own_s), took[:] = map(max, zip(*took, strict=True)), [(0.0, 0.0)]
        return [
            Figure(f"slowest ping {when}", whole_s, "s"),
            Figure("slowest without the waits for a core", own_s, "s", "< 0.1"),
        ]

    threads = [threading.Thread(target=ping, args=(path,)) for _, path in sockets(folder)]
    for thread in threads:
        thread.start()
    try:
        yield pauses
    finally:
        is_over.set()
        for thread in threads:
            thread.join()
