"""The blackboard: replicas are equal after the peace, and hold what was acknowledged.

Invariants:
    board-converges: when faults are over, all blackboards hold the same and read the same.
    board-acknowledged: what was told as replicated is known everywhere, and live unless something
        superseded it.
    board-resurrection: what was superseded does not come back.
    board-honest-fork: nobody honest is seen to write two things under one number.
    board-memory: what a peer keeps of segments is bounded by what is live in them.
    board-roles: where a policy names roles, every replica shows only what writers with one of them
        wrote, and all show the same; who lacks the role for it neither sets nor removes a policy.
"""

import sys
from collections.abc import Iterable, Iterator

import msgspec

from protocols.blackboard.events import (
    BoardWritten,
    GenerationBegun,
    PeerReset,
    WriterForked,
)
from protocols.blackboard.log.ops import Op, decode_op
from protocols.blackboard.log.segments import SegmentPart, SignedHeader, decode_header, op_hash
from protocols.blackboard.log.version_vectors import Chain
from protocols.blackboard.messages import Delta, Push, RetiredShown
from protocols.blackboard.values.crdts import Entry
from protocols.errors import Malformed
from protocols.machine import MILLISECOND_NS, Instant
from simulations.adversaries.trespasser import TRESPASS, TRESPASS_COUNT
from simulations.clients.board import GUARD, GUARDED
from simulations.world.observations import DiskForgot, Sent
from simulations.world.peer import SimulatedPeer
from simulations.world.world import Violation, World


def lasting(peer: SimulatedPeer) -> dict[bytes, Op]:
    """The live ops of a peer that nothing collects, by their hashes."""
    assert peer.core is not None, "a peer that does not run has no replica"
    return {op_hash(encoded): op for op, encoded in peer.core.board.replica.live() if op.is_lasting}


def _without(writers: set[bytes], ops: dict[bytes, Op]) -> dict[bytes, Op]:
    return {name: op for name, op in ops.items() if op.writer not in writers}


def latest_ms(peers: Iterable[SimulatedPeer]) -> int:
    """The latest of the times that the blackboards of running peers go by.

    What has ended by then may be collected at one of them, and not yet at another.
    """
    return max(
        peer.clock().wall_ns // MILLISECOND_NS + peer.core.board.ahead_ms
        for peer in peers
        if peer.core is not None
    )


def readings(peer: SimulatedPeer, prefix: str, wall_ms: int) -> dict[str, Entry]:
    """What the keys under a prefix read as at a peer, all at the same time."""
    assert peer.core is not None, "a peer that does not run reads nothing"
    found = peer.core.board.replica.scan(prefix, wall_ms, limit=sys.maxsize)
    return {entry.key: msgspec.structs.replace(entry, position=0) for entry in found}


