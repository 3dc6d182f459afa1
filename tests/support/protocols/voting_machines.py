"""Whole machines that vote, in a mesh whose links, disks and time a test rules.

A `BallotMesh` runs the machines of ballots, without a log; a `LogMesh` those of the log. Liars are
what `Peer.lies` makes of an honest machine's messages. What both assert whatever happens: nobody
signs against itself, in any of its lives. All peers of a `LogMesh` that have a height have the same
block there, and the same ledger after it.
"""

import heapq
import itertools
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Generic, TypeVar
from unittest.mock import patch

import msgspec

from protocols.credentials import Succession
from protocols.effects import Blame, Effect, Emit, Perform, Persist, Send
from protocols.identity import Ed25519Keyring, Keyring
from protocols.log_clock import LogClock
from protocols.machine import MILLISECOND_NS, SECOND_NS, Now
from protocols.statements import RootSucceeded, consent_of
from protocols.voting import commands, events
from protocols.voting.ballot import Ballot, question_of
from protocols.voting.ballots import Ballots
from protocols.voting.blocks import decode_block, instance_of
from protocols.voting.certificate import Decision
from protocols.voting.electorate import Roll, Root, make_bundle
from protocols.voting.events import ElectorContradicted, LotDrawn
from protocols.voting.ledger import Action, Transact
from protocols.voting.log import Log
from protocols.voting.messages import AnswerShown, LogVote, Question, VoteShown
from protocols.voting.normalising import choice_of, newest, normalised, number
from protocols.voting.panels import lot_of
from protocols.voting.records import BallotRecord, BlockRecord
from protocols.voting.requests import (
    REQUEST_DOMAIN,
    Request,
    Request4,
    decode_request,
    options_hash,
)
from protocols.voting.votes import FINALISE, NULLIFY, is_vote
from protocols.wire import encode, seal
from simulations.world.keyrings import simulated_keyrings
from tests.support.protocols.chains import make_chain
from tests.support.protocols.members import down

WALL_NS = 1_700_000_000 * SECOND_NS
Lies = Callable[[bytes, msgspec.Struct], Iterable[msgspec.Struct]]
"""What a peer really sends to another, in the place of one message."""


def honest(to: bytes, message: msgspec.Struct) -> Iterable[msgspec.Struct]:
    """What is said is what is sent."""
    return (message,)


class Peer:
    """One machine, its disk, and what came of it.

    Attributes:
        signed: what it has signed, in all its lives: where, and what.
        skew_ns: how far its wall clock is ahead.
    """

    machine: Any

    def __init__(self, mesh: "Mesh[Any]", place: int, keyring: Keyring) -> None:
        self.mesh, self.place, self.keyring = mesh, place, keyring
        self.disk: list[msgspec.Struct] = []
        self.events: list[Any] = []
        self.blamed: list[tuple[bytes, str]] = []
        self.is_up = True
        self.skew_ns = 0
        self.lies: Lies = honest
        self.signed: dict[tuple[object, ...], object] = {}

    def now(self) -> Now:
        return Now(self.mesh.now_ns, WALL_NS + self.mesh.now_ns + self.skew_ns)

    def of(self, kind: type) -> list[Any]:
        """The events of one kind."""
        return [event for event in self.events if isinstance(event, kind)]

    def submit(self, command: msgspec.Struct) -> None:
        """A local command."""
        self.do(self.machine.submit, command)

    def hear(self, link: bytes, message: msgspec.Struct) -> None:
        """A message, from whoever has this key."""
        self.do(self.machine.receive, link, link, message)

    def do(self, call: Callable[..., tuple[Effect, ...]], *arguments: Any) -> None:
        """One step of the machine, and what it asks for."""
        for effect in call(*arguments, self.now()):
            self.carry_out(effect)
        self.machine.check()

    def carry_out(self, effect: Effect) -> None:
        match effect:
            case Send():
                self.note_signed(effect.message)
                for message in self.lies(effect.to, effect.message):
                    self.mesh.send(self, effect.to, message)
            case Persist():
                self.disk.append(effect.record)
            case Emit():
                self.events.append(effect.event)
            case Blame():
                self.blamed.append((effect.peer, effect.offence))

    def note_signed(self, message: msgspec.Struct) -> None:
        """Asserts that it never signs against what it signs in a message."""

    def note_vote(self, *where: object, phase: str, digest: bytes) -> None:
        """The same, of a vote in a view."""
        said = self.signed.setdefault((*where, phase), digest)
        assert said == digest, f"{self.place} signed against itself: {phase} in {where}"
        ends = {(*where, NULLIFY), (*where, FINALISE)}
        assert not ends <= self.signed.keys(), f"{self.place} ended a view twice: {where}"


