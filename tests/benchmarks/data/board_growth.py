"""The blackboard at 1 and at 10 times the usual number of entries: what each entry costs.

Figures are processor time, and memory of a process of its own for each size. Where a figure is
about the same at both sizes, cost grows with the work and no faster.
"""

import multiprocessing
import time
from collections.abc import Callable, Iterable
from pathlib import Path

import msgspec

from mesh.runtime.process.peer import reading_back
from mesh.runtime.process.prefork import calm_collector
from protocols.blackboard.blackboard import Blackboard
from protocols.blackboard.commands import Edit
from protocols.blackboard.parameters import BoardParameters
from protocols.effects import Effect, Persist
from protocols.wire import encode
from tests.benchmarks.figures import Figure
from tests.support.protocols.boards import Boards, Peer

SIZES = (10_000, 100_000)
BATCH = 500
PAGE = 1000
PAGE_SIZE = 4096


class _Light(Peer):
    """A peer whose disk is not in this process's memory, and which is not checked at each step."""

    def absorb(self, effects: Iterable[Effect]) -> list[tuple[bytes, msgspec.Struct]]:
        return super().absorb([each for each in effects if not isinstance(each, Persist)])

    def _blackboard(self) -> Blackboard:
        board = super()._blackboard()
        board.check = lambda: None  # type: ignore[method-assign]
        return board


def run() -> list[Figure]:
    """All steps at all sizes."""
    figures = []
    with multiprocessing.get_context("spawn").Pool(1, maxtasksperchild=1) as pool:
        for size in SIZES:
            figures += pool.apply(measured, (size,))
    figures.sort(key=lambda figure: [*STEPS, "memory"].index(figure.name.split(",")[0]))
    return figures


STEPS = ("put", "read by prefix", "start again", "catch up", "delete", "collect")


def measured(size: int) -> list[Figure]:
    """What each step costs with so many entries."""
    calm_collector()
    boards = Boards(2, BoardParameters(), has_stores=False)
    for peer in boards.peers:
        peer.__class__ = _Light
        peer.restart(boards.now)
    one, other = boards.peers
    before = _resident()
    figures = []

    def spent(step: Callable[[], None]) -> None:
        begin = time.process_time()
        step()
        micros = (time.process_time() - begin) / size * 1e6
        name = f"{STEPS[len(figures)]}, {size:,} entries"
        figures.append(Figure(name, micros, "µs each"))

    def write(action: str) -> None:
        for start in range(0, size, BATCH):
            keys = (f"bench/key-{start + each}" for each in range(BATCH))
            value = encode({"n": start}) if action == "put" else b""
            boards.write(one, *(Edit(key, action, value) for key in keys))
            boards.sent.clear()

    def read() -> None:
        after = ""
        while page := one.board.scan("bench/", boards.wall_ms, after, PAGE):
            after = page[-1].key

    def start_again() -> None:
        with reading_back():
            one.restart(boards.now, disk)

    def catch_up() -> None:
        boards.meet(one, other)
        while len(other.board.replica) < size:
            boards.wait(1)
            boards.sent.clear()

    def collect() -> None:
        while len(one.board.replica) + len(other.board.replica):
            boards.wait(1)

    spent(lambda: write("put"))
    memory = (_resident() - before) / size
    spent(read)
    disk = [encode(record) for record in one.board.snapshot()]
    spent(start_again)
    spent(catch_up)
    spent(lambda: write("delete"))
    spent(collect)
    return [*figures, Figure(f"memory, {size:,} entries", memory, "bytes each")]


def _resident() -> int:
    return int(Path("/proc/self/statm").read_text().split()[1]) * PAGE_SIZE
