"""One Simplex instance at one elector, with its way to disk and links, and back.

Those that settle ballots and those that settle heights of the log take the same way. They differ
in the messages, records and events that speak for them: `BallotWire`, `HeightWire`.
"""

from collections.abc import Callable, Iterable

import msgspec

from protocols.identity import Keyring
from protocols.machine import Instant, Now
from protocols.outbox import Outbox
from protocols.voting.blocks import instance_of
from protocols.voting.electorate import Roll
from protocols.voting.events import ElectorContradicted, LogContradicted
from protocols.voting.messages import (
    LogProof,
    LogProposal,
    LogVote,
    ProofShown,
    Proposal,
    SeenVote,
    VoteShown,
)
from protocols.voting.records import LogVoteRecord, VoteRecord
from protocols.voting.simplex import Application, Leaders, Simplex
from protocols.voting.votes import VOTE_DOMAIN, Proof, SignedVote, Vote
from protocols.wire import encode

BallotMessage = VoteShown | Proposal | ProofShown
HeightMessage = LogVote | LogProposal | LogProof


class BallotWire(msgspec.Struct, frozen=True):
    """The messages, records and events of a ballot's instance, which the ballot's id names."""

    name: bytes

    def vote(self, vote: SignedVote) -> VoteShown:
        """What an elector signs."""
        return VoteShown(self.name, *_fields(vote))

    def proposal(self, view: int, payload: bytes, parent: Proof | None) -> Proposal:
        """What a leader proposes."""
        return Proposal(self.name, view, payload, parent)

    def proof(self, proof: Proof) -> ProofShown:
        """What a quorum signed."""
        return ProofShown(self.name, proof)

    def record(self, vote: SignedVote, payload: bytes) -> VoteRecord:
        """What is written down before it is said."""
        return VoteRecord(self.name, *_fields(vote), payload)

    def contradicted(self, elector: bytes, evidence: bytes) -> ElectorContradicted:
        """An elector signed against itself."""
        return ElectorContradicted(self.name, elector, evidence)

    def offence(self, message: BallotMessage | HeightMessage | None) -> str:
        """What a peer is blamed for that sent a bad message; None: that voted against itself."""
        match message:
            case None:
                return "signed against itself in a ballot"
            case VoteShown():
                return "a vote that its elector did not sign"
            case Proposal():
                return "made a proposal without being the leader, or without a proof"
        return "a proof that no quorum signed"


class HeightWire(msgspec.Struct, frozen=True):
    """The messages, records and events of a height's; a hash of epoch and height names it."""

    height: int
    epoch: int

    @property
    def name(self) -> bytes:
        """The instance's name."""
        return instance_of(self.epoch, self.height)

    def vote(self, vote: SignedVote) -> LogVote:
        """What an elector signs."""
        return LogVote(self.height, *_fields(vote), self.epoch)

    def proposal(self, view: int, payload: bytes, parent: Proof | None) -> LogProposal:
        """What a leader proposes."""
        return LogProposal(self.height, view, payload, parent, self.epoch)

    def proof(self, proof: Proof) -> LogProof:
        """What a quorum signed."""
        return LogProof(self.height, proof, self.epoch)

    def record(self, vote: SignedVote, payload: bytes) -> LogVoteRecord:
        """What is written down before it is said."""
        return LogVoteRecord(self.height, *_fields(vote), payload)

    def contradicted(self, elector: bytes, evidence: bytes) -> LogContradicted:
        """An elector signed against itself."""
        return LogContradicted(self.height, elector, evidence)

    def offence(self, message: BallotMessage | HeightMessage | None) -> str:
        """What a peer is blamed for that sent a bad message; None: that voted against itself."""
        return (
            "sent a log message without a valid signature"
            if message
            else "signed against itself in the log"
        )


