"""The flight recorder's format, which stores the inputs of a core, entry by entry.

A core is a function of its inputs, and of the answers of its keyring, its entropy and its store. A
recording holds both, so that `simulations/reexecute.py` can replay it. A recording is a sequence of
*segments*, one file each. A segment is a sequence of blocks, each preceded by its length and a
checksum:

    Opening, Image, Steps, Steps, …

The image is the core's whole memory (`image.py`) as the segment begins, so that a segment can be
replayed without those before it. `Steps` holds whole steps and a link of a hash chain over all that
the core wrote and sent: a replay that comes to the same link did the same things. A recording that
was closed cleanly ends with a segment of only an opening and an image, which is the core's final
state.

An image may take a quarter of the recording's size limit. The default limit grows to make room for
a larger one. With any other limit, the peer is not recorded until you raise it.
"""

import zlib
from collections.abc import Iterable, Iterator, Sequence
from typing import Annotated

import lz4.block
import msgspec
import xxhash

from mesh.core.commands import (
    Announce,
    JoinTogether,
    LinkClosed,
    LinkOpened,
    LinkUnanswered,
    MeasurePaths,
    ShowSoftware,
    TwoWayChanged,
)
from mesh.core.outward import Outward
from mesh.core.records import StepRecord
from mesh.core.routing import COMMANDS
from mesh.definitions.limits import UNDECODABLE
from protocols.errors import MeshError
from protocols.partitions.storage.store import Row
from protocols.wire import encode

MAGIC = b"MESHREC\n"
"""The first bytes of every segment."""
FORMAT = 3
HEAD_BYTES = 8
LINK_BYTES = 16
FIRST_LINK = bytes(LINK_BYTES)
COMPRESSED_BYTES = range(1024, 64 * 1024 * 1024)
"""Steps of such a size are compressed. That leaves more of the disk's speed to the store."""
_IMAGE_START = b"\x92\xa5image\xc6"
"""An `Image` in MessagePack, up to the four bytes that give the length of its data."""


# What a recording holds.


class Submitted(msgspec.Struct, frozen=True, array_like=True, tag=0):
    """A command was submitted; it may have been refused."""

    monotonic_ns: int
    wall_ns: int
    kind: str
    command: msgspec.Raw


