"""One peer's part of a cut, which is captured at an instant and then copied to a temporary folder.

The copy lets go of the store's snapshot as soon as the disk allows. SQLite's write-ahead log grows
while a snapshot is held, so it must not be held for as long as a slow upload takes.
"""

import contextlib
import hashlib
import os
import shutil
import zlib
from collections.abc import Callable, Iterable, Iterator

import msgspec
import trio

from mesh.core.peer import PeerCore
from mesh.core.records import encode_entries
from mesh.core.routing import BLOBS, BOARD, TASKS
from mesh.definitions.quantities import size_text
from mesh.runtime.backups.descriptions import (
    LEDGER,
    LENGTH_BYTES,
    TAIL,
    Captured,
    SpoolStatus,
    Tail,
)
from mesh.runtime.backups.log_tail import read_tail
from mesh.runtime.driver import CommandSink
from mesh.runtime.local_server.leaders import LeaderClient
from mesh.runtime.local_server.refusals import UNAVAILABLE
from mesh.runtime.partitions import PeerStore
from mesh.storage.board_file import BoardFile
from mesh.storage.capture import Capture
from mesh.storage.files import make_private_folder
from mesh.storage.folder import PeerFolder
from protocols.backups import PIECE_BYTES
from protocols.errors import MeshError, Refused, StorageCorrupt
from protocols.partitions.commands import CompareReplicas
from protocols.partitions.storage.layout import ReplicaRecord, read_replicas
from protocols.partitions.storage.leader_rows import LeaderRows
from protocols.partitions.storage.store import LAST_KEY, Row
from protocols.tasks.handlers.leader_check import ConfirmedLeader, ConfirmLeader
from protocols.wire import encode

FOLDER = "backup-spool"
FAILED = "BackupFailed"
PAGE_ROWS, PAGE_RECORDS, PAGE_BYTES = 1000, 200, 256 * 1024
"""How much is read in one turn of the event loop."""
RESERVE_BYTES = 256 * 1024 * 1024
"""A spool leaves this much of the disk free, because a full disk stops the peer."""


