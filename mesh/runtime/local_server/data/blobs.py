"""Answers the requests that upload, fetch, read and remove blobs, and manages the blobs' files.

Uploads and reads go in pieces, so that no message is long and other clients do not wait. An upload
is synced, recorded and copied before it is acknowledged, and stays until it is removed. A fetch
goes on as long as a client asks for it: if all peers that have the blob are away, it is retried
until one is back.

One thread reads and writes the files in the order of the requests (`DiskQueue`), so the event loop
never waits for the disk.
"""

import os
from collections import deque
from collections.abc import Callable, Collection, Iterable
from functools import partial
from pathlib import Path
from typing import Annotated, Any, NamedTuple, TypeVar

import msgspec
import trio

from mesh.core.peer import PeerCore
from mesh.runtime.blob_copies import BlobCopies
from mesh.runtime.disk_space import spare_bytes
from mesh.runtime.driver import CommandSink
from mesh.runtime.local_server.arguments import checked
from mesh.storage.blobs import BlobStore, Upload
from protocols.blobs import commands, events, jobs
from protocols.blobs.naming import HASH_BYTES
from protocols.blobs.uploads import PUT, TASK_HOLDS_LIMIT, TEMPORARY_PUT, holder_for
from protocols.errors import Refused
from protocols.gossip.members import MemberView
from protocols.identity import text_id
from protocols.machine import SECOND_NS

T = TypeVar("T")
BATCH_LIMIT = 64
PIECE_LIMIT = 4 * 1024 * 1024
"""Bytes in one request or answer."""
UPLOADS_LIMIT = 16
"""Blobs that are being put at once."""
UPLOAD_IDLE_S = 60.0
SWEEP_S = 5.0
WAIT_LIMIT_MS = 20_000
ASKED_FOR_S = 5.0
"""A fetch that nobody has asked for during so long, on top of their wait, is not begun again."""
AGAIN_S = 0.5
BUSY_RETRY_NS = SECOND_NS
AWAY = ("suspect", "dead")


class Work(NamedTuple):
    """A disk operation, and the callback that gets its result or its error on the event loop.

    `label` identifies the operation for `DiskQueue.drop`, and is None if it must not be dropped.
    """

    act: Callable[[], Any]
    ended: Callable[[Any, BaseException | None], None]
    label: object = None


class DiskQueue:
    """Runs disk operations in order on one thread, so that they do not block the event loop.

    `after` is called once the callbacks of a batch of operations have run.
    """

    def __init__(self, after: Callable[[], None]) -> None:
        self._after = after
        self._waiting: deque[Work] = deque()
        self._wanted = trio.Event()

    def add(self, work: Work) -> None:
        """Queue an operation without waiting for it."""
        self._waiting.append(work)
        self._wanted.set()

    def drop(self, label: object) -> None:
        """Remove the operations with this label that have not begun, without calling them back."""
        self._waiting = deque(each for each in self._waiting if each.label != label)

    async def do(self, act: Callable[[], T]) -> T:
        """Run `act` after all queued operations, and return its result or raise its error."""
        over = trio.Event()
        end: list[Any] = []

        def ended(value: Any, error: BaseException | None) -> None:
            end.extend((value, error))
            over.set()

        self.add(Work(act, ended))
        await over.wait()
        value, error = end
        if error is not None:
            raise error
        done: T = value
        return done

    async def run(self) -> None:
        """Run queued operations until cancelled. A batch that has begun is finished first."""
        while True:
            await self._wanted.wait()
            batch = [self._waiting.popleft() for _ in range(min(len(self._waiting), BATCH_LIMIT))]
            if not self._waiting:
                self._wanted = trio.Event()
            for work, end in zip(batch, await trio.to_thread.run_sync(_done, batch), strict=True):
                work.ended(*end)
            self._after()


def _done(batch: list[Work]) -> list[tuple[Any, BaseException | None]]:
    ends: list[tuple[Any, BaseException | None]] = []
    for work in batch:
        try:
            ends.append((work.act(), None))
        except Exception as error:  # noqa: BLE001  # told to whoever waits for it
            ends.append((None, error))
    return ends


