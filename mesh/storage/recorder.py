"""Where a flight recording lies on disk: segments, rotated and bounded.

One file a segment, ``BOOT-SEGMENT.rec``, mode 0600; the oldest go first when all
together would be over the limit, those of earlier starts included, so that what led
to a crash is still there when the peer is up again.

Writing happens on a thread of its own, because a recording is worth no wait: a disk
that is slow, full or hanging ends the recording, and the peer goes on. Nothing is
synced: what was written survives the process, and may not survive a power cut.

A large image is made by a child process (`capture.py`), and the steps that come meanwhile wait for
it. So is a small one while the peer runs, because pickling an object makes the access to its
attributes slower for good. The default limit is stretched for an image that would otherwise be too
large to record.

Invariants:
    recording-bounded: all segments of a peer together take at most the limit, and the
        bytes that wait to be written at most `BACKLOG_LIMIT`, each but for one block, or for the
        steps that came while a large image was made.
    recording-leaves-room: nothing is written while less than `RESERVE_BYTES` are free,
        so that the journal never finds the disk full of recordings.
"""

import contextlib
import os
import queue
import shutil
import sys
import threading
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import TypeVar

import msgspec

from mesh.core.recording import MAGIC, framed, framed_image
from mesh.definitions.quantities import size_text
from mesh.storage.capture import Capture, Serialise
from mesh.storage.files import PRIVATE_FILE, make_private_folder
from protocols.errors import MeshError

SUFFIX = ".rec"
BACKLOG_LIMIT = 64 * 1024 * 1024
"""Bytes that may wait for a slow disk before the recording ends."""
RESERVE_BYTES = 256 * 1024 * 1024
"""Free space that a recording leaves to others."""
CLOSE_S = 2.0
"""How long a peer that stops waits for the last blocks."""
GATHER_S = 0.02
"""How long blocks gather once the last one is written. Waking the thread for each would take the
processor from a busy peer hundreds of times a second."""
SEGMENTS = 8
"""A segment's steps take this part of the recording's limit, where images are small."""
STEPS_PER_IMAGE = 16
"""A segment's steps take this many times the bytes of its image, up to half of the limit."""
IMAGE_SHARE = 4
"""A core whose image is more than this part of the recording's limit is not recorded."""
STRETCH_SHARE = 10
"""A limit is stretched to at most this part of the free space."""
PIECE_BYTES = 4 * 1024 * 1024
WRITE_BACK_BYTES = 1024 * 1024
"""After this many bytes the system is asked to start writing them. Left to itself it writes a whole
recording at once, and the syncs of the store then wait for up to a third of a second."""

T = TypeVar("T")