class Instance:
    """A Simplex instance, its disk and its links.

    Attributes:
        name: what it is called in all that is signed.
        simplex: what settles.
        records: this elector's own votes in it, as they are on disk.
    """

    def __init__(
        self,
        wire: BallotWire | HeightWire,
        roll: Roll,
        keyring: Keyring,
        application: Application,
        leaders: Leaders,
        is_down: Callable[[bytes], bool],
        out: Outbox,
    ) -> None:
        """Begins in view 1.

        Args:
            wire: the messages and records that speak for it.
            roll: the electors; this peer is one.
            keyring: signs as this peer.
            application: what is settled.
            leaders: who of the electors led badly before.
            is_down: whether a peer counts as dead here.
            out: where effects go.
        """
        self._wire = wire
        self.name = wire.name
        self._roll = roll
        self._me = keyring.peer
        self._is_down = is_down
        self._out = out
        self.records: list[VoteRecord | LogVoteRecord] = []
        self.simplex = Simplex(
            roll.epoch, self.name, roll.electors, roll.electors.index(self._me),
            roll.order(self.name), keyring, application, self.is_down, leaders, self,
        )  # fmt: skip

    def close(self) -> None:
        """Let go of the Simplex instance, which refers back to this one and to its application.

        Such a cycle would keep all its votes until the interpreter's rare full collection.
        """
        del self.simplex

    def is_down(self, elector: int) -> bool:
        """Whether an elector counts as dead here."""
        return self._is_down(self._roll.electors[elector])

    def restore(self, record: VoteRecord | LogVoteRecord) -> None:
        """Takes a vote of an earlier life."""
        self.records.append(record)
        self.simplex.restore(_vote_in(record), record.payload)

    def hear(self, link: bytes, message: BallotMessage | HeightMessage, now: Now) -> None:
        """Takes what a peer says, and blames it for what is not its to say."""
        if not self._is_good(link, message, now):
            self._out.blame(link, self._wire.offence(message))

    def _is_good(self, link: bytes, message: BallotMessage | HeightMessage, now: Now) -> bool:
        match message:
            case VoteShown() | LogVote():
                return self.simplex.hear(_vote_in(message), now)
            case Proposal() | LogProposal():
                electors = self._roll.electors
                speaker = electors.index(link) if link in electors else -1
                return self.simplex.hear_proposal(
                    speaker, message.view, message.payload, message.parent, now
                )
            case ProofShown() | LogProof():
                return self.simplex.prove(message.proof, now)

    def hear_own(self, votes: Iterable[SeenVote], now: Now) -> None:
        """Takes what another says that this elector has signed."""
        seat = self._roll.electors.index(self._me)
        for seen in votes:
            vote = SignedVote(seat, seen.view, seen.phase, seen.digest, seen.signature)
            self.simplex.hear(vote, now)

    def votes_of(self, elector: bytes) -> tuple[SeenVote, ...]:
        """What one of the electors has signed in its last view, as far as this one knows."""
        votes = self.simplex.votes_of(self._roll.electors.index(elector))
        return tuple(SeenVote(m.view, m.phase, m.digest, m.signature) for m in votes)

    def wake(self, now: Now) -> None:
        """Ends a view that takes too long."""
        due = self.simplex.deadline()
        if due is not None and due <= now.monotonic_ns:
            self.simplex.wake(now)

    def deadline(self) -> Instant | None:
        """When `wake` is wanted."""
        return self.simplex.deadline()

    # What the instance says.

    def write(self, vote: SignedVote, payload: bytes) -> None:
        """Writes down this elector's vote before it is said."""
        record = self._wire.record(vote, payload)
        self.records.append(record)
        self._out.persist(record, sync=True)

    def say(self, vote: SignedVote) -> None:
        """Sends this elector's vote to all electors."""
        self._to_all(self._wire.vote(vote))

    def propose(self, view: int, payload: bytes, parent: Proof | None) -> None:
        """Sends a leader's proposal to all electors."""
        self._to_all(self._wire.proposal(view, payload, parent), ahead=True)

    def prove(self, proof: Proof, to: int | None) -> None:
        """Shows a quorum's votes to one elector, or to all."""
        if to is None:
            self._to_all(self._wire.proof(proof))
        elif self._roll.electors[to] != self._me:
            self._out.send(self._roll.electors[to], self._wire.proof(proof))

    def contradiction(self, one: SignedVote, other: SignedVote) -> None:
        """An elector signed two votes that exclude each other: tells of it, with the evidence."""
        peer, epoch, name = self._roll.electors[one.elector], self._roll.epoch, self.name
        bodies = [
            (encode(Vote(epoch, name, vote.view, vote.phase, vote.digest)), vote.signature)
            for vote in (one, other)
        ]
        evidence = encode((VOTE_DOMAIN, bodies))
        self._out.emit(self._wire.contradicted(peer, evidence))
        if peer != self._me:
            self._out.blame(peer, self._wire.offence(None), evidence)

    def _to_all(self, message: BallotMessage | HeightMessage, ahead: bool = False) -> None:
        for elector in self._roll.electors:
            if elector != self._me:
                self._out.send(elector, message, ahead=ahead)


def _vote_in(vote: VoteShown | LogVote | VoteRecord | LogVoteRecord) -> SignedVote:
    return SignedVote(vote.elector, vote.view, vote.phase, vote.digest, vote.signature)


def _fields(vote: SignedVote) -> tuple[int, int, str, bytes, bytes]:
    return vote.elector, vote.view, vote.phase, vote.digest, vote.signature