class _Put(msgspec.Struct):
    upload: int = 0
    offset: Annotated[int, msgspec.Meta(ge=0)] = 0
    data: Annotated[bytes, msgspec.Meta(max_length=PIECE_LIMIT)] = b""
    """Or base64 text."""
    size: Annotated[int, msgspec.Meta(ge=0)] = 0
    """Of all of it, where it is known."""
    last: bool = False
    holder: Annotated[str, msgspec.Meta(pattern=r"\A[^@]{1,128}\Z")] = PUT
    task: str = ""
    """The task whose handler puts it."""


class _Fetch(msgspec.Struct):
    blob: str
    at: str = ""
    """A peer that has it, by its id."""
    wait_ms: Annotated[int, msgspec.Meta(ge=0, le=WAIT_LIMIT_MS)] = 10_000


class _Read(msgspec.Struct):
    blob: str
    offset: Annotated[int, msgspec.Meta(ge=0)] = 0
    bytes: Annotated[int, msgspec.Meta(ge=0, le=PIECE_LIMIT)] = 1024 * 1024


class _Blob(msgspec.Struct):
    blob: str
    holder: str = ""


class _Uploading:
    """A blob that a client is putting."""

    def __init__(self, upload: Upload) -> None:
        self.upload = upload
        self.touched_at = trio.current_time()
        self.taken = 0
        self.is_busy = False


class _Fetching:
    """A blob that somebody waits for. `fault` is why it cannot be had."""

    def __init__(self) -> None:
        self.over = trio.Event()
        self.fault: Refused | None = None
        self.asked_until = 0.0


