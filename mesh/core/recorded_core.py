"""A core that keeps a recording of itself: the sans-IO half of the flight recorder.

`RecordedCore` has the interface that a driver uses. It raises only the errors that its core raises.
Any failure of the recording suspends the recording for a while, and is reported.

Recording is cheap, because an entry is a tuple in a list, which is encoded as a whole when a block
is closed. The core's outputs are also encoded and hashed at that point. Making an image
(`image.py`) is left to the sink, which also says how long a segment is.
"""

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from functools import partial
from typing import Any, Protocol, TypeVar

import msgspec

from mesh.core.image import freeze, stand_in
from mesh.core.outward import Outward
from mesh.core.peer import PeerCore
from mesh.core.recording import FIRST_LINK, Chain, Opening, steps_payload
from mesh.core.records import StepRecord
from protocols.blobs.commands import ChunkRead
from protocols.errors import StorageCorrupt
from protocols.identity import Keyring
from protocols.machine import MILLISECOND_NS, SECOND_NS, Instant, Now
from protocols.partitions.storage.store import Row, Store
from protocols.wire import encode

KEYRING, ENTROPY, STORE, BOARD_STORE = "keyring", "entropy", "store", "board store"
"""The names under which an image refers to the injected objects."""
BLOCK_BYTES = 64 * 1024
"""A block is closed when it holds this many bytes."""
BLOCK_NS = 20 * MILLISECOND_NS
"""A block is closed by the first step that ends this long after the previous block."""
EARLY_NS = 17 * MILLISECOND_NS
"""From this age on, a block is closed when the driver asks for the deadline. It has sent its
messages by then, so they do not wait for the encoding."""
RESUME_NS = 60 * SECOND_NS
"""A recording that has stopped starts again after this long."""
_SUBMITTED, _RECEIVED, _WOKEN, _RECORDED, _TOOK, _SIGNED, _DREW, _ASKED = range(8)
_GOT, _SCANNED, _LISTED, _READ_FAILED = range(8, 12)
"""The tags of `recording.Entry`."""

T = TypeVar("T")


class Sink(Protocol):
    """The destination of a recording's blocks. Its methods never block."""

    @property
    def failure(self) -> str:
        """The reason why the sink accepts no more blocks, or "" while it works."""

    @property
    def steps_bytes(self) -> int:
        """After how many bytes of steps the next segment is due."""

    def begin(
        self, name: str, opening: bytes, image: Callable[[Callable[[bytes], object]], None]
    ) -> None:
        """Begin a segment with its opening and its image. After a failure, this is the retry.

        Args:
            name: names the segment; later ones sort after it.
            opening: its first block.
            image: passes the core's image to a function. It is called before this returns, here or
                in a forked process, and its errors are passed on.
        """

    def append(self, payload: bytes) -> None:
        """Append a block to the current segment."""


class Tape:
    """The entries that have been recorded since the last block was closed.

    Attributes:
        entries: tuples that encode like an `Entry`, or None while the recording is off.
        size: about how many bytes they take.
        is_in_step: whether the core is in a step, so that a replay will repeat what it reads.
    """

    def __init__(self) -> None:
        self.entries: list[tuple[Any, ...]] | None = None
        self.size = 0
        self.is_in_step = False


class RecordedKeyring:
    """Wraps a keyring, and records the signatures that it makes. Keys are never recorded."""

    def __init__(self, keyring: Keyring, tape: Tape) -> None:
        self.peer = keyring.peer
        self.verify = keyring.verify
        self._sign = keyring.sign
        self._tape = tape

    def sign(self, domain: str, body: bytes) -> bytes:
        """Sign `body` under `domain`, and record the signature."""
        signature = self._sign(domain, body)
        if self._tape.entries is not None:
            self._tape.entries.append((_SIGNED, signature))
        return signature

    def __reduce__(self) -> tuple[Callable[[str], object], tuple[str]]:
        return stand_in, (KEYRING,)


class RecordedEntropy:
    """Wraps a source of secret bytes, and records the bytes that are drawn from it."""

    def __init__(self, entropy: Callable[[int], bytes], tape: Tape) -> None:
        self._entropy = entropy
        self._tape = tape

    def __call__(self, size: int) -> bytes:
        """Draw `size` secret bytes, and record them."""
        data = self._entropy(size)
        if self._tape.entries is not None:
            self._tape.entries.append((_DREW, data))
        return data

    def __reduce__(self) -> tuple[Callable[[str], object], tuple[str]]:
        return stand_in, (ENTROPY,)