def steps_bytes_for(image_bytes: int, limit: int) -> int:
    """Return how many bytes of steps a segment with an image of this size takes.

    Raises:
        MeshError: The image is too large for the limit.
    """
    if image_bytes > limit // IMAGE_SHARE:
        raise MeshError(
            f"the peer's state takes {size_text(image_bytes)}, which is over a quarter of the "
            f"flight recording's limit of {size_text(limit)}: raise the limit with `mesh up "
            "--recording MIB`"
        )
    return min(limit // 2 - image_bytes, max(limit // SEGMENTS, STEPS_PER_IMAGE * image_bytes))


class _Segment(msgspec.Struct):
    """A segment that begins.

    Attributes:
        image: The pieces of the image, once they have been read from `capture`.
        others_bytes: How much the older segments may then take.
    """

    name: str
    opening: bytes
    capture: Capture
    image: list[bytes] = []
    others_bytes: int = 0


class Recorder:
    """Writes the blocks of one peer's recording, on a thread of its own.

    Attributes:
        failure: why nothing is written until the next segment; "" while all is well.
        steps_bytes: after how many bytes of steps the next segment is due.
        forks_small: whether a small image is made by a child process too.
    """

    def __init__(self, folder: Path, limit: int, may_stretch: bool = False) -> None:
        """Takes the folder for the segments, made where missing, and the limit in bytes."""
        self.failure = ""
        self.forks_small = False
        self.steps_bytes = sys.maxsize
        self._may_stretch = may_stretch
        self._folder = folder
        self._limit = limit
        self._queue: queue.SimpleQueue[_Segment | bytes | None] = queue.SimpleQueue()
        # Each is written by one thread alone, and their difference is the backlog.
        self._given = 0
        self._written = 0
        self._file: int | None = None
        self._index = self._cached_bytes = 0
        self._thread = threading.Thread(target=self._run, name="recorder", daemon=True)
        self._thread.start()

    # Called by the peer. Nothing here waits.

    @property
    def is_idle(self) -> bool:
        """Whether all that was given is written, or dropped after a failure."""
        return self._given == self._written

    def begin(self, name: str, opening: bytes, image: Serialise) -> None:
        """Begins a segment with this block, and with the image as it is now."""
        if self.is_idle:
            self.failure = ""
        if self.failure:
            return
        self.steps_bytes = sys.maxsize
        segment = _Segment(name, opening, Capture(image, forks_small=self.forks_small))
        if not segment.capture.is_forked:
            self._attempt(self._read_image, segment)
        self._put(segment)

    def append(self, payload: bytes) -> None:
        """Takes the next block."""
        self._put(payload)

    def close(self) -> None:
        """Writes what waits, unless that takes too long."""
        self._queue.put(None)
        self._thread.join(CLOSE_S)

    def _put(self, item: _Segment | bytes) -> None:
        size, waiting = _size(item), self._given - self._written
        if waiting and waiting + size > BACKLOG_LIMIT:
            self.failure = (
                self.failure
                or f"the disk is too slow: {size_text(waiting)} are waiting to be written"
            )
        if not self.failure:
            self._given += size
            self._queue.put(item)
        elif isinstance(item, _Segment):
            item.capture.close()

    def _attempt(self, action: Callable[[T], None], item: T) -> None:
        if not self.failure:
            try:
                action(item)
            except (OSError, MeshError) as error:
                self.failure = str(error)

    def _read_image(self, segment: _Segment) -> None:
        """Take an image from its capture, and work out how long its segment is."""
        segment.image = list(iter(partial(segment.capture.read, PIECE_BYTES), b""))
        size, limit = sum(map(len, segment.image)), self._limit
        if self._may_stretch and IMAGE_SHARE * size > limit:
            spare = shutil.disk_usage(self._folder.parent).free // STRETCH_SHARE
            limit = max(limit, min(IMAGE_SHARE * size, spare))
        steps_bytes = self.steps_bytes = steps_bytes_for(size, limit)
        segment.others_bytes = limit - size - steps_bytes

    # On the recorder's own thread.

    def _run(self) -> None:
        while (item := self._queue.get()) is not None:
            if isinstance(item, _Segment):
                with contextlib.closing(item.capture):
                    self._attempt(self._write_beginning, item)
                item.image = []
            else:
                self._attempt(self._write_block, item)
            self._written += _size(item)
            if self._queue.empty():
                time.sleep(GATHER_S)
        if self._file is not None:
            os.close(self._file)

    def _write_beginning(self, segment: _Segment) -> None:
        if segment.capture.is_forked:
            self._read_image(segment)
        self._open(segment)
        self._write_block(segment.opening)
        for piece in framed_image(self._index, segment.image):
            self._write_whole(piece)
        self._index += 1

    def _write_block(self, payload: bytes) -> None:
        self._write_whole(framed(self._index, payload))
        self._index += 1

    def _open(self, segment: _Segment) -> None:
        make_private_folder(self._folder)
        self._make_room(segment.others_bytes)
        flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_APPEND | os.O_CLOEXEC | os.O_NOFOLLOW
        file = os.open(self._folder / (segment.name + SUFFIX), flags, PRIVATE_FILE)
        if self._file is not None:
            os.close(self._file)
        self._file, self._index = file, 0
        self._write_whole(MAGIC)

    def _make_room(self, most: int) -> None:
        """Removes the oldest segments, so that the next one fits the limit at full length."""
        sizes = {path: path.stat().st_size for path in self._folder.glob(f"*{SUFFIX}")}
        kept = sum(sizes.values())
        for path in sorted(sizes):
            if kept <= most:
                return
            path.unlink()
            kept -= sizes[path]

    def _write_whole(self, data: bytes) -> None:
        assert self._file is not None, "a block before its segment"
        room = os.fstatvfs(self._file)
        if room.f_bavail * room.f_frsize < RESERVE_BYTES + len(data):
            raise MeshError(
                f"less than {size_text(RESERVE_BYTES)} are free in {self._folder}: free some "
                "space, then start the peer again"
            )
        view = memoryview(data)
        while view:
            view = view[os.write(self._file, view) :]
        self._cached_bytes += len(data)
        if self._cached_bytes >= WRITE_BACK_BYTES and hasattr(os, "posix_fadvise"):
            self._cached_bytes = 0
            with contextlib.suppress(OSError):  # It is only advice.
                os.posix_fadvise(self._file, 0, 0, os.POSIX_FADV_DONTNEED)


def _size(item: _Segment | bytes) -> int:
    return len(item) if isinstance(item, bytes) else len(item.opening)
