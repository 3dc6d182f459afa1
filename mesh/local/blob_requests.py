"""The blob store's data types, and the requests that it sends to a peer. This does no I/O.

Users call `blobs` and `async_blobs`. Both drive the generators of this module, which yield a
request and are sent its reply.
"""

import os
import time
from collections.abc import Callable, Generator, Iterator, Mapping
from pathlib import Path
from typing import Any, BinaryIO

import msgspec

from mesh.definitions.quantities import size_text
from mesh.local.errors import Refused
from mesh.local.parsing.durations import Duration, seconds_of
from mesh.local.requests.board_requests import BoardAsked


class IdleTimeout(float):
    """A timeout in seconds that starts again whenever more of a blob has arrived."""


PIECE = 1024 * 1024
"""The most bytes that one request uploads or downloads."""
WAIT_S = 5.0
"""How long a peer is asked to wait for a blob, before it is asked again."""
PATIENCE_S = IdleTimeout(60.0)
BLOB_LIMIT = 64 * 1024 * 1024
"""The most bytes in one blob."""
AGAIN = ("UnknownBlob", "Damaged")
"""Refusals of a read after which the blob is fetched once more."""
FETCHES_LIMIT = 4
LOST_PUT = ("UnknownUpload", "WrongOffset", "OutcomeUnknown")
"""Refusals of a piece after which the whole blob is uploaded again, perhaps to another peer."""
PUTS_LIMIT = 3

Steps = Generator[BoardAsked, Any, Any]
Content = bytes | bytearray | memoryview | str | os.PathLike[str]
Progress = Callable[[int, int], None]


class BlobRef(msgspec.Struct, frozen=True):
    """A reference to a large binary value (a blob), which `blobs.put` returns.

    Pass the reference instead of the bytes in inputs, in results and on the blackboard.

    Attributes:
        blob: The blob's name, which is a hash of its bytes as 64 hexadecimal digits.
        size: The blob's size in bytes, or 0 if that is not known.
        at: The id of a peer that has the blob. With "", all peers are asked for it.
    """

    blob: str
    size: int = 0
    at: str = ""


RefLike = BlobRef | Mapping[str, Any] | str


class BlobRow(msgspec.Struct, frozen=True):
    """One blob on a peer's disk, as `blobs.ls` lists it.

    Attributes:
        blob: The blob's name, which is a hash of its bytes.
        size: The blob's size in bytes.
        kept: Whether the peer keeps the blob until it is removed. Otherwise it is a cached copy,
            which the peer may evict.
    """

    blob: str
    size: int
    kept: bool


class BlobUse(msgspec.Struct, frozen=True):
    """The result of `blobs.ls`: the blobs that a peer stores, and the disk space that they use.

    Attributes:
        blobs: One row for each blob.
        used: The number of bytes that the blobs take.
        quota: The maximum number of bytes that the peer allows for blobs.
        blobs_left: How many more blobs it allows, or None if it does not say, as in a test mesh.
    """

    blobs: list[BlobRow]
    used: int
    quota: int
    blobs_left: int | None = None


def ref_of(given: RefLike) -> BlobRef:
    """Return the `BlobRef` for a reference, a dict of its fields, or a blob's name.

    Raises:
        TypeError: The argument is none of these.
    """
    if isinstance(given, str):
        return BlobRef(given)
    try:
        return msgspec.convert(given, BlobRef, from_attributes=True)
    except msgspec.ValidationError as error:
        raise TypeError(f"not a reference to a blob: {error}") from None


def put_steps(content: Content, min_copies: int = 1) -> Steps:
    """Yield the requests that upload bytes or a file, and return the blob's reference.

    Raises:
        Refused: TooLarge, before anything is sent where the size is known. TooFewCopies.
    """
    if isinstance(content, bytes | bytearray | memoryview):
        view = memoryview(content).cast("B")
        starts = range(0, len(view), PIECE)
        answer = yield from _put(lambda: (bytes(view[at : at + PIECE]) for at in starts), len(view))
    else:
        with Path(content).open("rb") as file:
            answer = yield from _put(lambda: _read(file), os.fstat(file.fileno()).st_size)
    if (copies := answer.get("copies", 1)) < min_copies:
        raise Refused(
            "TooFewCopies",
            f"the blob {answer['blob']} is stored, but on {copies} of the {min_copies} disks that "
            "were asked for: put it again when more peers are reachable and have room",
        )
    return ref_of(answer)


