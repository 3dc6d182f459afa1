"""Clients of blobs: who puts what where, and who gets it; a checker of what they get.

Invariants:
    blobs-arrive-as-put: what a peer says that it fetched are the bytes that were put.
    blobs-arrive-at-last: when faults are over, a blob that an honest peer has is got by
        every honest peer that wants it.
    blobs-acknowledged: a put that reports two copies has been on two disks, and one of them is
        left unless two disks were lost in quick succession.
    blobs-copied-again: when faults are over, each upload that is left is on exactly two peers.
    blobs-stay-removed: when faults are over, no peer keeps an upload that was removed.
"""

import hashlib
import random
from collections.abc import Callable, Iterator
from itertools import pairwise

import msgspec

from protocols.blobs import commands, events
from protocols.blobs.messages import CopiesCounted
from protocols.blobs.naming import CHUNK_BYTES, Index, hashes_of, name_of
from protocols.blobs.uploads import PUT
from protocols.machine import MILLISECOND_NS, SECOND_NS
from simulations.schedule import Share
from simulations.world.observations import DiskForgot, PeerStarted
from simulations.world.peer import SimulatedPeer
from simulations.world.world import Violation, World

AGAIN_NS = 500 * MILLISECOND_NS
MISSES_MOST = 5
"""After so many misses the pause is not doubled any more."""
REPAIR_NS = 30 * SECOND_NS
"""What a repair may take under faults, beyond the time for which a lost peer is awaited."""
LATE_NS = 60 * SECOND_NS
"""So long after faults are over everybody has what it wants."""