class BlobService:
    """Answers what clients and handlers ask of blobs, and does the core's work on their files."""

    hears = (events.BlobKept, events.BlobFetched, events.BlobNotFetched)

    def __init__(
        self,
        core: PeerCore,
        driver: CommandSink,
        find_peer: Callable[[str], bytes | None],
        folder: Path,
        is_temporary: bool = False,
    ) -> None:
        self._core = core
        self._driver = driver
        self._find_peer = find_peer
        self._folder = folder
        self._own_holder = TEMPORARY_PUT if is_temporary else PUT
        self._store = BlobStore(folder)
        self._disk_queue = DiskQueue(driver.flush)
        self._number = 0
        self._beginning = 0
        self._uploads: dict[int, _Uploading] = {}
        self._fetches: dict[bytes, _Fetching] = {}
        self._ends: dict[int, Callable[[msgspec.Struct], None]] = {}
        self._nursery: trio.Nursery | None = None
        self.copies = BlobCopies(core, driver, is_temporary)

    def verbs(self) -> dict[str, Callable[[Any], Any]]:
        """Return the method that answers each request, by its name."""
        return {
            "blob.put": self.put,
            "blob.fetch": self.fetch,
            "blob.read": self.read,
            "blob.ls": self.ls,
            "blob.rm": self.remove,
        }

    async def run(self) -> None:
        """Check the stored files, then do disk work and drop idle uploads until cancelled."""
        listed = [blob for blob, _, _ in self._core.blobs.listed()]
        self._store.keep_only(listed)
        for blob in listed:
            if not self._store.path(blob).exists():  # Other peers must not count it as a copy.
                self._driver.submit(commands.BlobRotten(blob))
        try:
            async with trio.open_nursery() as nursery:
                self._nursery = nursery
                nursery.start_soon(self._disk_queue.run)
                while True:
                    await trio.sleep(SWEEP_S)
                    self._sweep()
        finally:
            self._store.close()

    # The core's side.

    def execute(self, job: msgspec.Struct) -> bool:
        """Queue a job of the core on a blob's file. Return False for any other kind of job."""
        if not isinstance(job, jobs.JOBS):
            return False
        label = job.blob if isinstance(job, jobs.DropBlob) else None
        act = partial(self._store.perform, job)
        if isinstance(job, jobs.OpenBlob) and job.blob not in self._fetches:
            act = partial(self._open_copy, job, self._core.partitions.space.own.used_bytes)
        self._disk_queue.add(Work(act, self._performed, label))
        return True

    def _open_copy(self, job: jobs.OpenBlob, store_bytes: int) -> msgspec.Struct | None:
        """Open a blob that only another peer wants here, unless the partitions need the space."""
        try:
            spare = spare_bytes(store_bytes, os.statvfs(self._folder))
        except OSError as error:
            return commands.BlobOpened(job.blob, b"", str(error))
        if self._store.arriving_bytes + job.size > spare:
            return commands.BlobOpened(job.blob, b"", "its disk is nearly full")
        return self._store.perform(job)

    def _performed(self, end: msgspec.Struct | None, error: BaseException | None) -> None:
        if error is not None:
            raise error
        if end is not None:
            self._driver.submit(end)

    def notify(self, event: msgspec.Struct) -> None:
        """Wake the request that waits for a blob to be stored or fetched."""
        if isinstance(event, events.BlobKept | events.BlobFetched | events.BlobNotFetched):
            if self._core.blobs.arrived(event.blob) == (0, 0):  # No later fetch is using the file.
                let_go = partial(self._store.let_go, event.blob)
                self._disk_queue.add(Work(let_go, self._performed))
            ended = self._ends.pop(event.number, None)
            if ended is not None:
                ended(event)

    # Putting.

    async def put(self, arguments: Any) -> dict[str, Any]:
        """Write one piece of an upload. After the last piece, store and replicate the blob."""
        wanted = checked(arguments, _Put)
        data = wanted.data
        number, uploading = await self._uploading(wanted)
        if uploading.is_busy or wanted.offset != uploading.taken:
            raise Refused(
                "WrongOffset",
                f"wrong upload offset: this peer has {uploading.taken} bytes of the blob, so "
                "continue from there",
            )
        size = max(wanted.size, uploading.taken + len(data))
        uploading.is_busy = True
        try:
            self._core.blobs.refuse_unfit(size)
            await self._disk(lambda: uploading.upload.write(data))
            uploading.taken += len(data)
            uploading.touched_at = trio.current_time()
            if not wanted.last:
                return {"upload": number, "offset": uploading.taken}
            holder = self._own_holder if wanted.holder == PUT else wanted.holder
            return await self._finish(number, uploading, holder, wanted.task)
        except Refused:
            await self._abandon(number)
            raise
        finally:
            uploading.is_busy = False

    async def _uploading(self, wanted: _Put) -> tuple[int, _Uploading]:
        if wanted.upload:
            known = self._uploads.get(wanted.upload)
            if known is None:
                raise Refused(
                    "UnknownUpload",
                    "this peer has no such blob upload in progress: start the upload again",
                )
            return wanted.upload, known
        self._core.blobs.refuse_unfit(wanted.size)
        # Those that wait for the disk are counted too: else many could come at once.
        if len(self._uploads) + self._beginning >= UPLOADS_LIMIT:
            text = (
                f"this peer already has {UPLOADS_LIMIT} blob uploads in progress: try again later"
            )
            raise Refused("Busy", text, BUSY_RETRY_NS)
        self._beginning += 1
        try:
            uploading = _Uploading(await self._disk(self._store.upload))
        finally:
            self._beginning -= 1
        number = self._next()
        self._uploads[number] = uploading
        return number, uploading

    async def _finish(
        self, number: int, uploading: _Uploading, holder: str, task: str
    ) -> dict[str, Any]:
        blob, index = await self._disk(uploading.upload.finish)
        holder = putter_of(self._core, blob, holder, task)
        del self._uploads[number]
        # Nobody may remove what was just put, for having dropped an older copy of it.
        self._disk_queue.drop(blob)
        command = commands.KeepBlob(self._next(), blob, index.size, index.hashes, holder)
        was_held = holder in self._core.blobs.holders(blob)
        kept = trio.Event()
        self._ends[command.number] = lambda _: kept.set()
        try:
            self._driver.submit(command)
        except Refused:
            self._ends.pop(command.number)
            if not self._core.blobs.has(blob):
                await self._disk(lambda: self._store.drop(blob))
            raise
        self._driver.flush()
        await kept.wait()
        if not await self._disk(self._store.path(blob).exists):
            self._driver.submit(commands.BlobRotten(blob))
            raise Refused(
                "OutcomeUnknown", "an earlier removal took this blob's file: put it again"
            )
        try:
            copies = await self.copies.secure_upload(blob, holder)
        except Refused:
            if not was_held:
                self._driver.submit(commands.ReleaseBlob(blob, holder))
            raise
        return {
            "blob": blob.hex(),
            "size": index.size,
            "at": text_id(self._core.peer),
            "copies": copies,
        }

    async def _abandon(self, number: int) -> None:
        uploading = self._uploads.pop(number, None)
        if uploading is not None:
            await self._disk_queue.do(uploading.upload.abandon)

    def _sweep(self) -> None:
        """Removes what clients began to put and left."""
        assert self._nursery is not None, "swept while it runs"
        before = trio.current_time() - UPLOAD_IDLE_S
        for number, uploading in list(self._uploads.items()):
            if uploading.touched_at < before and not uploading.is_busy:
                self._nursery.start_soon(self._abandon, number)

    # Fetching and reading.

    async def fetch(self, arguments: Any) -> dict[str, Any]:
        """Fetch a blob from other peers, and answer once it arrives, fails, or the wait is over."""
        wanted = checked(arguments, _Fetch)
        blob = _name(wanted.blob)
        index = self._core.blobs.index(blob)
        if index is None or blob in self._fetches:
            await self._wait_for(blob, wanted)
            index = self._core.blobs.index(blob)
        else:
            self._driver.submit(commands.UseBlob(blob))
        have, size = (index.size,) * 2 if index is not None else self._core.blobs.arrived(blob)
        return {"blob": wanted.blob, "here": index is not None, "have": have, "size": size}

    async def _wait_for(self, blob: bytes, wanted: _Fetch) -> None:
        assert self._nursery is not None, "clients come while it runs"
        fetching = self._fetches.get(blob)
        if fetching is None:
            fetching = self._fetches[blob] = _Fetching()
            self._nursery.start_soon(self._fetch, blob, fetching, wanted.at)
        wait_s = wanted.wait_ms / 1000
        until = trio.current_time() + wait_s + ASKED_FOR_S
        fetching.asked_until = max(fetching.asked_until, until)
        with trio.move_on_after(wait_s):
            await fetching.over.wait()
        if fetching.fault is not None:
            raise fetching.fault

    async def _fetch(self, blob: bytes, fetching: _Fetching, at: str) -> None:
        """Has the core fetch it, again while nobody that is there has it and somebody is away."""
        try:
            while True:
                holders = self._holders(at)
                end = await self._fetched(blob, holders)
                if end is None:
                    return
                is_passing = may_come(end.kind, holders, self._core.gossip.members())
                if not is_passing or trio.current_time() >= fetching.asked_until:
                    fetching.fault = end
                    return
                await trio.sleep(AGAIN_S)
        finally:
            del self._fetches[blob]
            fetching.over.set()

    async def _fetched(self, blob: bytes, holders: tuple[bytes, ...]) -> Refused | None:
        ended = trio.Event()
        end: list[msgspec.Struct] = []

        def take(event: msgspec.Struct) -> None:
            end.append(event)
            ended.set()

        number = self._next()
        self._ends[number] = take
        try:
            self._driver.submit(commands.FetchBlob(number, blob, holders))
        except Refused as refused:
            self._ends.pop(number)
            return refused
        self._driver.flush()
        await ended.wait()
        event = end[0]
        if isinstance(event, events.BlobNotFetched):
            return Refused(event.kind, event.reason)
        return None

    def _holders(self, at: str) -> tuple[bytes, ...]:
        """Who is asked: all that are there, whoever is said to have it first."""
        alive = self._core.gossip.alive()
        first = self._find_peer(at) if at else None
        return tuple(sorted(alive, key=lambda peer: peer != first))

    async def read(self, arguments: Any) -> dict[str, Any]:
        """Return a range of a blob that this peer has, after verifying it against its hashes."""
        wanted = checked(arguments, _Read)
        blob = _name(wanted.blob)
        index = self._core.blobs.index(blob)
        if index is None:
            raise Refused("UnknownBlob", "this peer does not have the blob: fetch it first")
        data = await self._disk(lambda: self._store.piece(blob, index, wanted.offset, wanted.bytes))
        if data is None:
            self._driver.submit(commands.BlobRotten(blob))
            raise Refused(
                "Damaged",
                "this peer's copy of the blob is damaged and is being discarded: fetch it again",
            )
        return {"data": data, "size": index.size}

    # Listing and removing.

    def ls(self, arguments: Any) -> dict[str, Any]:
        """Return the blobs that this peer has, and how much of its quota they use."""
        machine = self._core.blobs
        rows = [
            {"blob": blob.hex(), "size": size, "kept": is_kept}
            for blob, size, is_kept in machine.listed()
        ]
        count, most = machine.count_use
        use = {"used": machine.kept_bytes, "quota": machine.quota_bytes}
        return {"blobs": rows, **use, "blobs_left": max(0, most - count)}

    async def remove(self, arguments: Any) -> dict[str, Any]:
        """Remove a blob from this peer's disk, and its copies from peers with lasting disks."""
        wanted = checked(arguments, _Blob)
        blob = _name(wanted.blob)
        was_upload = bool(self._core.blobs.holders(blob))
        # The copies go first, so that a removal that fails can be repeated.
        had_copies = await self.copies.remove_elsewhere(blob, wanted.holder or self._own_holder)
        try:
            require_upload(self._core, blob, wanted.holder)
            await self.copies.remove(blob, wanted.holder)
        except Refused:
            if not had_copies:
                raise
        self._driver.flush()
        await self._disk(lambda: None)
        return {"blob": wanted.blob, "removed": is_removed(self._core, blob, was_upload)}

    # Inside.

    def _next(self) -> int:
        self._number += 1
        return self._number

    async def _disk(self, act: Callable[[], Any]) -> Any:
        try:
            return await self._disk_queue.do(act)
        except OSError as error:
            raise Refused("DiskFault", f"a disk operation on the blob failed: {error}") from None