P = TypeVar("P", bound=Peer)


class Mesh(Generic[P]):
    """Peers, what is under way between them, and the time.

    Attributes:
        delay_ns: how long a message travels.
        passes: whether a link lets messages through.
        under_way: when, in which order, from whom, to whom, what. What somebody tells itself is
            a command.
    """

    def __init__(self, peers: Iterable[P], delay_ns: int, now_ns: int) -> None:
        self.delay_ns, self.now_ns = delay_ns, now_ns
        self.peers: list[P] = []
        self.under_way: list[tuple[int, int, P, P, msgspec.Struct]] = []
        self.passes: Callable[[P, P], bool] = lambda sender, receiver: True
        self._serial = itertools.count()
        self._last_ns = 0
        self.peers.extend(peers)
        self.by_peer = {peer.keyring.peer: peer for peer in self.peers}

    @property
    def now(self) -> Now:
        """The time."""
        return Now(self.now_ns, WALL_NS + self.now_ns)

    def send(self, sender: P, to: bytes, message: msgspec.Struct) -> None:
        receiver = self.by_peer.get(to)
        assert receiver is not sender, f"speaks to itself: {message}"
        if receiver is not None and self.passes(sender, receiver):
            # Links keep the order of messages, whatever their delay becomes.
            before = self._last_ns if self.under_way else 0
            self._last_ns = max(before, self.now_ns + self.delay_ns)
            self._put(self._last_ns, sender, receiver, message)

    def later(self, delay_ns: int, peer: P, command: msgspec.Struct) -> None:
        """A peer is told something after a while, in this life."""
        self._put(self.now_ns + delay_ns, peer, peer, command)

    def _put(self, at: int, sender: P, receiver: P, message: msgspec.Struct) -> None:
        heapq.heappush(self.under_way, (at, next(self._serial), sender, receiver, message))

    def run(self, seconds: float = 0.0, until: Callable[[], bool] = lambda: False) -> None:
        """Lets so much time pass; without it, until nothing is left to do."""
        ends = self.now_ns + round((seconds or 100) * SECOND_NS)
        while not until():
            dues = [self.under_way[0][0]] if self.under_way else []
            dues += [due for peer in self.peers if (due := self._due(peer)) is not None]
            if not dues or min(dues) > ends:
                self.now_ns = ends if seconds or dues else self.now_ns
                return
            self.now_ns = max(self.now_ns, min(dues))
            while self.under_way and self.under_way[0][0] <= self.now_ns:
                self._deliver(*heapq.heappop(self.under_way)[2:])
            for peer in self.peers:
                due = self._due(peer)
                if due is not None and due <= self.now_ns:
                    peer.do(peer.machine.wake)

    def _due(self, peer: P) -> int | None:
        due: int | None = peer.machine.deadline() if peer.is_up else None
        return due

    def _deliver(self, sender: P, receiver: P, message: msgspec.Struct) -> None:
        if sender is receiver:
            if receiver.is_up:
                receiver.submit(message)
            return
        receiver = self.by_peer[receiver.keyring.peer]  # it may have another life by now
        if receiver.is_up:
            receiver.hear(sender.keyring.peer, message)

    def down(self, place: int, is_known: bool = True) -> None:
        """A peer is dead; all others hear of it, or do not."""
        self.peers[place].is_up = False
        for peer in self.peers if is_known else ():
            if peer.is_up:
                peer.submit(down(self.peers[place].keyring.peer))


def at(seconds: float) -> Now:
    """An instant."""
    return Now(round(seconds * SECOND_NS), WALL_NS + round(seconds * SECOND_NS))


