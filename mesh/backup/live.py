"""Reads one cut of a running mesh through the peer to which a client is connected."""

import contextlib
import heapq
import time
import zlib
from collections.abc import Callable, Collection, Iterator
from typing import Any, TypeVar

import msgspec

from mesh.backup import format as layout
from mesh.backup.format import BackupError
from mesh.local.errors import MeshError, Refused
from mesh.runtime.backups.descriptions import (
    LENGTH_BYTES,
    NO_ANSWER,
    TAIL,
    Cut,
    Source,
    SpoolStatus,
)
from protocols.backups import PIECE_BYTES
from protocols.partitions.storage.store import Row

T = TypeVar("T")
Ask = Callable[[str, Any], Any]
"""Sends a request of the local protocol, as `Client.ask` does."""
POLL_S, KEEP_S = 0.1, 5.0
"""How often an unfinished spool is asked about, and how often all peers hear that it is in use."""
STALLED_S = 120.0
"""A spool that has not grown for this long is given up."""
READ_TRIES = 3
DELETED = msgspec.msgpack.encode(None)


class LiveCut:
    """A new cut, which the peers keep until `close`. Its methods raise `Refused` if one fails."""

    def __init__(self, ask: Ask, damaged: Collection[int] = ()) -> None:
        """Followers copy the `damaged` partitions too."""
        self._ask = ask
        self.cut = msgspec.convert(ask("backup.cut", {"damaged": sorted(damaged)}), Cut)
        self._kept_at = time.monotonic()
        self._sections: dict[bytes, dict[str, tuple[int, int]]] = {}
        self._statuses: dict[bytes, SpoolStatus] = {}
        self._last_pieces: dict[bytes, tuple[int, bytes]] = {}

    def wait_until_spooled(self) -> None:
        """Wait until every peer has confirmed its leaderships and copied its state."""
        for source in self.cut.sources:
            size, grown_at = 0, time.monotonic()
            while (status := self._status(source)).sections is None:
                if status.size > size:
                    size, grown_at = status.size, time.monotonic()
                elif time.monotonic() - grown_at > STALLED_S:
                    raise BackupError(f"{source.name} has stopped copying. Check its disk")
                time.sleep(POLL_S)
            self._sections[source.peer] = status.sections
            self._statuses[source.peer] = status

    def has(self, source: Source, section: str) -> bool:
        """Return whether a peer could read a section."""
        return section in self._sections[source.peer]

    def unreadable(self) -> list[int]:
        """Return the partitions that are damaged at their leaders, and that no follower has."""
        return sorted(
            partition
            for leader in self.cut.sources
            for partition, _ in leader.captured.generations
            if not (self.has(leader, str(partition)) or self._follower(leader, partition))
        )

    def partition(self, leader: Source, partition: int) -> Iterator[Row]:
        """Return the rows that a leader has captured, if need be by way of a follower."""
        section = str(partition)
        if self.has(leader, section) or not (follower := self._follower(leader, partition)):
            return self.rows(leader, section)
        tail = {row.key: row.value for row in self.rows(leader, TAIL.format(partition))}
        changed = [
            Row(key, _decoded(leader, tail[key], bytes))
            for key in sorted(tail)
            if tail[key] != DELETED
        ]
        kept = (row for row in self.rows(follower, section) if row.key not in tail)
        return iter(heapq.merge(kept, changed, key=lambda row: row.key))

    def _follower(self, leader: Source, partition: int) -> Source | None:
        if tail := self._statuses[leader.peer].tails.get(partition):
            for source in self.cut.sources:
                replica, index = self._statuses[source.peer].copies.get(partition, (b"", 0))
                is_listed = source.may_hold_replicas and replica in tail.replicas
                if is_listed and tail.first <= index <= tail.last:
                    return source
        return None

    def rows(self, source: Source, section: str) -> Iterator[Row]:
        """Yield the rows of one section of a peer's spool."""
        if not self.has(source, section):
            raise _unreadable(source, f"the section {section} is missing")
        offset, end = self._sections[source.peer][section]
        buffer = bytearray()

        def take(size: int) -> bytes:
            nonlocal offset
            if size > layout.PART_LIMIT:
                raise _unreadable(source, "a page is too large")
            while len(buffer) < size:
                piece = self._spool_from(source, offset)[: end - offset]
                if not piece:
                    raise _unreadable(source, "it ends early")
                buffer.extend(piece)
                offset += len(piece)
            taken = bytes(buffer[:size])
            del buffer[:size]
            return taken

        while buffer or offset < end:
            page = take(int.from_bytes(take(LENGTH_BYTES), "big"))
            try:
                plain = zlib.decompressobj().decompress(page, layout.PART_LIMIT)
            except zlib.error as error:
                raise _unreadable(source, str(error)) from None
            yield from _decoded(source, plain, list[Row])

    def blob(self, source: Source, blob: bytes, size: int) -> bytes:
        """Return what a peer has of a blob. The caller checks it."""
        content = bytearray()
        while len(content) < size and (piece := self._read(source, "read", len(content), blob)):
            content += piece
        return bytes(content)

    def close(self) -> None:
        """Tell the peers to delete their spools, which they would otherwise do after a while."""
        with contextlib.suppress(MeshError, TimeoutError):
            self._ask("backup.end", {"cut": self.cut.cut})

    def _spool_from(self, source: Source, offset: int) -> bytes:
        """Return the rest of a piece. Small sections share one, which is fetched only once."""
        start, last = offset - offset % PIECE_BYTES, self._last_pieces.get(source.peer)
        if last is None or last[0] != start:
            last = self._last_pieces[source.peer] = (start, self._read(source, "read", start))
        return last[1][offset - start :]

    def _status(self, source: Source) -> SpoolStatus:
        return _decoded(source, self._read(source, "status"), SpoolStatus)

    def _read(self, source: Source, action: str, offset: int = 0, blob: bytes = b"") -> bytes:
        cut = {"cut": self.cut.cut}
        if time.monotonic() - self._kept_at >= KEEP_S:
            self._ask("backup.keep", cut)
            self._kept_at = time.monotonic()
        read = {**cut, "peer": source.peer, "action": action, "offset": offset, "blob": blob}
        for _ in range(READ_TRIES - 1):
            try:
                return bytes(self._ask("backup.read", read))
            except Refused as error:
                if error.kind != NO_ANSWER:
                    raise
        return bytes(self._ask("backup.read", read))


def _decoded(source: Source, data: bytes, kind: type[T]) -> T:
    try:
        return msgspec.msgpack.decode(data, type=kind)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise _unreadable(source, str(error)) from None


def _unreadable(source: Source, why: str) -> BackupError:
    return BackupError(f"what {source.name} has sent cannot be read: {why}. Check its disk")
