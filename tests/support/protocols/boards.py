"""Blackboards in one process: their messages are carried, lost or kept back by the test."""

import functools
import operator
import random
from collections.abc import Callable, Iterable

import msgspec

from mesh.core.board_rows import write_of
from mesh.core.schemas import compile_schema
from protocols.blackboard.blackboard import Blackboard
from protocols.blackboard.commands import Edit, Once, RowsWritten, WriteBoard, WriteRows
from protocols.blackboard.log.ops import Attempt, Turn
from protocols.blackboard.log.segments import op_hash
from protocols.blackboard.messages import AskDelta, BoardDigest, Push
from protocols.blackboard.parameters import BoardParameters
from protocols.blackboard.records import RECORDS
from protocols.effects import Blame, Effect, Emit, Perform, Persist, Send
from protocols.identity import Ed25519Keyring
from protocols.machine import MILLISECOND_NS, SECOND_NS, Now
from protocols.signals import CredentialRenewed, NeighboursChanged
from protocols.statements import Revocation
from protocols.trust import Trust, Verdict
from protocols.wire import encode, seal
from simulations.world.store import SimulatedStore
from tests.support.protocols.chains import make_chain
from tests.support.protocols.members import down, up

MESH = Ed25519Keyring(b"r" * 32, bytes(32)).peer
ROOT = Ed25519Keyring(b"r" * 32, MESH)
WALL_S = 1_000_000
QUICK = BoardParameters(horizon_ms=20_000, frontier_interval_ns=SECOND_NS, write_bytes=4000)


def chain_of(peer: bytes, *roles: str, ends_s: int = 2 * WALL_S) -> bytes:
    return make_chain(MESH, ROOT, peer, *roles, ends_s=ends_s)


def revoke(trust: Trust, peer: bytes) -> None:
    """The root's word reaches one peer."""
    said = Revocation(peer, 0, "", 0)
    assert trust.take(said, seal(ROOT, said), ROOT) is Verdict.NEW


class Peer:
    """One blackboard, its disk, and what it said."""

    def __init__(
        self, seed: int, parameters: BoardParameters = QUICK, has_store: bool = True
    ) -> None:
        self.keyring = Ed25519Keyring(bytes([seed]) * 32, MESH)
        self.peer = self.keyring.peer
        self._parameters = parameters
        self._seed = seed
        self.roles: tuple[str, ...] = ()
        self.ends_s = 2 * WALL_S
        """When its credential does."""
        self.trust = Trust(MESH)
        self.disk: list[bytes] = []
        self.store = SimulatedStore()
        self.has_store = has_store
        self.is_store_stuck = False
        self.disk_epoch = 1
        self.overlay = None
        """Its neighbours from its next start on, if not all members are."""
        self.told: list[msgspec.Struct] = []
        self.blamed: list[tuple[bytes, str]] = []
        self.records: dict[bytes, bytes] = {}
        """The credentials in the members' records."""
        self.board = self._blackboard()

    @property
    def credential(self) -> bytes:
        """Its newest one."""
        return chain_of(self.peer, *self.roles, ends_s=self.ends_s)

    def _blackboard(self) -> Blackboard:
        self._seed += 100
        return Blackboard(
            self.keyring,
            self.credential,
            self._parameters,
            random.Random(self._seed),
            self.trust,
            compile_schema,
            self.store if self.has_store else None,
            self.disk_epoch,
            credential_of=self.records.get,
            overlay=self.overlay,
        )

    def absorb(self, effects: Iterable[Effect]) -> list[tuple[bytes, msgspec.Struct]]:
        sent: list[tuple[bytes, msgspec.Struct]] = []
        for effect in effects:
            match effect:
                case Send():
                    sent.append((effect.to, effect.message))
                case Persist():
                    self.disk.append(encode(effect.record))
                case Perform(WriteRows() as job):
                    self.store.begin(write_of(job))
                case Emit():
                    self.told.append(effect.event)
                case Blame():
                    self.blamed.append((effect.peer, effect.offence))
        return sent

    def restart(self, now: Now, disk: list[bytes] | None = None) -> None:
        """A new process on its disk, or on a copy of it."""
        if disk is not None:
            self.disk = list(disk)
        self.store.open()
        self.board = self._blackboard()
        decoder = msgspec.msgpack.Decoder(functools.reduce(operator.or_, RECORDS))
        self.board.restore([decoder.decode(data) for data in self.disk], now)

    def live(self) -> dict[bytes, str]:
        """The live ops by their hashes, without those that somebody collects."""
        return {
            op_hash(encoded): op.key for op, encoded in self.board.replica.live() if op.is_lasting
        }


Loses = Callable[[Peer, Peer, msgspec.Struct], bool]


