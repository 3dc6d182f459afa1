"""Statements of the mesh's authorities: taken, kept, passed on, and what they do to members.

A statement spreads as any rumour does, and by push-pull; it is on disk before it is
passed on. Whom it leaves without a good credential is told so, with the statement, and
is no member from then on.

Because a statement is on disk before it is passed on, a member that sends one confirms that it has
stored it. That is noted for the revocations that a local client has asked about.
"""

from protocols.errors import Refused
from protocols.gossip.contacts import Contacts
from protocols.gossip.dissemination import Dissemination
from protocols.gossip.events import IssuerAdded, PeerRevoked, RootRotated, StatementsFull
from protocols.gossip.failure_detector import FailureDetector
from protocols.gossip.members import Member, Roster
from protocols.gossip.own_record import OwnRecord
from protocols.gossip.parameters import CONFIRMATIONS_LIMIT
from protocols.gossip.records import StatementKept
from protocols.identity import Keyring
from protocols.machine import Instant
from protocols.outbox import Outbox
from protocols.signals import MemberForgotten
from protocols.statements import (
    IssuerNamed,
    Revocation,
    RootSucceeded,
    Statement,
    decode_statement,
)
from protocols.trust import REVOKED, Verdict
from protocols.wire import Signed, encode

WHY_NOT = {
    Verdict.UNFOUNDED: (
        "its signer is not a root or an issuer of this mesh, or may not sign this statement"
    ),
    Verdict.FORGED: "it contradicts itself: it was not made by a release of stigmesh",
    Verdict.NO_ROOM: "the limit on stored statements from this signer has been reached",
}
BY_REVOKED_ISSUER = (
    "it is signed by an issuer that a root has revoked: sign it with another issuer's key, or with "
    "the root key (--root-key)"
)