def _put(pieces: Callable[[], Iterator[bytes]], size: int) -> Steps:
    if size > BLOB_LIMIT:
        raise Refused(
            "TooLarge",
            f"a blob has at most {size_text(BLOB_LIMIT)}, and this has "
            f"{size_text(size, BLOB_LIMIT)}: split it",
        )
    for attempt in range(1, PUTS_LIMIT + 1):
        try:
            return (yield from _put_once(pieces(), size))
        except Refused as refused:
            if refused.kind not in LOST_PUT or attempt == PUTS_LIMIT:
                raise
    raise AssertionError("the last attempt returns or raises")


def _put_once(pieces: Iterator[bytes], size: int) -> Steps:
    upload, offset, piece = 0, 0, b""
    for following in pieces:
        if piece:
            answer = yield _piece(upload, offset, piece, size, is_last=False)
            upload, offset = answer["upload"], answer["offset"]
        piece = following
    return (yield _piece(upload, offset, piece, size, is_last=True))


def _piece(upload: int, offset: int, data: bytes, size: int, *, is_last: bool) -> BoardAsked:
    arguments = {"upload": upload, "offset": offset, "data": data, "size": size, "last": is_last}
    # Where a later piece was lost with its connection, all begins anew: see `_put`.
    return BoardAsked("blob.put", arguments, _same, is_repeatable=not upload)


def _read(file: BinaryIO) -> Iterator[bytes]:
    file.seek(0)
    while piece := file.read(PIECE):
        yield piece


def get_steps(
    given: RefLike, write: Callable[[bytes], object], wait: Duration, progress: Progress | None
) -> Steps:
    """Yield the requests that download a blob to `write`, in order, and return its size.

    Raises:
        Refused: NoHolder, QuotaExceeded, DiskFault: the blob cannot be fetched.
        TimeoutError: The blob did not arrive within `wait` seconds.
    """
    ref = ref_of(given)
    wait = wait if isinstance(wait, IdleTimeout) else seconds_of(wait, "wait")
    until = time.monotonic() + wait
    done = 0
    for attempt in range(1, FETCHES_LIMIT + 1):
        size = yield from _fetched(ref, until, wait, progress)
        try:
            while done < size:
                data = yield _reading(ref.blob, done)
                write(data)
                done += len(data)
        except Refused as refused:
            if refused.kind not in AGAIN or attempt == FETCHES_LIMIT:
                raise
        else:
            return done
    raise AssertionError("the last attempt returns or raises")


def _fetched(ref: BlobRef, until: float, wait: float, progress: Progress | None) -> Steps:
    most = 0
    while True:
        left = until - time.monotonic()
        wait_ms = int(1000 * min(WAIT_S if progress is None else 0.2, max(0.0, left)))
        arguments = {"blob": ref.blob, "at": ref.at, "wait_ms": wait_ms}
        answer = yield BoardAsked("blob.fetch", arguments, _same)
        if progress is not None:
            progress(answer["have"], answer["size"])
        if answer["here"]:
            return answer["size"]
        if isinstance(wait, IdleTimeout) and answer["have"] > most:
            most, until = answer["have"], time.monotonic() + wait
        elif left <= 0:
            whole = size_text(answer["size"]) if answer["size"] else "an unknown size"
            raise TimeoutError(
                f"blob {ref.blob[:16]}… did not arrive within {wait:g} s "
                f"({size_text(answer['have'])} of {whole}); ask again to continue the download"
            )


def _reading(blob: str, offset: int) -> BoardAsked:
    arguments = {"blob": blob, "offset": offset, "bytes": PIECE}
    return BoardAsked("blob.read", arguments, lambda answer: answer["data"])


def ls_asked() -> BoardAsked:
    """Return the request that lists the blobs that the peer stores."""
    return BoardAsked("blob.ls", {}, lambda answer: msgspec.convert(answer, BlobUse))


def rm_asked(given: RefLike) -> BoardAsked:
    """Return the request to remove a blob, which gives False if the peer still needs it."""
    arguments = {"blob": ref_of(given).blob}
    return BoardAsked("blob.rm", arguments, lambda answer: bool(answer["removed"]), False)


def _same(answer: Any) -> Any:
    return answer