class BoardConverges:
    """After faults stop, all running honest peers hold the same, and read the same."""

    hears = (WriterForked, GenerationBegun, PeerReset, RetiredShown)

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Counts what the blackboard met."""
        if isinstance(event, Sent):
            world.coverage["board: retired chains are fetched"] += peer.liar is None
            return
        kind = type(event).__name__
        if isinstance(event, PeerReset) and event.reapplied:
            world.coverage["a reset peer keeps what nobody had"] += 1
        world.coverage[f"board: {kind}"] += 1
        if isinstance(event, WriterForked) and peer.liar is None:
            writer = world.by_id.get(event.writer)
            if writer is not None and writer.liar is None:
                raise Violation(f"board-honest-fork: {writer.name} forked, says {peer.name}")

    def finish(self, world: World) -> None:
        """Compares all of them with the first."""
        running = [peer for peer in world.honest if peer.core is not None]
        if not running:
            return
        restless = {
            peer.peer for peer in world.peers if peer.liar is not None and peer.liar.never_rests
        }
        first = _without(restless, lasting(running[0]))
        world.coverage["board: live ops at the end"] += len(first)
        digests = [peer.core.board.digest() for peer in running if peer.core is not None]
        floors = [it.floor or any(each.floor for each in it.retired) for it in digests]
        world.coverage["board: every peer has collected garbage"] += all(floors)
        world.coverage["board: every peer has retired chains"] += all(it.retired for it in digests)
        for peer in running[1:]:
            mine = _without(restless, lasting(peer))
            if mine != first:
                here = [op.key for name, op in mine.items() if name not in first]
                there = [op.key for name, op in first.items() if name not in mine]
                raise Violation(
                    f"board-converges: {peer.name} alone has {here[:3]}, "
                    f"{running[0].name} alone {there[:3]}"
                )
        self._compare_readings(world, running, restless)

    def _compare_readings(
        self, world: World, running: list[SimulatedPeer], restless: set[bytes]
    ) -> None:
        """What readers see rests on more than `lasting` ops: on tombstones, and on roles."""
        touched = {
            op.key
            for peer in running
            if restless and peer.core is not None
            for op, _ in peer.core.board.replica.live()
            if op.writer in restless
        }
        wall_ms = latest_ms(running)
        first = readings(running[0], "", wall_ms)
        world.coverage["board: entries read at the end"] += len(first)
        for peer in running[1:]:
            mine = readings(peer, "", wall_ms)
            for key in sorted((first.keys() | mine.keys()) - touched):
                if mine.get(key) != first.get(key):
                    raise Violation(
                        f"board-converges: {key} reads as {mine.get(key)} at {peer.name}, "
                        f"and as {first.get(key)} at {running[0].name}"
                    )


class BoardKeepsWhatItAcknowledged:
    """Every acknowledged op is known everywhere, and live unless an op superseded it.

    No op is live that another one superseded which was acknowledged: nothing comes back.
    What the disk of its writer forgot before anybody else had it binds nobody.
    """

    hears = (BoardWritten, Push, Delta, DiskForgot)

    def __init__(self) -> None:
        self._written: dict[tuple[bytes, int, int], tuple[Instant, bool]] = {}
        self._ops: dict[bytes, Op] = {}
        # A number that a disk forgot before anybody else had its op is used again.
        self._newest: dict[tuple[bytes, int, int], bytes] = {}
        self._forgot: dict[bytes, list[Instant]] = {}
        self._signed_to: dict[Chain, int] = {}

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Takes note of ops on their way, of acknowledgements and of disks."""
        match event:
            case BoardWritten():
                if peer.liar is not None:
                    return
                where = "replicated" if event.replicated else "alone"
                world.coverage[f"a write is acknowledged: {where}"] += 1
                for sequence in range(event.first, event.first + event.count):
                    dot = (event.writer, event.generation, sequence)
                    self._written[dot] = (world.now, event.replicated)
            case Sent(_, Push() | Delta() as sent):
                for part in sent.parts:
                    self._learn(part)
                for head in sent.heads if isinstance(sent, Delta) else ():
                    self._signs(head)
            case DiskForgot():
                self._forgot.setdefault(peer.peer, []).append(event.since)

    def _signs(self, signed: SignedHeader) -> None:
        header = decode_header(signed.body)
        self._signed_to[header.chain] = max(header.last, self._signed_to.get(header.chain, 0))

    def _learn(self, part: SegmentPart) -> None:
        self._signs(part.header)
        for raw in part.ops:
            encoded = bytes(raw)
            name = op_hash(encoded)
            if name not in self._ops:
                try:
                    op = self._ops[name] = decode_op(encoded)
                except Malformed:
                    continue
                self._newest[_dot(op)] = name

    def _binds(self, dot: tuple[bytes, int, int]) -> bool:
        at, is_replicated = self._written[dot]
        forgot = {peer for peer, times in self._forgot.items() if any(t <= at for t in times)}
        if dot[0] not in forgot:
            return True
        return is_replicated and len(forgot) == 1

    def _signed(self) -> Iterator[Op]:
        """The ops that name nothing beyond what was ever signed; others count for nothing."""
        for op in self._ops.values():
            if all(last <= self._signed_to.get((w, g), 0) for w, g, last in op.context):
                yield op

    def finish(self, world: World) -> None:
        """Every promise is kept by every running honest peer."""
        bound = {dot for dot in self._written if self._binds(dot)}
        promised = {
            name: op
            for name, op in self._ops.items()
            if _dot(op) in bound and self._newest[_dot(op)] == name
        }
        every, gone = _Superseding(self._signed()), _Superseding(promised.values())
        lasting = {
            name: op for name, op in promised.items() if op.is_lasting and not every.ends(op)
        }
        for peer in world.honest:
            if peer.core is None:
                continue
            board = peer.core.board
            for dot in sorted(bound):
                if not board.knows(*dot):
                    raise Violation(f"board-acknowledged: {peer.name} never had {dot[1:]}")
            live = {op_hash(encoded): op for op, encoded in board.replica.live()}
            for name, op in lasting.items():
                if name not in live:
                    raise Violation(f"board-acknowledged: {peer.name} lost {op.key} {_dot(op)[1:]}")
            for op in live.values():
                if gone.ends(op):
                    raise Violation(f"board-resurrection: {op.key} is back at {peer.name}")