class Statements:
    """Takes statements, and draws the consequences for the roster."""

    def __init__(
        self,
        keyring: Keyring,
        roster: Roster,
        own: OwnRecord,
        contacts: Contacts,
        detector: FailureDetector,
        rumours: Dissemination,
        outbox: Outbox,
    ) -> None:
        self._keyring = keyring
        self._trust = roster.trust
        self._roster = roster
        self._own = own
        self._contacts = contacts
        self._detector = detector
        self._rumours = rumours
        self._outbox = outbox
        self._is_told_full = False
        self._confirmations: dict[bytes, dict[bytes, None]] = {}
        """The members that have sent a revocation since it was asked about, by its id."""

    def take(self, link: bytes, said: Statement, envelope: Signed, at: Instant) -> Verdict:
        """A statement whose envelope was verified, by way of `link`."""
        verdict = self._trust.take(said, envelope, self._keyring)
        if verdict is Verdict.FORGED:
            self._outbox.blame(link, "gossip-forged-statement", encode(envelope))
        elif verdict is Verdict.NO_ROOM and not self._is_told_full:
            self._is_told_full = True
            self._outbox.emit(StatementsFull(envelope.author))
        elif verdict is Verdict.KNOWN and isinstance(said, Revocation):
            self._heard_again(link, self._trust.id_of(said, envelope.author))
        elif verdict is Verdict.NEW:
            self._outbox.persist(StatementKept(envelope), sync=True)
            self._rumours.add_statement(self._newest_id(), envelope, link, at)
            match said:
                case Revocation():
                    self._expel(said, envelope)
                case IssuerNamed():
                    self._tell_issuer(said)
                case RootSucceeded():
                    self._outbox.emit(RootRotated(said.successor, envelope.author, said.retires_s))
        return verdict

    def refuse_unfounded(self, envelope: Signed) -> None:
        """Check a statement from a local client or from a refused handshake, without taking it.

        No member vouches for such a statement, so a new one from a revoked issuer is refused here.
        Members cannot come to disagree by that: gossip accepts it if any of them has stored it.

        Raises:
            Refused: ``NotAuthorised``, and why.
        """
        said = decode_statement(envelope)
        is_signed = said is not None and self._keyring.verify(
            envelope.domain, envelope.author, envelope.body, envelope.signature
        )
        if said is None or not is_signed:
            raise Refused("NotAuthorised", "this is not a validly signed statement for this mesh")
        verdict = self._trust.judge(said, envelope.author, self._keyring)
        if verdict not in (Verdict.NEW, Verdict.KNOWN):
            raise Refused("NotAuthorised", WHY_NOT[verdict])
        if verdict is Verdict.NEW and self._trust.is_by_revoked_issuer(said):
            raise Refused("NotAuthorised", BY_REVOKED_ISSUER)

    def proclaim(self, envelope: Signed, at: Instant) -> None:
        """Takes a statement that was looked at."""
        said = decode_statement(envelope)
        assert said is not None, "only what is founded is proclaimed"
        self.take(self._roster.me, said, envelope, at)

    def await_confirmations(self, envelope: Signed) -> bytes | None:
        """Note from now on who sends a revocation. Return its id, or None if it is not stored."""
        name = self._id_of_revocation(envelope)
        if name is not None:
            self._confirmations.setdefault(name, {})
            if len(self._confirmations) > CONFIRMATIONS_LIMIT:
                del self._confirmations[next(iter(self._confirmations))]
        return name

    def confirmed_by(self, envelope: Signed) -> tuple[bytes, ...]:
        """Return the live members that have confirmed a revocation."""
        senders = self._confirmations.get(self._id_of_revocation(envelope) or b"", ())
        return tuple(peer for peer in senders if self._roster.present(peer) is not None)

    def _id_of_revocation(self, envelope: Signed) -> bytes | None:
        said = decode_statement(envelope)
        return self._trust.id_of(said, envelope.author) if isinstance(said, Revocation) else None

    def _heard_again(self, link: bytes, name: bytes | None) -> None:
        if name not in self._confirmations:
            return
        if link == self._roster.me:
            # The operator repeats the revocation, perhaps because a disk was lost meanwhile.
            del self._confirmations[name]
        elif self._roster.present(link) is not None:
            self._confirmations[name][link] = None

    def _newest_id(self) -> bytes:
        return next(reversed(self._trust.statements))

    def _expel(self, said: Revocation, envelope: Signed) -> None:
        """Everybody whose credential is good no more is no member any more."""
        if said.subject and said.subject not in self._roster.members:
            # The door must know too, whoever it is; and so must this peer, of itself.
            self._gone(said.subject, "", REVOKED, said, envelope)
            if said.subject != self._roster.me:
                # Other protocols may still be waiting for a peer that gossip forgot long ago.
                self._outbox.emit(MemberForgotten(said.subject, may_return=False))
        if said.serial and (own := self._trust.refusal(self._own.credential)) is not None:
            self._gone(self._roster.me, "", own.kind, said, envelope)
        for member in tuple(self._roster.members.values()):
            refusal = self._trust.refusal(member.record.credential)
            if refusal is not None or member.peer == said.subject:
                kind = REVOKED if refusal is None else refusal.kind
                self._gone(member.peer, member.record.name, kind, said, envelope)
                self._drop(member)

    def _gone(self, peer: bytes, name: str, kind: str, said: Revocation, envelope: Signed) -> None:
        self._contacts.forget(peer)
        self._outbox.emit(PeerRevoked(peer, name, kind, said.reason, envelope.author))
        if peer != self._roster.me:
            self._outbox.send(peer, envelope)

    def _drop(self, member: Member) -> None:
        self._detector.forget(member.peer)
        self._rumours.drop_member(member.peer)
        self._roster.expel(member)

    def _tell_issuer(self, said: IssuerNamed) -> None:
        for issuer in self._trust.issuers.values():
            if encode(issuer.signed) == said.credential:
                subject = issuer.credential.subject
                self._outbox.emit(IssuerAdded(subject, issuer.credential.not_after_s))

    def check(self) -> None:
        """Asserts that confirmations are bounded, and that nobody who was revoked is a member."""
        self._trust.check()
        assert len(self._confirmations) <= CONFIRMATIONS_LIMIT, "gossip-confirmations-bounded"
        for member in self._roster.members.values():
            assert not self._roster.is_refused(member.record), "revoked-is-no-member"