class RecordedStore:
    """Wraps a store, and records the results of the reads that the core's steps make.

    Queries between steps also read through it. They are left out, because a replay makes none.
    """

    def __init__(self, store: Store, tape: Tape, name: str = STORE) -> None:
        """`name` is the name under which an image refers to the store."""
        self._name = name
        self._store = store
        self._tape = tape

    def get(self, space: int, key: bytes) -> bytes | None:
        """Return the value of one row, or None."""
        value = self._read(self._store.get, space, key)
        self._record(_GOT, value, len(value or b""))
        return value

    def get_many(self, space: int, keys: Sequence[bytes]) -> list[bytes | None]:
        """Return the value of each key, or None for a key without a row."""
        values = self._read(self._store.get_many, space, keys)
        for value in values:
            self._record(_GOT, value, len(value or b""))
        return values

    def scan(
        self, space: int, start: bytes, end: bytes, max_rows: int, max_bytes: int
    ) -> list[Row]:
        """Return the first rows of a range."""
        return self._scanned(self._read(self._store.scan, space, start, end, max_rows, max_bytes))

    def inspecting(self) -> AbstractContextManager[None]:
        """Return the store's context in which damage does not stop the peer."""
        return self._store.inspecting()

    def spaces(self) -> list[int]:
        """Return the numbers of the spaces that hold rows."""
        spaces = self._read(self._store.spaces)
        self._record(_LISTED, tuple(spaces), 0)
        return spaces

    def _scanned(self, rows: list[Row]) -> list[Row]:
        self._record(_SCANNED, tuple(rows), sum([len(row.key) + len(row.value) for row in rows]))
        return rows

    def _read(self, read: Callable[..., T], *arguments: object) -> T:
        try:
            return read(*arguments)
        except StorageCorrupt as error:
            self._record(_READ_FAILED, str(error), 0)
            raise

    def _record(self, tag: int, answer: object, size: int) -> None:
        tape = self._tape
        if tape.entries is not None and tape.is_in_step:
            tape.entries.append((tag, answer))
            tape.size += size

    def __reduce__(self) -> tuple[Callable[[str], object], tuple[str]]:
        return stand_in, (self._name,)


