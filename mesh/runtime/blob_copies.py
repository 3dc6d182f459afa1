"""Has a lasting peer take a durable copy of a blob, and takes such copies for other peers.

A lasting peer may hold replicas, and its disk is neither temporary nor about to leave the mesh. It
gets the bytes with an ordinary fetch, and keeps them for the same holder as the original.

Invariants:
    copy-before-acknowledgement: A peer whose disk does not last acknowledges an upload only after a
        lasting peer has synced its copy.
    copies-move-on: A peer confirms no copy once it has listed the blobs that it must hand over.
    local-uploads-stay: No other peer can remove what was put at a lasting peer without a token.
"""

import hashlib
import secrets
from collections import deque
from collections.abc import Awaitable, Callable, Iterable
from typing import Literal

import msgspec
import trio

from mesh.core.peer import PeerCore
from mesh.runtime.driver import CommandSink
from protocols.blobs.commands import ConfirmCopy, RemoveBlob, SendCopyMessage
from protocols.blobs.messages import CopyMessageReceived, CopyReply, DropCopy, TakeCopy
from protocols.errors import Refused
from protocols.wire import TEXT_LIMIT, tag_of

Fetcher = Callable[[bytes, bytes], Awaitable[Refused | None]]
REPEAT_S = 1.0
SILENCE_S = 4.0
"""The next peer is asked if one has not replied for this long."""
ATTEMPT_S = 300.0
"""The same happens if its fetch takes longer than this."""
UPLOAD_S = 20.0
"""How long an upload waits for its copy."""
REFUSED_S = 5.0
"""A hand-over gives up once all peers have refused all remaining blobs for this long."""
BUSY = "it is busy with other copies"
NO_ANSWER = "no answer in time"
COPIES_LIMIT = 8
"""The copies that a peer fetches for others at once, and that it hands over at once."""
MEMBER_COPIES_LIMIT = 2
"""How many of those fetches may be for one member. Two use all the reads that it serves a peer."""
MEMBER_REQUESTS_LIMIT = 32
"""The unfinished requests of one member, including those that wait for their turn."""
UNTRUSTED_SHARE = 1 / 2
"""How far members that may not hold replicas, such as a gateway's peer, can fill a peer's quota."""
REMOVABLE = "put/"
"""The prefix of the holders whose uploads another peer may remove."""
DROPS_REMEMBERED = 1024
"""The removals that a peer remembers, so that a late repetition spares a new upload."""


class _Sender:
    """A member's unfinished requests, with the time at which each was last repeated."""

    def __init__(self) -> None:
        self.heard_at: dict[int, float] = {}
        self.transfers = trio.CapacityLimiter(MEMBER_COPIES_LIMIT)