def choice(answer: object) -> bytes:
    """The choice of an answer; a number's where it is one, none for None."""
    if answer is None:
        return b""
    if isinstance(answer, int | float):
        return number(answer)
    return choice_of(normalised(answer))


# Ballots.


BALLOT_ROOT = Ed25519Keyring(b"\x07" * 32, b"")
BALLOT_MESH = BALLOT_ROOT.peer
TICK_NS = 10 * MILLISECOND_NS
RETIRES_S = 2_000_000_000


def signer(place: int) -> Ed25519Keyring:
    """The keyring of one peer."""
    return Ed25519Keyring(bytes([place + 1]) * 32, BALLOT_MESH)


def bundle(n: int, epoch: int = 1) -> bytes:
    """The electorate of the first n peers."""
    return bundle_of_signers(range(n), epoch)


def bundle_of_signers(places: Iterable[int], epoch: int) -> bytes:
    """The electorate of some peers, in some order."""
    root = Ed25519Keyring(b"\x07" * 32, BALLOT_MESH)
    electors = tuple(signer(place).peer for place in places)
    return make_bundle(Root(BALLOT_MESH, root), epoch, electors)


def succeeded(root: Root, successor: Keyring) -> Root:
    """The root after one."""
    consent = consent_of(successor, root.keyring.peer, RETIRES_S)
    said = seal(root.keyring, RootSucceeded(successor.peer, RETIRES_S, consent))
    return Root(root.mesh, successor, (*root.roots, Succession(said.body, said.signature)))


