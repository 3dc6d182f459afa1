"""Connects one Simplex instance to this elector's disk and network.

Ballots and heights of the log use the same adapter, `Instance`. They differ only in their messages,
records and events, which `BallotWire` and `HeightWire` build.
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
    """Builds the messages, records and events of a ballot's instance. `name` is the ballot's id."""

    name: bytes

    def vote(self, vote: SignedVote) -> VoteShown:
        """Build the message that carries an elector's vote in this ballot."""
        return VoteShown(self.name, *_fields(vote))

    def proposal(self, view: int, payload: bytes, parent: Proof | None) -> Proposal:
        """Build the message that carries a leader's proposal in this ballot."""
        return Proposal(self.name, view, payload, parent)

    def proof(self, proof: Proof) -> ProofShown:
        """Build the message that carries a quorum's proof in this ballot."""
        return ProofShown(self.name, proof)

    def record(self, vote: SignedVote, payload: bytes) -> VoteRecord:
        """Build the journal record that stores this elector's vote before it is sent."""
        return VoteRecord(self.name, *_fields(vote), payload)

    def contradicted(self, elector: bytes, evidence: bytes) -> ElectorContradicted:
        """Build the event that reports an elector's two conflicting votes in this ballot."""
        return ElectorContradicted(self.name, elector, evidence)

    def offence(self, message: BallotMessage | HeightMessage | None) -> str:
        """Return the reason for blaming an invalid message, or equivocation if it is None."""
        match message:
            case None:
                return "signed against itself in a ballot"
            case VoteShown():
                return "a vote that its elector did not sign"
            case Proposal():
                return "made a proposal without being the leader, or without a proof"
        return "a proof that no quorum signed"


class HeightWire(msgspec.Struct, frozen=True):
    """Builds the messages, records and events of the instance for one height of the log."""

    height: int
    epoch: int

    @property
    def name(self) -> bytes:
        """The instance's name, which is a hash of the epoch and the height."""
        return instance_of(self.epoch, self.height)

    def vote(self, vote: SignedVote) -> LogVote:
        """Build the message that carries an elector's vote at this height."""
        return LogVote(self.height, *_fields(vote), self.epoch)

    def proposal(self, view: int, payload: bytes, parent: Proof | None) -> LogProposal:
        """Build the message that carries a leader's block at this height."""
        return LogProposal(self.height, view, payload, parent, self.epoch)

    def proof(self, proof: Proof) -> LogProof:
        """Build the message that carries a quorum's proof at this height."""
        return LogProof(self.height, proof, self.epoch)

    def record(self, vote: SignedVote, payload: bytes) -> LogVoteRecord:
        """Build the journal record that stores this elector's vote before it is sent."""
        return LogVoteRecord(self.height, *_fields(vote), payload)

    def contradicted(self, elector: bytes, evidence: bytes) -> LogContradicted:
        """Build the event that reports an elector's two conflicting votes at this height."""
        return LogContradicted(self.height, elector, evidence)

    def offence(self, message: BallotMessage | HeightMessage | None) -> str:
        """Return the reason for blaming an invalid message, or equivocation if it is None."""
        return (
            "sent a log message without a valid signature"
            if message
            else "signed against itself in the log"
        )


class Instance:
    """Runs one `Simplex`: feeds it messages, and turns its output into writes and sends.

    Attributes:
        name: the instance's name, which every vote includes.
        simplex: the consensus state machine.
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
        """Create the Simplex instance, in view 1.

        Args:
            wire: builds the instance's messages, records and events.
            roll: the electors; this peer is one.
            keyring: signs as this peer.
            application: makes and judges payloads, and receives the finalised one.
            leaders: the record of the leaders whose views have failed.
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
        """Return whether this peer considers the elector with this index dead."""
        return self._is_down(self._roll.electors[elector])

    def restore(self, record: VoteRecord | LogVoteRecord) -> None:
        """Reload a vote that this elector stored before a restart."""
        self.records.append(record)
        self.simplex.restore(_vote_in(record), record.payload)

    def hear(self, link: bytes, message: BallotMessage | HeightMessage, now: Now) -> None:
        """Pass a vote, proposal or proof to Simplex, and blame its sender if it is invalid."""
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
        """Pass Simplex the votes that another elector reports this one to have signed."""
        seat = self._roll.electors.index(self._me)
        for seen in votes:
            vote = SignedVote(seat, seen.view, seen.phase, seen.digest, seen.signature)
            self.simplex.hear(vote, now)

    def votes_of(self, elector: bytes) -> tuple[SeenVote, ...]:
        """Return an elector's known votes in the latest view in which it has voted."""
        votes = self.simplex.votes_of(self._roll.electors.index(elector))
        return tuple(SeenVote(m.view, m.phase, m.digest, m.signature) for m in votes)

    def wake(self, now: Now) -> None:
        """Wake the Simplex instance if one of its timers is due."""
        due = self.simplex.deadline()
        if due is not None and due <= now.monotonic_ns:
            self.simplex.wake(now)

    def deadline(self) -> Instant | None:
        """Return when `wake` must next be called, or None if no timer runs."""
        return self.simplex.deadline()

    # The `Output` of the Simplex instance.

    def write(self, vote: SignedVote, payload: bytes) -> None:
        """Store this elector's vote with a sync, so that it is durable before it is sent."""
        record = self._wire.record(vote, payload)
        self.records.append(record)
        self._out.persist(record, sync=True)

    def say(self, vote: SignedVote) -> None:
        """Send this elector's vote to all other electors."""
        self._to_all(self._wire.vote(vote))

    def propose(self, view: int, payload: bytes, parent: Proof | None) -> None:
        """Send this leader's proposal to all other electors, without waiting for the disk."""
        self._to_all(self._wire.proposal(view, payload, parent), ahead=True)

    def prove(self, proof: Proof, to: int | None) -> None:
        """Send a quorum's proof to the elector with the index `to`, or to all if that is None."""
        if to is None:
            self._to_all(self._wire.proof(proof))
        elif self._roll.electors[to] != self._me:
            self._out.send(self._roll.electors[to], self._wire.proof(proof))

    def contradiction(self, one: SignedVote, other: SignedVote) -> None:
        """Emit two conflicting votes as evidence, and blame the elector that signed them."""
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