class Spool:
    """A snapshot of this peer for a backup, taken at construction and copied to disk by `fill`.

    `fill` must be called next.
    """

    def __init__(
        self,
        core: PeerCore,
        place: PeerFolder,
        store: PeerStore,
        board_file: BoardFile,
        cut: int,
        damaged: set[int],
    ) -> None:
        """`damaged` has the partitions that their leaders could not read in an earlier try."""
        self._damaged = damaged
        self._tails: dict[int, Tail] = {}
        self._copies: dict[int, tuple[bytes, int]] = {}
        self._core = core
        self._blobs = place.blobs
        self._folder = place.path / FOLDER / str(cut)
        self._sections: dict[str, tuple[int, int]] = {}
        self._size = 0
        self._is_filled = False
        self._failure: Refused | None = None
        self._led = _led_rows(core)
        routes = [route for each in self._led if (route := core.partitions.route(each))]
        self._routes = {route.partition: route for route in routes}
        roll, board = core.log.electorate, core.board.digest()
        state = (board.vector, board.floor, board.live, board.ending, *board.retired)
        self.captured = Captured(
            [(route.partition, route.generation.number) for route in routes],
            (roll.epoch if roll else 0, core.log.height),
            hashlib.sha256(encode(state)).digest(),
            core.version.number,
        )
        with contextlib.ExitStack() as opened:
            snapshot = self._snapshot = opened.enter_context(store.snapshot())
            self._rows = {number: rows.copy_onto(snapshot) for number, rows in self._led.items()}
            self._board = core.board.export(opened.enter_context(board_file.snapshot()))
            self._capture = opened.enter_context(contextlib.closing(Capture(self._serialise)))
            self._opened = opened.pop_all()

    async def fill(self, leaders: LeaderClient, driver: CommandSink) -> None:
        """Copy the captured state to the folder. `status` reports a failure."""
        try:
            with self._opened:
                await trio.to_thread.run_sync(self._link_blobs)
                await self._confirm(leaders)
                while page := await trio.to_thread.run_sync(self._page, abandon_on_cancel=True):
                    section, rows = msgspec.msgpack.decode(page, type=tuple[str, msgspec.Raw])
                    await trio.to_thread.run_sync(self._append, section, bytes(rows))
                await self._copy_partitions(driver)
                await self._copy_board()
            self._is_filled = True
        except (MeshError, OSError) as error:
            self._failure = refusal_of(error)
            await self.delete()

    def status(self) -> SpoolStatus:
        """Return how much of the snapshot is on disk, or raise `Refused` if copying it failed."""
        if self._failure is not None:
            raise self._failure
        sections = self._sections if self._is_filled else None
        return SpoolStatus(self._size, sections, self._tails, self._copies)

    def read(self, offset: int, blob: bytes) -> bytes:
        """Read a piece of the snapshot at `offset`: of `blob`, or of the rows if that is empty.

        Return no bytes if there is none. This blocks.
        """
        path = self._folder / (blob.hex() or "rows")
        with contextlib.suppress(FileNotFoundError), path.open("rb") as file:
            file.seek(offset)
            return file.read(PIECE_BYTES)
        return b""

    async def delete(self) -> None:
        """Delete the folder, even if the calling task has been cancelled."""
        with trio.CancelScope(shield=True):
            await trio.to_thread.run_sync(shutil.rmtree, self._folder, True)

    async def _confirm(self, leaders: LeaderClient) -> None:
        """Prove that the captured rows are committed, and that no newer leader has more."""
        answers, _ = await leaders.ask_each(ConfirmLeader(), ConfirmedLeader, self._led)
        led, me = _led_rows(self._core), ConfirmedLeader(self._core.peer)
        for partition, rows in self._led.items():
            if answers.get(partition) != me or led.get(partition) is not rows:
                text = f"partition {partition} has lost its majority or changed its leader"
                raise Refused(UNAVAILABLE, text)

    async def _copy_partitions(self, driver: CommandSink) -> None:
        """Copy them all, even after damage, so that one try finds every replica that has some."""
        for record in read_replicas(self._snapshot) if self._damaged else ():
            if record.partition in self._damaged and record.applied.index and not record.is_retired:
                copy = self._copy_tail if record.partition in self._led else self._copy_follower
                await copy(record)
        while self._rows:
            partition, rows = self._rows.popitem()
            try:
                await self._copy_partition(partition, rows)
            except StorageCorrupt:
                self._sections.pop(str(partition), None)
                # The comparison has the replica rebuilt, if the others can do without it.
                with contextlib.suppress(Refused):
                    driver.submit(CompareReplicas(partition))
                    driver.flush()

    async def _copy_tail(self, record: ReplicaRecord) -> None:
        partition = record.partition
        indexes, values = await read_tail(self._snapshot, record, self._rows[partition])
        page = encode([Row(key, encode(value)) for key, value in values.items()])
        await trio.to_thread.run_sync(self._append, TAIL.format(partition), page)
        self._tails[partition] = Tail(indexes[0], indexes[-1], self._routes[partition].replicas)

    async def _copy_follower(self, record: ReplicaRecord) -> None:
        with contextlib.suppress(StorageCorrupt):
            await self._copy_partition(
                record.partition, LeaderRows(self._snapshot, record.rows_space)
            )
            self._copies[record.partition] = (record.replica, record.applied.index)

    async def _copy_board(self) -> None:
        records, self._board = self._board, iter(())
        try:
            for entries in _pages(BOARD, records):
                await trio.to_thread.run_sync(self._append, BOARD, encode(entries))
        except StorageCorrupt:
            self._sections.pop(BOARD, None)

    async def _copy_partition(self, partition: int, rows: LeaderRows) -> None:
        start = b""
        while True:
            page = rows.scan(start, LAST_KEY, PAGE_ROWS, PAGE_BYTES)
            await trio.to_thread.run_sync(self._append, str(partition), encode(page))
            if not page:
                return
            start = page[-1].key + b"\0"

    def _link_blobs(self) -> None:
        """Keep the blobs from being deleted, without copying them."""
        make_private_folder(self._folder.parent)
        make_private_folder(self._folder)
        for path in self._blobs.iterdir():
            with contextlib.suppress(FileNotFoundError):
                os.link(path, self._folder / path.name)

    def _serialise(self, write: Callable[[bytes], object]) -> None:
        for page in _pages_of_machines(self._core):
            write(_framed(encode(page)))

    def _page(self) -> bytes:
        return self._capture.read(int.from_bytes(self._capture.read(LENGTH_BYTES), "big"))

    def _append(self, section: str, rows: bytes) -> None:
        frame = _framed(zlib.compress(rows, 1))
        if shutil.disk_usage(self._folder).free - len(frame) < RESERVE_BYTES:
            text = f"a temporary copy in {self._folder.parent} would leave less than"
            raise Refused(FAILED, f"{text} {size_text(RESERVE_BYTES)} free. Make room on that disk")
        with (self._folder / "rows").open("ab") as file:
            file.write(frame)
        start, _ = self._sections.get(section, (self._size, 0))
        self._size += len(frame)
        self._sections[section] = (start, self._size)


def refusal_of(error: MeshError | OSError) -> Refused:
    """Convert an error to a refusal, because no failure of a backup may stop the peer."""
    if isinstance(error, Refused):
        return error
    return Refused(FAILED, f"its state could not be copied: {error}")


def _framed(data: bytes) -> bytes:
    return len(data).to_bytes(LENGTH_BYTES, "big") + data


def _led_rows(core: PeerCore) -> dict[int, LeaderRows]:
    led = {}
    for partition in range(core.partitions.count):
        with contextlib.suppress(Refused):
            led[partition] = core.partitions.rows(partition)
    return led


def _pages(machine: str, records: Iterable[msgspec.Struct]) -> Iterator[list[Row]]:
    page: list[Row] = []
    size = 0
    for record in records:
        page.append(Row(b"", encode_entries([(machine, record)])))
        if (size := size + len(page[-1].value)) >= PAGE_BYTES or len(page) >= PAGE_RECORDS:
            yield page
            page, size = [], 0
    yield page


def _pages_of_machines(core: PeerCore) -> Iterator[tuple[str, list[Row]]]:
    for name, records in (BLOBS, core.blobs.snapshot()), (TASKS, core.tasks.snapshot()):
        for page in _pages(name, records):
            yield name, page
    yield LEDGER, [Row(b"", core.log.state())]