def _dot(op: Op) -> tuple[bytes, int, int]:
    return op.writer, op.generation, op.sequence


class _Superseding:
    """What some ops supersede, by definition: what they name, with all that that names."""

    def __init__(self, ops: Iterable[Op]) -> None:
        self._named: dict[tuple[object, ...], list[dict[Chain, int]]] = {}
        for op in ops:
            if op.context:
                named = {(writer, number): last for writer, number, last in op.context}
                self._named.setdefault((op.key, op.type, op.field), []).append(named)

    def ends(self, op: Op) -> bool:
        """Whether one of them supersedes an op."""
        wanted = (*op.context, _dot(op))
        return any(
            all(named.get((writer, number), 0) >= last for writer, number, last in wanted)
            for named in self._named.get((op.key, op.type, op.field), ())
        )


class BoardMemoryFollowsLiveData:
    """What a peer keeps of segments is bounded by what is live, however much was written."""

    hears = ()
    hashes_most = 12

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Nothing is heard."""

    def finish(self, world: World) -> None:
        """A segment has a kept op, and for each at most a hash a level of its tree."""
        for peer in world.honest:
            if peer.core is None:
                continue
            for segment in peer.core.board.segments():
                if segment.hashes > self.hashes_most * len(segment.ops):
                    raise Violation(
                        f"board-memory: {peer.name} keeps {segment.hashes} hashes "
                        f"for {len(segment.ops)} ops"
                    )


class BoardShowsWhatRolesAllow:
    """Where only curators may write, nobody reads what another wrote."""

    hears = ()

    def __init__(self, curators: int) -> None:
        """The first so many peers are curators."""
        self._curators = curators

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Nothing is heard."""

    def finish(self, world: World) -> None:
        """Looks at all that is below the guarded prefix, and at its policy."""
        if not self._curators:
            return
        curators = [peer.peer for peer in world.peers[: self._curators]]
        for peer in world.honest:
            if peer.core is None:
                continue
            wall_ms = latest_ms([peer])
            found = {
                **readings(peer, f"{GUARDED}/", wall_ms),
                **readings(peer, GUARD.key, wall_ms),
            }
            if GUARD.key not in found:
                raise Violation(f"board-roles: the policy is gone at {peer.name}")
            for entry in found.values():
                value = msgspec.msgpack.decode(entry.value)
                is_lie = isinstance(value, int) and value >= TRESPASS_COUNT
                if entry.writer not in curators or is_lie or TRESPASS in str(value):
                    raise Violation(f"board-roles: {peer.name} reads a liar's {entry.key}")
            world.coverage["entries where only curators may write"] += len(found)
