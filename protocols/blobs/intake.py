"""Takes copies of blobs for other peers.

    waiting --it has a file--> checking --intact-------------------> confirmed
       |                          '--damaged--> fetching --synced--^
       '--it has none-----------------------------^

Invariants:
    blobs-confirmed-when-synced: A copy is confirmed only once its bytes and its hold are synced.
    blobs-copies-move-on: A peer confirms no copy once it has begun to hand its blobs over.
    blobs-intake-bounded: Transfers for others have a limit, and no one member can use it up.
"""

from collections.abc import Callable

import msgspec

from protocols.blobs.inventory import Inventory
from protocols.blobs.jobs import CheckBlob
from protocols.blobs.messages import BUSY, REMOVED, SILENCE_NS, CopyReply, TakeCopy
from protocols.blobs.placement import Placement
from protocols.blobs.uploads import Holds, upload_of
from protocols.errors import Refused
from protocols.machine import Instant
from protocols.outbox import Outbox
from protocols.wire import TEXT_LIMIT

TRANSFERS_LIMIT = 8
MEMBER_TRANSFERS_LIMIT = 2
"""How many of the transfers may be for one member. Two use all the reads that it serves a peer."""
MEMBER_REQUESTS_LIMIT = 32
"""The unfinished requests of one member, including those that wait for their turn."""
GUEST_SHARE = 1 / 2
"""How far members that may not hold replicas, such as a gateway's peer, can fill a peer's room."""
WAITING, CHECKING, FETCHING = "waiting", "checking", "fetching"


class _Request(msgspec.Struct):
    """An unfinished request. `displaced` are the holds on a damaged copy that it replaces."""

    peer: bytes
    message: TakeCopy
    heard_at: Instant
    stage: str = WAITING
    displaced: list[str] = []


class Intake:
    """Answers `TakeCopy`."""

    def __init__(
        self,
        inventory: Inventory,
        holds: Holds,
        placement: Placement,
        outbox: Outbox,
        fetch: Callable[[bytes, bytes, Instant], None],
    ) -> None:
        """Take the machine's shared parts, and a function that fetches a blob from a peer."""
        self._inventory = inventory
        self._holds = holds
        self._placement = placement
        self._outbox = outbox
        self._fetch = fetch
        self._requests: dict[tuple[bytes, int], _Request] = {}

    def take(self, peer: bytes, message: TakeCopy, now: Instant) -> None:
        """Take a request, or its repetition."""
        if (known := self._requests.get((peer, message.id))) is not None:
            known.heard_at = now
            self._outbox.send(peer, CopyReply(message.id, False))
            return
        request = _Request(peer, message, now)
        if objection := self._objection(request, now):
            self._end(request, objection)
        elif message.is_routine and self._holds.current(message.blob, message.holder):
            self._end(request, "")
        elif sum(each == peer for each, _ in self._requests) >= MEMBER_REQUESTS_LIMIT:
            self._end(request, BUSY)
        else:
            self._requests[peer, message.id] = request

    def advance(self, now: Instant) -> None:
        """Begin the oldest requests for which a transfer is free."""
        running = [each.peer for each in self._requests.values() if each.stage != WAITING]
        for request in list(self._requests.values()):
            if len(running) >= TRANSFERS_LIMIT:
                return
            if request.stage == WAITING and running.count(request.peer) < MEMBER_TRANSFERS_LIMIT:
                try:
                    self._begin(request, now)
                    running.append(request.peer)
                except Refused as refused:
                    self._end(request, BUSY if refused.kind == "Busy" else refused.message)

    def _begin(self, request: _Request, now: Instant) -> None:
        if objection := self._objection(request, now):
            raise Refused("Unavailable", objection)
        blob = request.message.blob
        if (kept := self._inventory.blobs.get(blob)) is not None:
            request.stage = CHECKING
            self._outbox.perform(CheckBlob(blob, kept.index.size, kept.index.hashes))
        else:
            request.stage = FETCHING
            self._fetch(blob, request.peer, now)

    def checked(self, blob: bytes, is_intact: bool, now: Instant) -> bool:
        """Take the result of a check, and return whether any request was waiting for it."""
        requests = self._at(CHECKING, blob)
        for request in requests:
            if is_intact and blob in self._inventory.blobs:
                self._confirm(request, now)
            else:
                request.stage, request.displaced = WAITING, self._holds.of(blob)
        return bool(requests)

    def arrived(self, blob: bytes, now: Instant) -> None:
        """Confirm the requests for a blob that is now on disk."""
        for request in self._at(FETCHING, blob):
            for hold in request.displaced:
                if (upload := upload_of(hold)) is None or not self._holds.is_removed(blob, upload):
                    self._holds.add(blob, hold, now)
            self._confirm(request, now)

    def failed(self, blob: bytes, reason: str) -> None:
        """Refuse the requests for a blob that could not be fetched."""
        for request in self._at(FETCHING, blob):
            self._end(request, reason)

    def _at(self, stage: str, blob: bytes) -> list[_Request]:
        requests = self._requests.values()
        return [each for each in requests if each.stage == stage and each.message.blob == blob]

    def _confirm(self, request: _Request, now: Instant) -> None:
        message, upload = request.message, upload_of(request.message.holder)
        is_passed_on = message.is_routine and upload is not None and upload.is_of_guest
        error = self._objection(request, now)  # That may have changed during the transfer.
        if not error:
            try:
                is_guest = is_passed_on or not self._placement.may_hold_replicas(request.peer)
                share = GUEST_SHARE if is_guest else 1
                self._inventory.require_share(message.blob, message.holder, share)
                self._holds.add(message.blob, message.holder, now)
                self._inventory.blobs[message.blob].vouched += 1
            except Refused as refused:
                error = refused.message
        self._end(request, error)

    def _objection(self, request: _Request, now: Instant) -> str:
        upload = upload_of(request.message.holder)
        if upload is not None and self._holds.is_removed(request.message.blob, upload):
            return REMOVED
        if not self._placement.lasts:
            return "its disk is temporary or being drained too, so it cannot keep a copy"
        # A sender that has given up would never know of the copy. If it has not, it asks again.
        return BUSY if now - request.heard_at > SILENCE_NS else ""

    def _end(self, request: _Request, error: str) -> None:
        self._requests.pop((request.peer, request.message.id), None)
        self._outbox.send(request.peer, CopyReply(request.message.id, True, error[:TEXT_LIMIT]))

    def check(self) -> None:
        """Check that the transfers are within their limit."""
        running = sum(each.stage != WAITING for each in self._requests.values())
        assert running <= TRANSFERS_LIMIT, "blobs-intake-bounded"