class BallotPeer(Peer):
    """One peer's ballots.

    Attributes:
        answer: what its agents answer: None for nothing, ... where they never do.
        delay_ns: how long that takes them.
        decided_at: when it had its last decision, in message delays.
        has_no_log: whether it hears of no lot.
    """

    mesh: "BallotMesh"

    def __init__(self, mesh: "BallotMesh", place: int, boot: int = 1) -> None:
        super().__init__(mesh, place, signer(place))
        self.machine = Ballots(self.keyring, BALLOT_MESH, boot)
        self.decided: list[events.BallotDecided] = []
        self.ended: list[events.BallotEnded] = []
        self.jobs: list[commands.AskVoter] = []
        self.answer: object = "yes"
        self.delay_ns = 0
        self.decided_at = 0.0
        self.has_no_log = False

    @property
    def ballots(self) -> dict[bytes, Ballot]:
        """Those that are open here."""
        return self.machine._open  # noqa: SLF001

    def submit(self, command: msgspec.Struct) -> None:
        if not (self.has_no_log and isinstance(command, LotDrawn)):
            super().submit(command)

    def carry_out(self, effect: Effect) -> None:
        super().carry_out(effect)
        if isinstance(effect, Perform):
            assert isinstance(effect.job, commands.AskVoter)
            self.jobs.append(effect.job)
            if self.answer is not Ellipsis:  # else it never answers
                value = b"" if self.answer is None else encode(self.answer)
                agent = f"juror-{effect.job.place}"
                cast = commands.CastAnswer(effect.job.ballot, value, agent=agent)
                self.mesh.later(self.delay_ns, self, cast)
        elif isinstance(effect, Emit):
            self.told(effect.event)

    def told(self, event: msgspec.Struct) -> None:
        match event:
            case events.VoterContradicted():
                self.submit(ElectorContradicted(b"", event.voter, event.evidence))
            case events.ElectorContradicted():
                self.submit(ElectorContradicted(b"", event.elector, event.evidence))
            case events.LotWanted():
                # There is no log here: its lot comes after a while, the same for all.
                lot = LotDrawn(event.ballot, lot_of(event.ballot, ()))
                self.mesh.later(self.mesh.drawing_ns + self.place * TICK_NS // 4, self, lot)
            case events.BallotDecided():
                self.decided.append(event)
                self.decided_at = self.mesh.ticks
            case events.BallotEnded():
                self.ended.append(event)

    def note_signed(self, message: msgspec.Struct) -> None:
        match message:
            case AnswerShown() if message.elector == self.place:
                said, where = (message.answer.choice, message.answer.confidence), (message.ballot,)
                assert self.signed.setdefault(where, said) == said, "two answers to one ballot"
            case VoteShown() if message.elector == self.place:
                phase, digest = message.phase, message.digest
                self.note_vote(message.ballot, message.view, phase=phase, digest=digest)


class BallotMesh(Mesh[BallotPeer]):
    """Electors, and outsiders that are none. Their ballots have requests of the given `form`."""

    kind: type[BallotPeer] = BallotPeer

    def __init__(self, n: int, outsiders: int = 0, form: type[Request] = Request4) -> None:
        self.form = form
        super().__init__((self.kind(self, place) for place in range(n + outsiders)), TICK_NS, 0)
        self.n = n
        self.drawing_ns = 6 * TICK_NS
        for peer in self.peers:
            peer.submit(commands.AdoptElectorate(bundle(n)))

    @property
    def ticks(self) -> float:
        """The time, in message delays."""
        return self.now_ns / TICK_NS

    def open(self, by: int = 0, **changes: Any) -> None:
        """Somebody asks."""
        command = commands.OpenBallot(7, "review", "1", encode({"text": "x"}), close_ms=10_000)
        with patch("protocols.voting.ballots.question_of", self._question_of):
            self.peers[by].submit(msgspec.structs.replace(command, **changes))

    def _question_of(
        self, command: commands.OpenBallot, roll: Roll, number: int, keyring: Keyring
    ) -> tuple[Question, Request]:
        """The question, as the releases that wrote this form of request signed it."""
        asked, request = question_of(command, roll, number, keyring)
        if self.form is Request4:
            return asked, request
        options, folding = asked.options, newest(command.folding, keeps_ids=False)
        if self.form is Request:
            options = tuple(normalised(each, folding) for each in command.options)
        fields = {name: getattr(request, name) for name in self.form.__struct_fields__}
        request = self.form(**fields | {"folding": folding, "options": options_hash(options)})
        body = encode(request)
        return Question(body, keyring.sign(REQUEST_DOMAIN, body), asked.question, options), request

    def cast(self, voter: int, said: object, confidence: int = -1) -> None:
        """A voter's agents have answered what they were asked last; None for no answer."""
        peer = self.peers[voter]
        value = b"" if said is None else encode(said)
        ballot = peer.jobs[-1].ballot
        peer.submit(commands.CastAnswer(ballot, value, confidence, "" if value else "no"))

    def restart(
        self, place: int, compacted: bool = False, copy: list[msgspec.Struct] | None = None
    ) -> BallotPeer:
        """A peer begins again from its disk, or from an older copy of it."""
        old = self.peers[place]
        disk = list(old.machine.snapshot()) if compacted else list(old.disk)
        disk = disk if copy is None else list(copy)
        new = self.kind(self, place, next_boot(old.keyring.peer, disk))
        new.answer, new.lies, new.decided = old.answer, old.lies, old.decided
        new.signed, old.is_up = old.signed, False
        new.machine.restore(disk, self.now)
        new.disk = disk
        self.peers[place] = self.by_peer[new.keyring.peer] = new
        new.do(new.machine.wake)
        return new

    def decisions(self) -> list[Decision]:
        """What those that are up have for it, read from their certificates."""
        return [
            peer.machine.read(peer.decided[0].certificate)
            for peer in self.peers
            if peer.decided and peer.is_up
        ]


def next_boot(peer: bytes, disk: Sequence[msgspec.Struct]) -> int:
    """The lowest that a disk may count on to: above those in which it opened a ballot."""
    requests = [decode_request(e.asked.request) for e in disk if isinstance(e, BallotRecord)]
    return 1 + max((r.number >> 32 for r in requests if r and r.opener == peer), default=1)


# The log.


_make = simulated_keyrings(b"office")
LOG_MESH = _make(b"r" * 32, b"").peer
LOG_ROOT = Root(LOG_MESH, _make(b"r" * 32, LOG_MESH))
KEYRINGS = [_make(bytes([place + 1]) * 32, LOG_MESH) for place in range(31)]
DELAY_NS = MILLISECOND_NS


def bundle_of(places: list[int], epoch: int = 1) -> bytes:
    """A list of electors, signed by the root."""
    return make_bundle(LOG_ROOT, epoch, tuple(KEYRINGS[place].peer for place in places))


def admit(peer: bytes, issuer: Keyring = LOG_ROOT.keyring) -> bytes:
    """A peer's credential chain, by the root, or by somebody that names itself an issuer."""
    return make_chain(LOG_MESH, issuer, peer)


class LogPeer(Peer):
    """One peer's log."""

    mesh: "LogMesh"

    def __init__(self, mesh: "LogMesh", place: int) -> None:
        super().__init__(mesh, place, KEYRINGS[place])
        self.done: dict[int, events.PutInOrderDone] = {}
        self.boot = 0
        self.credential = admit(self.keyring.peer)
        self.offsets: dict[bytes, int] = {}
        """What its gossip has read of the others' clocks."""
        self.clock = LogClock(self.keyring.peer, self.offsets.get, lambda now: now, list)
        self.machine = Log(self.keyring, self.credential, LOG_MESH, 0, self.clock)

    def carry_out(self, effect: Effect) -> None:
        super().carry_out(effect)
        match effect:
            case Persist(record=BlockRecord() as record):
                self.mesh.finalised(record)
            case Emit(event=events.PutInOrderDone() as done):
                self.done[done.request] = done

    def note_signed(self, message: msgspec.Struct) -> None:
        if isinstance(message, LogVote) and is_vote(
            self.keyring, self.keyring.peer, message.epoch,
            instance_of(message.epoch, message.height),
            message.view, message.phase, message.digest, message.signature,
        ):  # fmt: skip
            where = (message.epoch, message.height, message.view)
            self.note_vote(*where, phase=message.phase, digest=message.digest)

    def put(self, request: int, *actions: Action) -> None:
        """Asks for actions."""
        self.submit(commands.PutInOrder(request, actions))

    def put_back(self, copy: list[msgspec.Struct]) -> None:
        """A new life on an older copy of its disk."""
        self.disk = list(copy)
        self.boot += 1
        self.machine = Log(self.keyring, self.credential, LOG_MESH, self.boot, self.clock)
        self.machine.restore(self.disk, self.now())
        self.do(self.machine.wake)

    def restart(self, is_compacted: bool = False) -> None:
        """A new life, which knows what is on disk."""
        before = self.machine.height, self.machine.state()
        if is_compacted:
            self.disk = list(self.machine.snapshot())
        self.boot += 1
        self.machine = Log(self.keyring, self.credential, LOG_MESH, self.boot, self.clock)
        self.machine.restore(self.disk, self.now())
        assert (self.machine.height, self.machine.state()) == before, "restored as it was"
        self.do(self.machine.wake)


class LogMesh(Mesh[LogPeer]):
    """Electors, and outsiders that are none; the finalised blocks by their heights."""

    def __init__(self, n: int = 4, outsiders: int = 0) -> None:
        peers = (LogPeer(self, place) for place in range(n + outsiders))
        super().__init__(peers, DELAY_NS, SECOND_NS)
        self.blocks: dict[int, bytes] = {}
        self.n = n
        for peer in self.peers[:n]:
            peer.submit(commands.FollowElectorate(bundle_of(list(range(n)))))

    def finalised(self, record: BlockRecord) -> None:
        block = decode_block(record.block.payload)
        assert block is not None
        known = self.blocks.setdefault(block.height, record.block.payload)
        assert known == record.block.payload, "two blocks at one height"

    def same(self) -> int:
        """The height that all electors have that are up; they have the same ledger, too."""
        up = [peer.machine for peer in self.peers[: self.n] if peer.is_up]
        assert len({(machine.height, machine.state()) for machine in up}) == 1, "agreement"
        height: int = up[0].height
        return height


def put(key: str, value: bytes | None) -> Transact:
    """A write."""
    return Transact(writes=((key, value),))


def get(key: str) -> Transact:
    """A read."""
    return Transact(reads=(key,))


def swap(key: str, expected: bytes | None, value: bytes | None) -> Transact:
    """A compare-and-set."""
    return Transact(checks=((key, expected),), writes=((key, value),), reads=(key,))