class BlobCopies:
    """Both sides of the exchange.

    Attributes:
        obstacle: Why the hand-over cannot go on at the moment, or "".
        stage: "moving" during a hand-over, "refused" once all blobs that remain have been offered
            in vain, and "" if no hand-over is running.
        left_behind: How many blobs no peer had taken when the hand-over ended.
    """

    hears = (CopyMessageReceived,)

    def __init__(
        self,
        core: PeerCore,
        driver: CommandSink,
        fetch: Fetcher,
        spawn: Callable[..., None],
        is_temporary: bool,
    ) -> None:
        """Take the core, which is only read, and ways to fetch a blob and to start a task."""
        self._core = core
        self._driver = driver
        self._fetch = fetch
        self._spawn = spawn
        self._is_temporary = is_temporary
        self._lasts = not is_temporary
        self._dropped: deque[tuple[bytes, int]] = deque(maxlen=DROPS_REMEMBERED)
        self._asked: dict[tuple[bytes, int], tuple[trio.CancelScope, list[CopyReply]]] = {}
        self._senders: dict[bytes, _Sender] = {}
        self._transfers = trio.CapacityLimiter(COPIES_LIMIT)
        self.stage: Literal["", "moving", "refused"] = ""
        self.obstacle = ""
        self.left_behind = 0
        self._hopeful_at = 0.0
        """When a request last succeeded, or failed for a reason that may pass."""

    async def secure_upload(self, blob: bytes, holder: str) -> None:
        """Return once an upload is on a lasting disk, which may be this peer's own.

        Raises:
            Refused: Unavailable, if no peer has taken a copy in time.
                OutcomeUnknown, if the upload is removed before that.
        """
        if self._lasts:
            return
        why = "the transfer has not ended"
        with trio.move_on_after(UPLOAD_S):
            while why := await self._copy(blob, holder):
                if holder not in self._core.blobs.holders(blob):
                    raise Refused(
                        "OutcomeUnknown",
                        "another request removed this blob while it was being stored: put it again",
                    )
                await trio.sleep(REPEAT_S)
        if why:
            raise Refused(
                "Unavailable",
                "this peer's disk is temporary or drained, and no other peer took a copy of the "
                f"blob within {UPLOAD_S:g} s ({why}): try again later",
            )

    async def remove_elsewhere(self, blob: bytes, holder: str) -> bool:
        """Remove an upload at all other peers if this one is temporary. Return whether any had it.

        All members are asked, because copies move with drains and outlive the peer of the upload.

        Raises:
            Refused: Unavailable, if a copy may remain at a peer that does not answer.
                OutcomeUnknown, if a peer stops answering once the removal has begun.
        """
        gossip, is_allowed = self._core.gossip, self._core.version.allows(tag_of(DropCopy))
        if not (self._is_temporary and is_allowed and holder.startswith(REMOVABLE)):
            return False
        # Only keepers get the real request, so that none is still on its way after a success.
        found = await self._ask_all(gossip.alive(), blob, holder, is_dry_run=True)
        keepers = [peer for peer, error in found.items() if not error]
        records = [gossip.record_of(each.peer) for each in gossip.members()]
        undrained = [each.peer for each in records if each is not None and not each.for_good]
        absent = [peer for peer in undrained if found.get(peer, NO_ANSWER) == NO_ANSWER]
        may_last = gossip.may_hold_replicas
        why = "a peer that may keep a copy of the blob does not answer: try again when it is back"
        if any(map(may_last, absent)) and not any(map(may_last, keepers)):
            raise Refused("Unavailable", why)
        dropped = await self._ask_all(keepers, blob, holder, is_dry_run=False)
        if NO_ANSWER in dropped.values():
            raise Refused("OutcomeUnknown", f"the removal has begun, but {why}")
        return bool(keepers)

    async def _ask_all(
        self, peers: Iterable[bytes], blob: bytes, holder: str, is_dry_run: bool
    ) -> dict[bytes, str]:
        """Send `DropCopy` to these peers at once, and return each one's error or ""."""
        request = DropCopy(secrets.randbits(62), blob, holder, is_dry_run)
        errors = dict.fromkeys(peers, NO_ANSWER)

        async def ask(peer: bytes) -> None:
            errors[peer] = await self._ask(peer, request)

        with trio.move_on_after(SILENCE_S):
            async with trio.open_nursery() as nursery:
                for peer in errors:
                    nursery.start_soon(ask, peer)
        return errors

    async def hand_over(self, is_last: Callable[[], bool]) -> bool:
        """Offer all kept blobs to lasting peers. Return False if this peer became the last first.

        It waits for peers that are busy or silent, but not for one that has no room.
        """
        self._lasts = False
        blobs = self._core.blobs
        waiting = deque((blob, each) for blob, *_ in blobs.listed() for each in blobs.holders(blob))
        remaining = set(waiting)

        async def work() -> None:
            while waiting and not is_last():
                blob, holder = waiting.popleft()
                if holder in blobs.holders(blob) and (why := await self._copy(blob, holder)):
                    self.obstacle = (
                        f"no peer takes the blob {blob.hex()} ({why}): start or add a peer with "
                        "room for it, or remove it with `mesh blob rm`"
                    )
                else:
                    remaining.remove((blob, holder))

        self.stage, self._hopeful_at = "moving", trio.current_time()
        try:
            while waiting and not is_last():
                begun = trio.current_time()
                async with trio.open_nursery() as nursery:
                    for _ in range(COPIES_LIMIT):
                        nursery.start_soon(work)
                if waiting or not remaining or begun - self._hopeful_at >= REFUSED_S:
                    break
                waiting.extend(sorted(remaining))
                self.stage = "refused"
                await trio.sleep(REPEAT_S)
        finally:
            self.stage, self.obstacle = "", ""
            self.left_behind = len({blob for blob, _ in remaining})
        return not waiting

    async def _copy(self, blob: bytes, holder: str) -> str:
        """Ask one peer after another. Return why none has taken a copy, or "" if one has."""
        gossip = self._core.gossip
        peers = list(filter(gossip.may_hold_replicas, gossip.alive()))
        if not peers:
            self._hopeful_at = trio.current_time()
        why = "no other peer that may hold replicas is reachable"
        # Rendezvous hashing spreads the blobs, and sends a repeated request to the same peer.
        for peer in sorted(peers, key=lambda each: hashlib.sha256(blob + each).digest()):
            refusal = await self._ask(peer, TakeCopy(secrets.randbits(62), blob, holder))
            if refusal in ("", BUSY, NO_ANSWER):
                self._hopeful_at = trio.current_time()
            if not refusal:
                return ""
            why = f"at the last peer that was asked: {refusal}"
        return why

    async def _ask(self, peer: bytes, request: TakeCopy | DropCopy) -> str:
        silence = trio.move_on_at(trio.current_time() + SILENCE_S)
        replies: list[CopyReply] = []
        self._asked[peer, request.id] = silence, replies
        try:
            with trio.move_on_after(ATTEMPT_S), silence:
                while True:
                    self._driver.submit(SendCopyMessage(peer, request))
                    await trio.sleep(REPEAT_S)
        finally:
            del self._asked[peer, request.id]
        return replies[0].error if replies else NO_ANSWER

    def notify(self, event: msgspec.Struct) -> None:
        """Take a request or a reply."""
        assert isinstance(event, CopyMessageReceived), "it hears nothing else"
        self._receive(event.peer, event.message)

    def _receive(self, peer: bytes, message: TakeCopy | DropCopy | CopyReply) -> None:
        if isinstance(message, TakeCopy):
            self._answer(peer, message)
        elif isinstance(message, DropCopy):
            self._drop(peer, message)
        elif (asked := self._asked.get((peer, message.id))) is not None:
            silence, replies = asked
            silence.deadline = trio.current_time() + SILENCE_S
            if message.has_ended:
                replies.append(message)
                silence.cancel()

    def _drop(self, peer: bytes, request: DropCopy) -> None:
        blob, holder = request.blob, request.holder
        should_remove = not request.is_dry_run and (peer, request.id) not in self._dropped
        if should_remove:
            self._dropped.append((peer, request.id))
        if not (holder.startswith(REMOVABLE) and holder in self._core.blobs.holders(blob)):
            self._refuse(peer, request, "it keeps no such copy")
            return
        if should_remove:
            self._driver.submit(RemoveBlob(blob, holder))
        self._driver.submit(SendCopyMessage(peer, CopyReply(request.id, True)))

    def _answer(self, peer: bytes, request: TakeCopy) -> None:
        sender = self._senders.setdefault(peer, _Sender())
        if request.id in sender.heard_at:
            sender.heard_at[request.id] = trio.current_time()
            self._driver.submit(SendCopyMessage(peer, CopyReply(request.id, False)))
        elif len(sender.heard_at) >= MEMBER_REQUESTS_LIMIT:
            self._refuse(peer, request, BUSY)
        else:
            sender.heard_at[request.id] = trio.current_time()
            self._spawn(self._take, peer, request)

    async def _take(self, peer: bytes, request: TakeCopy) -> None:
        sender = self._senders[peer]
        try:
            async with sender.transfers:
                self._require_wanted(sender, request)
                await self._transfer(request.blob, peer)
            self._require_wanted(sender, request)  # That may have changed during the fetch.
            share = 1.0 if self._core.gossip.may_hold_replicas(peer) else UNTRUSTED_SHARE
            self._driver.submit(ConfirmCopy(peer, request, share))
        except Refused as refused:
            self._refuse(peer, request, refused.message or refused.kind)
        finally:
            del sender.heard_at[request.id]
            if not sender.heard_at:
                del self._senders[peer]

    async def _transfer(self, blob: bytes, peer: bytes) -> None:
        """Fetch a blob. Refuse if no transfer is free soon, so that another peer is asked."""
        with trio.move_on_after(SILENCE_S) as waiting:
            await self._transfers.acquire()
        if waiting.cancelled_caught:
            raise Refused("Busy", BUSY)
        try:
            if (fault := await self._fetch(blob, peer)) is not None:
                raise fault
        finally:
            self._transfers.release()

    def _require_wanted(self, sender: _Sender, request: TakeCopy) -> None:
        if not (self._lasts and self._core.gossip.may_hold_replicas(self._core.peer)):
            raise Refused(
                "Unavailable",
                "its disk is temporary or being drained too, so it cannot keep a copy",
            )
        if trio.current_time() - sender.heard_at[request.id] > SILENCE_S:
            # The sender has given up, so nobody would know of this copy, or ever remove it.
            raise Refused("Unavailable", "the request was not repeated in time")

    def _refuse(self, peer: bytes, request: TakeCopy | DropCopy, why: str) -> None:
        self._driver.submit(SendCopyMessage(peer, CopyReply(request.id, True, why[:TEXT_LIMIT])))