class Boards:
    """Some peers; messages arrive in the order in which they were sent."""

    def __init__(
        self, count: int, parameters: BoardParameters = QUICK, has_stores: bool = True
    ) -> None:
        self.now = Now(SECOND_NS, WALL_S * SECOND_NS)
        self.peers = [Peer(seed + 1, parameters, has_stores) for seed in range(count)]
        self.by_id = {peer.peer: peer for peer in self.peers}
        self.loses: Loses = lambda sender, receiver, message: False
        self.sent: list[msgspec.Struct] = []
        self.wall_s = WALL_S
        """What all clocks show at the beginning; they may be set."""
        self._requests = 0
        for peer in self.peers:
            peer.board.restore([], self.clock(peer))
        self.meet(*self.peers)

    def clock(self, peer: Peer) -> Now:
        """What a peer's clocks show."""
        return self.now

    def meet(self, *peers: Peer) -> None:
        """They see each other alive."""
        for peer in peers:
            for other in peers:
                if other is not peer:
                    peer.records[other.peer] = other.credential
                    self.carry(peer, peer.board.submit(up(other.peer), self.clock(peer)))
                    if peer.overlay is None or other.peer in peer.overlay.neighbours():
                        self.tell(peer, NeighboursChanged((other.peer,)))

    def tell(self, peer: Peer, signal: msgspec.Struct) -> None:
        """Gossip tells a peer's blackboard something."""
        self.carry(peer, peer.board.submit(signal, self.clock(peer)))

    def renew(self, *peers: Peer, ends_s: int) -> None:
        """They get credentials that last longer, and whoever is a member of theirs hears of it."""
        for peer in peers:
            peer.ends_s = ends_s
            self.show_credential(peer, peer.credential)

    def show_credential(self, peer: Peer, credential: bytes) -> None:
        """A peer has a new credential, and its record brings that to the peers that it reaches."""
        renewed = CredentialRenewed(peer.peer, credential)
        for other in self.peers:
            if other is peer or (
                peer.peer in other.records and not self.loses(peer, other, renewed)
            ):
                self.carry(other, other.board.submit(renewed, self.clock(other)))

    def part(self, gone: Peer) -> None:
        """One is dead to the others, and they to it."""
        for peer in self.peers:
            if peer is not gone:
                peer.records.pop(gone.peer, None)
                gone.records.pop(peer.peer, None)
                self.carry(peer, peer.board.submit(down(gone.peer), self.clock(peer)))
                self.carry(gone, gone.board.submit(down(peer.peer), self.clock(gone)))
                self.tell(peer, NeighboursChanged((), (gone.peer,)))
                self.tell(gone, NeighboursChanged((), (peer.peer,)))

    def carry(self, sender: Peer, effects: Iterable[Effect]) -> None:
        """Takes effects to where they go, and theirs in turn."""
        queue = [(sender, to, message) for to, message in sender.absorb(effects)]
        while queue:
            source, to, message = queue.pop(0)
            target = self.by_id[to]
            if self.loses(source, target, message):
                continue
            self.sent.append(message)
            decoded = msgspec.msgpack.decode(encode(message), type=type(message))
            answers = target.board.receive(source.peer, source.peer, decoded, self.clock(target))
            target.board.check()
            queue += [(target, on, answer) for on, answer in target.absorb(answers)]
        for peer in self.peers:
            if peer.store.under_way is not None and not peer.is_store_stuck:
                peer.store.finish()
                self.carry(peer, peer.board.submit(RowsWritten(), self.clock(peer)))

    def write(
        self,
        peer: Peer,
        *edits: Edit,
        once: Once | None = None,
        turn: Turn | None = None,
        step: bytes = b"",
        attempt: Attempt | None = None,
        is_replaced: bool = False,
    ) -> int:
        """A request at a peer; its number."""
        self._requests += 1
        command = WriteBoard(
            self._requests, edits, once=once, turn=turn, step=step, attempt=attempt,
            is_replaced=is_replaced,
        )  # fmt: skip
        self.carry(peer, peer.board.submit(command, self.clock(peer)))
        return self._requests

    def put(self, peer: Peer, key: str, value: object) -> int:
        """One value under a key."""
        return self.write(peer, Edit(f"default/{key}", "put", encode(value)))

    def wait(self, seconds: float) -> None:
        """Time passes; everybody does what is due."""
        end = self.now.monotonic_ns + round(seconds * SECOND_NS)
        while True:
            dues = [due for peer in self.peers if (due := peer.board.deadline()) is not None]
            if not dues or min(dues) > end:
                break
            at = min(dues)
            self._set(max(at, self.now.monotonic_ns + MILLISECOND_NS))
            for peer in self.peers:
                due = peer.board.deadline()
                if due is not None and due <= self.now.monotonic_ns:
                    self.carry(peer, peer.board.wake(self.clock(peer)))
        self._set(end)

    def _set(self, monotonic_ns: int) -> None:
        self.now = Now(monotonic_ns, self.wall_s * SECOND_NS + monotonic_ns)

    @property
    def wall_ms(self) -> int:
        """What all clocks show."""
        return self.now.wall_ns // MILLISECOND_NS

    def value(self, peer: Peer, key: str) -> object:
        """What a key reads as at a peer."""
        entry = peer.board.read(f"default/{key}", self.now.wall_ns // MILLISECOND_NS)
        return None if entry is None else msgspec.msgpack.decode(entry.value)

    @property
    def are_equal(self) -> bool:
        """Whether all hold the same."""
        return all(peer.live() == self.peers[0].live() for peer in self.peers)


def told(peer: Peer, kind: type[msgspec.Struct]) -> list[msgspec.Struct]:
    return [event for event in peer.told if isinstance(event, kind)]


def pushed(boards: Boards) -> Push:
    return next(each for each in boards.sent if isinstance(each, Push))


def open_session(boards: Boards, asker: Peer, asked: Peer) -> int:
    """The number of the session in which a peer asks another."""
    vector = asked.board.digest().vector
    effects = asker.board.receive(
        asked.peer, asked.peer, BoardDigest(vector, (), b"", False), boards.now
    )
    wants = [message for to, message in asker.absorb(effects) if to == asked.peer]
    return next(each.session for each in wants if isinstance(each, AskDelta))
