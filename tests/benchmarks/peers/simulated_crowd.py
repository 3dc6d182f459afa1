"""A large `LocalMesh`, unpatched: what its start costs, and what each of its peers receives."""

import resource
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor

from mesh import Agent
from mesh.testing import LocalMesh
from protocols.wire import decode_frame
from tests.benchmarks.figures import Figure

IDLE_S, BUSY_S, WRITES_A_SECOND, DELETED = 60, 20, 10, 10
SETTLE_S, STEP_S, COLLECTED_LIMIT_S = 15, 0.05, 3600
NEWS = "crowd/news"

agent = Agent("small")


@agent.skill
def double(n: int) -> int:
    return 2 * n


def run(sizes: str = "64,256,1000") -> Iterator[Figure]:
    """Yield the figures of each size, which has a process of its own."""
    for peers in map(int, sizes.split(",")):
        with ProcessPoolExecutor(1) as pool:
            yield from pool.submit(_figures, peers).result()


def _figures(peers: int) -> list[Figure]:
    figures = []
    for name, value, unit in Study(peers).measure():
        print(f"{peers}: {name}: {value:.2f} {unit}", file=sys.stderr, flush=True)
        figures.append(Figure(f"{peers}: {name}", value, unit))
    return figures


def _traffic(phase: str, rates: list[float]) -> list[tuple[str, float, str]]:
    return [(f"{phase}, messages", rates[0], "/s"), (f"{phase}, bytes", rates[1], "/s")]


class Study:
    """One mesh, which is measured phase by phase."""

    def __init__(self, peers: int) -> None:
        began = time.process_time()
        self.mesh = LocalMesh(peers=peers, agents=agent, seed=1).__enter__()
        self.start_s = time.process_time() - began
        self.peers = list(self.mesh._world.peers)  # noqa: SLF001
        self.messages = self.bytes = 0
        for peer in self.peers:
            peer.wiretap = self._count

    def _count(self, sender: bytes, frame: bytes) -> None:
        self.messages += len(decode_frame(frame).messages)
        self.bytes += len(frame)

    def measure(self) -> Iterator[tuple[str, float, str]]:
        """Yield each figure's name, value and unit."""
        mesh = self.mesh
        yield "start", self.start_s, "s"
        yield "memory", resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1e6, "GB"
        mesh.run(SETTLE_S)
        began = mesh.now
        mesh.client.board.put(NEWS, 1)
        self._until(self._all_have_the_news, STEP_S)
        yield "a write reaches all", mesh.now - began, "s"
        for number in range(len(self.peers)):
            self._write(number, f"crowd/hello/{number}")
        mesh.run(SETTLE_S)
        idle = self._rates(lambda: mesh.run(IDLE_S))
        yield from _traffic("idle", idle)
        yield from _traffic("busy", self._rates(self._keep_writing))
        for number in range(DELETED):
            mesh.client.board.delete(f"crowd/hello/{number}")
        began = mesh.now
        during = self._rates(lambda: self._until(self._is_collected, 2))
        yield "collected after", mesh.now - began, "s"
        # A round may follow after a second for each peer, and the mesh is idle until then.
        share = min(1, (mesh.now - began) / len(self.peers))
        whole = [share * a + (1 - share) * b for a, b in zip(during, idle, strict=True)]
        yield from _traffic("collecting", whole)
        silent = self.peers.pop()
        mesh.pause(silent.name, COLLECTED_LIMIT_S)  # It refuses no connection, unlike a killed one.

        def is_known() -> bool:
            return not any(peer.core.gossip.is_alive(silent.peer) for peer in self.peers)

        yield "all know of a death", self._until(is_known, STEP_S), "s"

    def _write(self, number: int, key: str) -> None:
        with self.mesh.connect(self.peers[number % len(self.peers)].name) as client:
            client.board.put(key, number)

    def _keep_writing(self) -> None:
        began = self.mesh.now
        for number in range(BUSY_S * WRITES_A_SECOND):
            self._write(number * 37, f"crowd/busy/{number}")
            self.mesh.run(max(0, began + (number + 1) / WRITES_A_SECOND - self.mesh.now))

    def _all_have_the_news(self) -> bool:
        copies = (peer.core.board.replica for peer in self.peers)
        return all(any(op.key == NEWS for op, _ in copy.live()) for copy in copies)

    def _is_collected(self) -> bool:
        live = (op for peer in self.peers for op, _ in peer.core.board.replica.live())
        return not any(op.is_tombstone for op in live)

    def _until(self, holds: Callable[[], bool], step_s: float) -> float:
        began = self.mesh.now
        while not holds():
            if self.mesh.now - began > COLLECTED_LIMIT_S:
                raise RuntimeError(f"{holds.__name__} does not hold after {COLLECTED_LIMIT_S} s")
            self.mesh.run(step_s)
        return self.mesh.now - began

    def _rates(self, action: Callable[[], object]) -> list[float]:
        """Return the messages and bytes a second that the mean peer receives during an action."""
        self.messages = self.bytes = 0
        began = self.mesh.now
        action()
        peer_seconds = (self.mesh.now - began) * len(self.peers)
        return [self.messages / peer_seconds, self.bytes / peer_seconds]
