"""Stores and spreads the statements of the mesh's authorities, and expels revoked members.

A statement is a revocation, the appointment of an issuer or the rotation of a root. It spreads as a
rumour and by push-pull. A peer whose credential it revokes is sent the statement, and is no longer
a member.

A peer stores a statement before it passes it on, so a member that sends one confirms that it has
stored it. This peer records such confirmations for the revocations that a local client has asked
about.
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
    """Accepts authorities' statements, and removes the members that they revoke from the roster."""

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
        self._has_reported_full = False
        self._confirmations: dict[bytes, dict[bytes, None]] = {}
        """The members that have sent a revocation since it was asked about, by its id."""

    def take(self, link: bytes, said: Statement, envelope: Signed, at: Instant) -> Verdict:
        """Judge a verified statement received from `link`, and return the verdict.

        A new statement is stored, gossiped and applied. A forged one gets `link` blamed.
        """
        verdict = self._trust.take(said, envelope, self._keyring)
        if verdict is Verdict.FORGED:
            self._outbox.blame(link, "gossip-forged-statement", encode(envelope))
        elif verdict is Verdict.NO_ROOM and not self._has_reported_full:
            self._has_reported_full = True
            self._outbox.emit(StatementsFull(envelope.author))
        elif verdict is Verdict.KNOWN and isinstance(said, Revocation):
            self._note_confirmation(link, self._trust.id_of(said, envelope.author))
        elif verdict is Verdict.NEW:
            self._outbox.persist(StatementKept(envelope), sync=True)
            self._rumours.add_statement(self._newest_id(), envelope, link, at)
            match said:
                case Revocation():
                    self._expel(said, envelope)
                case IssuerNamed():
                    self._report_new_issuer(said)
                case RootSucceeded():
                    self._outbox.emit(RootRotated(said.successor, envelope.author, said.retires_s))
        return verdict

    def refuse_unfounded(self, envelope: Signed) -> None:
        """Validate a statement from a local client or a refused handshake, without storing it.

        No member vouches for such a statement, so a new one from a revoked issuer is refused here.
        Members cannot come to disagree by that: gossip accepts it if any of them has stored it.

        Raises:
            Refused: ``NotAuthorised``, with the reason.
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
        """Store, gossip and apply a local statement that has passed `refuse_unfounded`."""
        said = decode_statement(envelope)
        assert said is not None, "only what is founded is proclaimed"
        self.take(self._roster.me, said, envelope, at)

    def await_confirmations(self, envelope: Signed) -> bytes | None:
        """Start recording which members confirm a revocation by sending it to this peer.

        Return the revocation's id, or None if this peer has not stored it.
        """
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

    def _note_confirmation(self, link: bytes, name: bytes | None) -> None:
        """Record that `link` has confirmed a known revocation.

        If this peer submits the revocation again itself, the confirmations so far are forgotten.
        """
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
        """Remove every member whose key, credential or issuer the revocation invalidates."""
        if said.subject and said.subject not in self._roster.members:
            # The handshake port must learn of a revoked peer that is not in the roster, and this
            # peer must learn of its own revocation.
            self._report_revoked(said.subject, "", REVOKED, said, envelope)
            if said.subject != self._roster.me:
                # Other protocols may still be waiting for a peer that gossip forgot long ago.
                self._outbox.emit(MemberForgotten(said.subject, may_return=False))
        if said.serial and (own := self._trust.refusal(self._own.credential)) is not None:
            self._report_revoked(self._roster.me, "", own.kind, said, envelope)
        for member in tuple(self._roster.members.values()):
            refusal = self._trust.refusal(member.record.credential)
            if refusal is not None or member.peer == said.subject:
                kind = REVOKED if refusal is None else refusal.kind
                self._report_revoked(member.peer, member.record.name, kind, said, envelope)
                self._drop(member)

    def _report_revoked(
        self, peer: bytes, name: str, kind: str, said: Revocation, envelope: Signed
    ) -> None:
        """Forget a revoked peer's address, emit `PeerRevoked`, and send it the revocation."""
        self._contacts.forget(peer)
        self._outbox.emit(PeerRevoked(peer, name, kind, said.reason, envelope.author))
        if peer != self._roster.me:
            self._outbox.send(peer, envelope)

    def _drop(self, member: Member) -> None:
        self._detector.forget(member.peer)
        self._rumours.drop_member(member.peer)
        self._roster.expel(member)

    def _report_new_issuer(self, said: IssuerNamed) -> None:
        for issuer in self._trust.issuers.values():
            if encode(issuer.signed) == said.credential:
                subject = issuer.credential.subject
                self._outbox.emit(IssuerAdded(subject, issuer.credential.not_after_s))

    def check(self) -> None:
        """Assert that confirmations are bounded, and that no revoked peer is a member."""
        self._trust.check()
        assert len(self._confirmations) <= CONFIRMATIONS_LIMIT, "gossip-confirmations-bounded"
        for member in self._roster.members.values():
            assert not self._roster.is_refused(member.record), "revoked-is-no-member"
