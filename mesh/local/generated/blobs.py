# Made of mesh/local/api/async_blobs.py by `make unasync`: change that one.
"""The blob store, for synchronous code: values of up to 64 MiB, addressed by their content.

A blob is stored on the connected peer and a second one until it is removed. Anyone who has its
reference can read it through any peer, which fetches it in pieces from the peers that have it.

Files are read and written directly in the calling thread, one mebibyte at a time.
"""

import os
from collections.abc import Callable
from pathlib import Path
from typing import Any

from mesh.local.blob_requests import (
    PATIENCE_S,
    BlobRef,
    BlobUse,
    Content,
    Progress,
    RefLike,
    Steps,
    get_steps,
    ls_asked,
    put_steps,
    rm_asked,
)
from mesh.local.errors import Refused
from mesh.local.parsing.durations import Duration
from mesh.local.requests.board_requests import BoardAsked


class Blobs:
    """The store for large binary values (blobs) of up to 64 MiB, for synchronous code.

    `put` returns a small `BlobRef`, which can be passed to tasks and read at any peer.
    """

    def __init__(self, ask: Callable[[BoardAsked], Any]) -> None:
        """`ask` sends a request to the peer and returns the reply."""
        self._ask = ask

    def put(self, content: Content, *, min_copies: int = 1) -> BlobRef:
        """Stores bytes or a file as a blob, and returns its reference once it is on disk.

        It is on a second disk too, if another peer is reachable and has room.
        A `str` is treated as the path of a file.

        Raises:
            Refused: The kind is ``TooLarge`` (over 64 MiB), ``QuotaExceeded`` or ``DiskFault``.
                It is ``TooFewCopies`` if the blob is stored on fewer than `min_copies` disks.
            OSError: The file cannot be read.
        """
        ref: BlobRef = self._follow(put_steps(content, min_copies))
        return ref

    def get(self, ref: RefLike, *, wait: Duration = PATIENCE_S) -> bytes:
        """Returns the bytes of a blob, fetching them from another peer if necessary.

        Args:
            ref: The `BlobRef` that `put` returned, the same as a dict, or the blob's name.
            wait: The timeout. The default starts again whenever more has arrived.
                A partial download is kept, and the next call resumes it.

        Raises:
            Refused: ``NoHolder`` if no live peer has the blob, ``QuotaExceeded`` or ``DiskFault``.
            TimeoutError: The blob did not arrive in time, for example because its peer is down.
        """
        whole = bytearray()
        self._follow(get_steps(ref, whole.extend, wait, None))
        return bytes(whole)

    def save(
        self,
        ref: RefLike,
        path: str | os.PathLike[str],
        *,
        wait: Duration = PATIENCE_S,
        progress: Progress | None = None,
    ) -> int:
        """Writes a blob to a file, and returns its size in bytes.

        The file appears only when it is complete.

        Raises:
            Refused, TimeoutError: As for `get`.
            OSError: The file cannot be written.
        """
        target = Path(path)
        part = target.with_name(f"{target.name}.part")
        try:
            with part.open("wb") as file:
                size: int = self._follow(get_steps(ref, file.write, wait, progress))
            part.replace(target)
        finally:
            part.unlink(missing_ok=True)
        return size

    def ls(self) -> BlobUse:
        """Lists the blobs that the connected peer stores."""
        use: BlobUse = self._ask(ls_asked())
        return use

    def rm(self, ref: RefLike) -> bool:
        """Removes a blob from the peer where it was put. Other copies are removed automatically.

        Returns:
            Whether the blob was removed. It is False if something else still needs it on that peer.

        Raises:
            Refused: The peer does not have the blob (``UnknownBlob``).
        """
        return bool(self._ask(rm_asked(ref)))

    def _follow(self, steps: Steps) -> Any:
        answer: Any = None
        refused: Refused | None = None
        try:
            while True:
                asked = steps.throw(refused) if refused is not None else steps.send(answer)
                refused = None
                try:
                    answer = self._ask(asked)
                except Refused as error:
                    refused = error
        except StopIteration as end:
            return end.value
        finally:
            steps.close()