class RecordedCore:
    """Wraps a core with the same interface for the driver, and records all its inputs."""

    def __init__(
        self,
        core: PeerCore,
        tape: Tape,
        sink: Sink,
        opening: Opening,
        told: Callable[[str], None],
    ) -> None:
        """Wrap a core that has been restored but has not run yet, and begin the first segment.

        Args:
            core: the core to record. Its keyring, entropy and store write to the same tape.
            tape: collects the entries of the current block.
            sink: receives the blocks.
            opening: the header of each segment. Its number, time and link are filled in.
            told: called with the reason when the recording stops early, and with "" when it starts
                again.
        """
        self._core = core
        self._tape = tape
        self._sink = sink
        self._opening = opening
        self._told = told
        self._chain = Chain(FIRST_LINK)
        self._records: tuple[StepRecord, ...] = ()
        self._now = Now(opening.monotonic_ns, opening.wall_ns)
        self._is_unasked = True
        self._closed_at = opening.monotonic_ns
        self._segment_bytes = 0
        self._resumes_at: Instant = opening.monotonic_ns
        self._begin()

    # The face of the core.

    def submit(self, command: msgspec.Struct, now: Now) -> None:
        """Record a local command and pass it to the core, which may raise `Refused`."""
        self._now, self._is_unasked = now, True
        entries = self._tape.entries
        if entries is not None:
            entries.append(
                (_SUBMITTED, now.monotonic_ns, now.wall_ns, type(command).__name__, command)
            )
            if isinstance(command, ChunkRead):
                self._tape.size += len(command.data)
        self._tape.is_in_step = True
        try:
            self._core.submit(command, now)
        finally:
            self._tape.is_in_step = False

    def receive(self, link: bytes, frame: bytes, now: Now) -> None:
        """Record a frame from a peer, and pass it to the core."""
        self._now, self._is_unasked = now, True
        tape = self._tape
        if tape.entries is not None:
            tape.entries.append((_RECEIVED, now.monotonic_ns, now.wall_ns, link, frame))
            tape.size += len(frame)
        self._tape.is_in_step = True
        try:
            self._core.receive(link, frame, now)
        finally:
            self._tape.is_in_step = False

    def wake(self, now: Now) -> None:
        """Record a wake-up, and let the core run the timers that are due."""
        self._now, self._is_unasked = now, True
        entries = self._tape.entries
        if entries is not None:
            entries.append((_WOKEN, now.monotonic_ns, now.wall_ns))
        self._tape.is_in_step = True
        try:
            self._core.wake(now)
        finally:
            self._tape.is_in_step = False

    def deadline(self) -> Instant | None:
        """Return when to call `wake`. This may also close the current block."""
        entries, is_due = self._tape.entries, self._now.monotonic_ns - self._closed_at >= EARLY_NS
        if is_due and entries and entries[-1][0] == _TOOK:
            self._guard(self._end_block)
        if self._is_unasked and self._tape.entries is not None:
            self._is_unasked = False
            self._tape.entries.append((_ASKED,))
        return self._core.deadline()

    @property
    def must_sync(self) -> bool:
        """Whether a record that waits to be written must be synced to disk."""
        return self._core.must_sync

    @property
    def has_proposals(self) -> bool:
        """Whether commits wait for `ProposeCommits`."""
        return self._core.has_proposals

    def take_records(self) -> tuple[StepRecord, ...]:
        """Remove and return the records that have to be written."""
        records = self._core.take_records()
        if records:
            self._records += records
        return records

    def recorded(self, number: int) -> None:
        """Tell the core that the records up to `number` are durable, and record that."""
        entries = self._tape.entries
        if entries is not None:
            entries.append((_RECORDED, number))
            self._chain.wrote(self._records)
        self._records = ()
        self._core.recorded(number)

    def take_outward(self) -> list[Outward]:
        """Return the outputs that may leave the peer now, and add them to the hash chain."""
        tape = self._tape
        if tape.entries is not None:
            tape.entries.append((_TOOK,))  # Before the signatures of what leaves through a relay.
        outward = self._core.take_outward()
        if tape.entries is not None:
            if outward:
                self._chain.sent(outward)
            if self._now.monotonic_ns - self._closed_at >= BLOCK_NS or tape.size >= BLOCK_BYTES:
                self._guard(self._end_block)
        elif self._now.monotonic_ns >= self._resumes_at and self._begin():
            self._told("")
        return outward

    # The recording.

    def close(self, in_order: bool) -> None:
        """Write the last block, and end the recording.

        Args:
            in_order: Whether the core is between two steps, so that its final state can be saved.
                Otherwise a step has raised an error, and a replay will raise it in the same step.
        """
        if self._tape.entries is not None and self._guard(self._close_block) and in_order:
            self._guard(self._begin_segment)
        self._tape.entries = None

    def _begin(self) -> bool:
        """Begin a recording, and return whether that succeeded."""
        # Two numbers on: what was not recorded is missing between the two.
        number = self._opening.segment
        self._opening = msgspec.structs.replace(self._opening, segment=number + 1 if number else 0)
        self._tape.entries, self._tape.size = [], 0
        self._chain = Chain(self._chain.link)  # without the block that a failure left unfinished
        return self._guard(self._begin_segment)

    def _guard(self, action: Callable[[], None]) -> bool:
        """Runs an action whose failure suspends the recording, and never stops the peer."""
        try:
            action()
            reason = self._sink.failure
        except Exception as error:  # noqa: BLE001  # told by `told`, whatever it is
            reason = f"{type(error).__name__}: {error}"
        if reason:
            self._tape.entries = None
            self._resumes_at = self._now.monotonic_ns + RESUME_NS
            self._told(reason)
        return not reason

    def _end_block(self) -> None:
        self._close_block()
        if self._segment_bytes >= self._sink.steps_bytes:
            self._begin_segment()

    def _close_block(self) -> None:
        tape = self._tape
        payload = steps_payload(self._chain.close(), tape.entries)
        tape.entries, tape.size = [], 0
        self._closed_at = self._now.monotonic_ns
        self._segment_bytes += len(payload)
        self._sink.append(payload)

    def _begin_segment(self) -> None:
        opening = self._opening = msgspec.structs.replace(
            self._opening,
            segment=self._opening.segment + 1,
            monotonic_ns=self._now.monotonic_ns,
            wall_ns=self._now.wall_ns,
            link=self._chain.link,
        )
        self._segment_bytes = 0
        name = f"{opening.boot:06d}-{opening.segment:06d}"
        self._sink.begin(name, encode(opening), partial(freeze, self._core))