class BlobLoad(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """What is put and got in a run."""

    puts: int = 0
    chunks: int = 12
    """Of 64 KiB: the most that a blob has."""
    gets: int = 2
    """How many other peers want each."""
    removed: Share = 0.0


class BlobClients:
    """Puts and gets a load, and checks what arrives."""

    hears = (
        events.BlobKept, events.BlobFetched, events.BlobNotFetched, events.BlobDamaged,
        events.BlobCollected, PeerStarted, CopiesCounted, DiskForgot,
    )  # fmt: skip

    def __init__(self, load: BlobLoad, rng: random.Random) -> None:
        self._load = load
        self._rng = rng
        self._numbers = 0
        self._digests: dict[bytes, bytes] = {}
        self._puts: dict[int, bytes] = {}
        self._wanted: dict[tuple[str, bytes], int] = {}
        """By whom, with how often it did not come: what only a liar has never does."""
        self._securing: dict[int, bytes] = {}
        self._removing: dict[int, bytes] = {}
        self._acknowledged: dict[bytes, tuple[SimulatedPeer, int]] = {}
        """The origin of each upload, and the copies that it reported."""
        self._removed: dict[bytes, SimulatedPeer] = {}
        self._losses: list[tuple[int, SimulatedPeer]] = []

    def begin(self, world: World, duration_ns: int) -> None:
        """Plans all puts; liars put the first ones."""
        for number in range(self._load.puts):
            world.after(self._rng.randrange(duration_ns), self._putting(world, number))

    def _putting(self, world: World, number: int) -> Callable[[], None]:
        def put() -> None:
            liars = [peer for peer in world.peers if peer.liar is not None and peer.is_running]
            running = [peer for peer in world.peers if peer.is_running]
            if running:
                among = liars if liars and number % 3 == 0 else running
                self._put(world, self._rng.choice(among))

        return put

    def _put(self, world: World, peer: SimulatedPeer) -> None:
        size = self._rng.randrange(self._load.chunks * CHUNK_BYTES)
        content = self._rng.randbytes(size)
        index = Index(size, hashes_of(content))
        blob = name_of(size, index.hashes)
        self._digests[blob] = hashlib.sha256(content).digest()
        peer.blobs.whole[blob] = content
        self._numbers += 1
        self._puts[self._numbers] = blob
        command = commands.KeepBlob(self._numbers, blob, size, index.hashes, PUT)
        if peer.submit(command) is not None:
            world.coverage["a blob is refused"] += 1

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Follows blobs, and asks again for what has not come."""
        match event:
            case events.BlobKept() if event.number in self._puts:
                blob = self._puts.pop(event.number)
                others = [other for other in world.honest if other is not peer]
                for other in self._rng.sample(others, min(self._load.gets, len(others))):
                    self._wanted[other.name, blob] = 0
                    self._get(world, other, blob)
                if peer.liar is None:
                    world.after(0, lambda: self._secure(peer, blob))
            case CopiesCounted() if event.number in self._securing:
                self._secured(world, peer, self._securing.pop(event.number), event.copies)
            case CopiesCounted() if event.number in self._removing:
                world.coverage["a blob is removed"] += 1
                self._removed[self._removing.pop(event.number)] = peer
            case DiskForgot() if event.is_synced:
                self._losses.append((world.now, peer))
            case events.BlobFetched() if peer.liar is None and event.blob in self._digests:
                self._arrived(world, peer, event.blob)
            case events.BlobNotFetched() if (peer.name, event.blob) in self._wanted:
                world.coverage[f"a blob does not come: {event.kind}"] += 1
                misses = self._wanted[peer.name, event.blob]
                self._wanted[peer.name, event.blob] = min(misses + 1, MISSES_MOST)
                world.after(AGAIN_NS << misses, lambda: self._get(world, peer, event.blob))
            case events.BlobDamaged():
                world.coverage["a blob's file is gone"] += 1
            case PeerStarted():
                world.after(AGAIN_NS, lambda: self._all_again(world, peer))

    def _secure(self, peer: SimulatedPeer, blob: bytes) -> None:
        if peer.is_running:
            self._numbers += 1
            self._securing[self._numbers] = blob
            peer.submit(commands.SecureBlob(self._numbers, blob, PUT))

    def _secured(self, world: World, peer: SimulatedPeer, blob: bytes, copies: int) -> None:
        self._acknowledged[blob] = peer, copies
        world.coverage["a blob is on two disks"] += copies > 1
        disks = sum(blob in each.blobs.whole or self._has_lost_disk(each) for each in world.peers)
        if disks < copies:
            raise Violation(f"blobs-acknowledged: {blob.hex()} is on {disks} of {copies} disks")
        if self._load.removed and self._rng.random() < self._load.removed:
            world.after(self._rng.randrange(10 * SECOND_NS), lambda: self._remove(peer, blob))

    def _remove(self, peer: SimulatedPeer, blob: bytes) -> None:
        if peer.is_running:
            del self._acknowledged[blob]
            self._numbers += 1
            self._removing[self._numbers] = blob
            peer.submit(commands.RemoveBlob(blob, PUT, self._numbers))

    def _has_lost_disk(self, peer: SimulatedPeer) -> bool:
        return any(each is peer for _, each in self._losses)

    def _wrong_copies(self, world: World) -> Iterator[str]:
        running = [(peer, peer.core.blobs) for peer in world.peers if peer.core is not None]
        repair_ns = world.settings.blobs.replace_ns + REPAIR_NS
        is_excused = any(b - a < repair_ns for (a, _), (b, _) in pairwise(self._losses))

        def keepers(blob: bytes) -> list[SimulatedPeer]:
            return [peer for peer, held in running if held.holds(blob) and blob in peer.blobs.whole]

        for blob, (origin, copies) in self._acknowledged.items():
            found = keepers(blob)
            if not (found or (self._has_lost_disk(origin) and (copies < 2 or is_excused))):
                yield f"blobs-acknowledged: {blob.hex()} is lost"
            if any(each.liar is None for each in found) and len(found) != min(2, len(running)):
                yield f"blobs-copied-again: {blob.hex()} is at {[each.name for each in found]}"
        for blob, remover in self._removed.items():
            if keepers(blob) and not self._has_lost_disk(remover):
                yield f"blobs-stay-removed: {keepers(blob)[0].name} keeps {blob.hex()}"

    def _all_again(self, world: World, peer: SimulatedPeer) -> None:
        for name, blob in tuple(self._wanted):
            if name == peer.name:
                self._get(world, peer, blob)

    def _get(self, world: World, peer: SimulatedPeer, blob: bytes) -> None:
        core = peer.core
        if core is None or (peer.name, blob) not in self._wanted:
            return
        if not peer.is_running:
            world.after(AGAIN_NS, lambda: self._get(world, peer, blob))
            return
        self._numbers += 1
        if peer.blobs.parts.get(blob):
            world.coverage["a fetch goes on"] += 1
        refused = peer.submit(commands.FetchBlob(self._numbers, blob, core.gossip.alive()))
        if refused is not None:
            world.after(AGAIN_NS, lambda: self._get(world, peer, blob))

    def _arrived(self, world: World, peer: SimulatedPeer, blob: bytes) -> None:
        self._wanted.pop((peer.name, blob), None)
        world.coverage["a blob arrives"] += 1
        found = hashlib.sha256(peer.blobs.whole.get(blob, b"")).digest()
        if found != self._digests[blob]:
            raise Violation(f"blobs-arrive-as-put: {peer.name} holds other bytes of {blob.hex()}")

    def finish(self, world: World) -> None:
        """Waits for what can still come."""
        world.run_until(lambda: not self._missing(world), LATE_NS, SECOND_NS)
        for name, blob in self._missing(world):
            raise Violation(f"blobs-arrive-at-last: {name} has not got {blob.hex()}")
        late_ns = world.settings.blobs.pass_ns + LATE_NS
        world.run_until(lambda: not any(self._wrong_copies(world)), late_ns, SECOND_NS)
        for wrong in self._wrong_copies(world):
            raise Violation(wrong)
        for origin, copies in self._acknowledged.values():
            if copies > 1 and self._has_lost_disk(origin):
                world.coverage["a blob outlives its first disk"] += 1

    def _missing(self, world: World) -> list[tuple[str, bytes]]:
        running = {peer.name: peer.core for peer in world.honest if peer.core is not None}
        return [
            (name, blob)
            for name, blob in self._wanted
            if name in running and any(core.blobs.has(blob) for core in running.values())
        ]