def _name(text: str) -> bytes:
    try:
        blob = bytes.fromhex(text)
    except ValueError:
        blob = b""
    if len(blob) != HASH_BYTES or len(text) != 2 * HASH_BYTES:
        raise Refused(
            "InvalidInput",
            f"{text[:80]!r} is not a valid blob name: expected 64 hexadecimal digits",
        )
    return blob


def putter_of(core: PeerCore, blob: bytes, holder: str, task: str) -> str:
    """Return the holder of an upload that `holder` makes for a task, which may be ""."""
    if not (task and holder == PUT):
        return holder
    return holder_for(task) if len(core.blobs.holds(blob)) < TASK_HOLDS_LIMIT else holder


def require_upload(core: PeerCore, blob: bytes, holder: str) -> None:
    """Raise `Refused` unless the principal `holder` has uploaded the blob at this peer.

    An empty `holder` always passes.
    """
    if holder and holder not in core.blobs.holders(blob):
        text = "this token's principal has not put that blob at this peer, or it has been removed"
        raise Refused("UnknownBlob", text)


def is_removed(core: PeerCore, blob: bytes, was_upload: bool) -> bool:
    """Return whether a removal has succeeded. The file may stay for another peer's upload."""
    return not (core.blobs.holders(blob) if was_upload else core.blobs.has(blob))


def may_come(kind: str, asked: Collection[bytes], members: Iterable[MemberView]) -> bool:
    """Return whether a fetch that failed with this kind is worth another try.

    ``HolderAway`` always is. ``NoHolder`` is while a member may have the blob: one that is away, or
    one that was not asked because it came back during the fetch. No other kind is.
    """
    if kind != "NoHolder":
        return kind == "HolderAway"
    return any(
        member.state in AWAY or (member.state == "alive" and member.peer not in asked)
        for member in members
    )