class Received(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """A frame came from an authenticated peer."""

    monotonic_ns: int
    wall_ns: int
    link: bytes
    frame: bytes


class Woken(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """The core was woken."""

    monotonic_ns: int
    wall_ns: int


class Recorded(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """The core's records up to this one were taken, and confirmed as durable."""

    number: int


class Took(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """The driver took the outputs that were ready to leave."""


class Signed(msgspec.Struct, frozen=True, array_like=True, tag=5):
    """A signature, made in the step before this entry."""

    data: bytes


class Drew(msgspec.Struct, frozen=True, array_like=True, tag=6):
    """Secret bytes, drawn in the step before this entry."""

    data: bytes


class Asked(msgspec.Struct, frozen=True, array_like=True, tag=7):
    """The driver asked for the core's deadline, which made the core drop outdated timers."""


class Got(msgspec.Struct, frozen=True, array_like=True, tag=8):
    """What the store's `get` returned, in the step before this entry."""

    value: bytes | None


class Scanned(msgspec.Struct, frozen=True, array_like=True, tag=9):
    """What the store's `scan` returned, in the step before this entry."""

    rows: tuple[Row, ...]


class Listed(msgspec.Struct, frozen=True, array_like=True, tag=10):
    """What the store's `spaces` returned, in the step before this entry."""

    spaces: tuple[int, ...]


class ReadFailed(msgspec.Struct, frozen=True, array_like=True, tag=11):
    """A read of the store raised `StorageCorrupt`, in the step before this entry."""

    message: str


Answer = Signed | Drew | Got | Scanned | Listed | ReadFailed
Entry = Submitted | Received | Woken | Recorded | Took | Asked | Answer


class Opening(msgspec.Struct, frozen=True, array_like=True, tag="opening"):
    """The header of a segment, which names the peer, its release and the time."""

    format: int
    release: str
    python: str
    name: str
    peer: bytes
    root: bytes
    boot: int
    segment: int
    monotonic_ns: int
    wall_ns: int
    link: bytes
    """The newest link of the chain before this segment."""


class Image(msgspec.Struct, frozen=True, array_like=True, tag="image"):
    """The core's memory as the segment begins; see `image.py`."""

    data: bytes


class Steps(msgspec.Struct, frozen=True, array_like=True, tag="steps"):
    """The entries of some complete steps, and the link of the hash chain after them."""

    link: bytes
    entries: tuple[Entry, ...]


class Compressed(msgspec.Struct, frozen=True, array_like=True, tag="compressed"):
    """Encoded `Steps` of `size` bytes, as an LZ4 block."""

    size: Annotated[int, msgspec.Meta(ge=COMPRESSED_BYTES.start, lt=COMPRESSED_BYTES.stop)]
    data: bytes


Block = Opening | Image | Steps


class RecordingDamaged(MeshError):
    """A recording cannot be read. The message says where, and why."""


_decode = msgspec.msgpack.Decoder(Block | Compressed).decode
_decode_steps = msgspec.msgpack.Decoder(Steps).decode

_COMMANDS: tuple[type[msgspec.Struct], ...] = (
    *COMMANDS,
    Announce,
    JoinTogether,
    LinkOpened,
    LinkClosed,
    LinkUnanswered,
    ShowSoftware,
    TwoWayChanged,
    MeasurePaths,
)
KINDS = {kind.__name__: kind for kind in _COMMANDS}
"""The commands that a recording may name."""


def steps_payload(link: bytes, entries: object) -> bytes:
    """Return the payload of a block of `Steps`, whose entries are given as plain tuples."""
    plain = encode(("steps", link, entries))
    if len(plain) not in COMPRESSED_BYTES:
        return plain
    short = encode(Compressed(len(plain), lz4.block.compress(plain, store_size=False)))
    return min(plain, short, key=len)


def framed(index: int, payload: bytes) -> bytes:
    """Frame a block with its length and checksum. `index` counts within its segment."""
    return _head(len(payload), zlib.crc32(payload, index)) + payload


def framed_image(index: int, pieces: Sequence[bytes]) -> list[bytes]:
    """Return the block of an `Image` in pieces. Joining them would stall all threads."""
    size = sum(map(len, pieces))
    start = _IMAGE_START + size.to_bytes(4, "big")
    checksum = index
    for piece in (start, *pieces):
        checksum = zlib.crc32(piece, checksum)
    return [_head(len(start) + size, checksum) + start, *pieces]


def _head(size: int, checksum: int) -> bytes:
    return size.to_bytes(4, "big") + checksum.to_bytes(4, "big")


def read_blocks(data: memoryview) -> Iterator[Block]:
    """Yield a segment's blocks, up to an incomplete one that a killed writer has left.

    Raises:
        RecordingDamaged: this is no recording, or a block of it is damaged.
    """
    if bytes(data[: len(MAGIC)]) != MAGIC[: len(data)]:
        raise RecordingDamaged("it is not a recording of a peer")
    at, index = len(MAGIC), 0
    while len(data) - at >= HEAD_BYTES:
        size, checksum = (int.from_bytes(data[at + n : at + n + 4], "big") for n in (0, 4))
        payload = data[at + HEAD_BYTES : at + HEAD_BYTES + size]
        if len(payload) < size:
            return
        where = f"block {index} at byte {at}"
        if zlib.crc32(payload, index) != checksum:
            raise RecordingDamaged(f"{where} is damaged: its checksum is wrong")
        try:
            block = _decode(payload)
            if isinstance(block, Compressed):
                block = _decode_steps(lz4.block.decompress(block.data, block.size))
        except (lz4.block.LZ4BlockError, *UNDECODABLE) as error:
            raise RecordingDamaged(f"{where} does not decode: {error}") from None
        if index == 0 and not isinstance(block, Opening):
            raise RecordingDamaged(f"{where} is not the header with which a recording must begin")
        if isinstance(block, Opening) and block.format > FORMAT:
            raise RecordingDamaged(
                f"it has format {block.format}, and this release reads up to {FORMAT}: use the "
                f"release that recorded it, {block.release}"
            )
        yield block
        at, index = at + HEAD_BYTES + size, index + 1


class Chain:
    """The hash chain over all that a core writes and sends.

    A block is hashed when it is closed. That is cheaper than hashing its parts one by one, and no
    message has to wait for it. The hash only has to notice that a replay went another way, so it
    need not resist an attacker.
    """

    def __init__(self, link: bytes) -> None:
        """Continue the chain from `link`."""
        self._parts: list[bytes | list[Outward]] = []
        self.link = link

    def wrote(self, records: Iterable[StepRecord]) -> None:
        """Add records that have become durable to the hash chain."""
        for record in records:
            self._parts.append(record.data)

    def sent(self, outward: list[Outward]) -> None:
        """Add output that has left the peer to the hash chain. Nobody may change it afterwards."""
        self._parts.append(outward)

    def close(self) -> bytes:
        """Hash everything that was added since the last link, and return the new link."""
        parts, self._parts = self._parts, []
        digest = xxhash.xxh3_128(self.link)
        for part in parts:
            digest.update(part if isinstance(part, bytes) else encode(part))
        self.link = digest.digest()
        return self.link
