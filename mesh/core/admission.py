"""Admission: the one place where bytes from other peers become messages.

Sizes first, then types, then signatures, each with a bound per sender. What
does not pass is dropped here; the sender's misconduct is blamed, and a sender
that triggered an assertion is isolated until this peer restarts.
"""

import traceback
from functools import lru_cache
from typing import Any

import msgspec

from mesh.core.bulk.messages import KINDS as BULK_KINDS
from mesh.core.relay_messages import ENVELOPE_LIMIT, ENVELOPE_PREFIX, Relayed, is_authentic
from mesh.core.relay_messages import KINDS as RELAY_KINDS
from protocols.auction.messages import KINDS as AUCTION_KINDS
from protocols.backups import KINDS as BACKUP_KINDS
from protocols.blackboard.messages import KINDS as BOARD_KINDS
from protocols.blobs.messages import KINDS as BLOB_KINDS
from protocols.credentials import CredentialRefused
from protocols.errors import Malformed
from protocols.event_search import KINDS as EVENT_KINDS
from protocols.features import KINDS as TASK_KINDS
from protocols.gossip.messages import KINDS as GOSSIP_KINDS
from protocols.gossip.messages import Accusation, MemberRecord
from protocols.gossip.parameters import MEMBERS_LIMIT
from protocols.identity import Keyring
from protocols.machine import SECOND_NS, Now
from protocols.partitions.messages import KINDS as PARTITION_KINDS
from protocols.reloads import KINDS as RELOAD_KINDS
from protocols.statements import KINDS as STATEMENTS
from protocols.trust import Trust
from protocols.voting.messages import BALLOT_KINDS, LOG_KINDS
from protocols.wire import BULK_LIMIT, MESSAGE_LIMIT, Codec, Message, Signed, Verified, tag_of

SIGNATURES_PER_SECOND = 2_000
"""Signed messages from one link that are looked at in a second; more are dropped unread."""
ENVELOPES_PER_SECOND = 5_000
"""The same for relayed envelopes. They count separately, so that they cannot crowd out rumours."""
LINKS_REMEMBERED_LIMIT = 4096
CREDENTIALS_REMEMBERED_LIMIT = 4096
OPENED_REMEMBERED_LIMIT = 1024
"""Signed messages that are known when they come again: a rumour comes from many sides."""

HONESTLY_SHOWN = (
    "expired",
    "not-yet-valid",
    "unknown-root",
    "root-retired",
    "revoked",
    "issuer-revoked",
)
"""Why a record may be no good without a lie of whoever passed it on: clocks, and news, differ."""

SIGNED_KINDS = (MemberRecord, Accusation, *STATEMENTS)
# Without these annotations, mypy spends twenty seconds on the union of all the kinds.
_KINDS: tuple[type[Message], ...] = (
    *GOSSIP_KINDS,
    *AUCTION_KINDS,
    *TASK_KINDS,
    *BOARD_KINDS,
    *BALLOT_KINDS,
    *LOG_KINDS,
    *BLOB_KINDS,
    *PARTITION_KINDS,
    *RELOAD_KINDS,
    *BACKUP_KINDS,
    *EVENT_KINDS,
    *BULK_KINDS,
    *RELAY_KINDS,
)
PLAIN_KINDS: tuple[type[Message], ...] = tuple(kind for kind in _KINDS if kind not in SIGNED_KINDS)

WIRE_KINDS: tuple[type[msgspec.Struct], ...] = (*PLAIN_KINDS, Signed)

_codec, _signed_codec = Codec(WIRE_KINDS), Codec(SIGNED_KINDS)


class Admitted(msgspec.Struct, frozen=True, gc=False):
    """A message that passed: who signed it, and what it says."""

    author: bytes
    kind: type[msgspec.Struct]
    message: Any


@lru_cache(2 * MEMBERS_LIMIT)
def _opened(envelope: Signed) -> Verified[Any]:
    """Decode a verified envelope. The peers of one process, as in a simulation, share the result.

    Raises:
        Malformed: Its body is not of the type as which it is signed.
    """
    body = _signed_codec.decode(envelope.body)
    if body is None or tag_of(type(body)) != envelope.domain:
        raise Malformed(
            f"a message is signed as {envelope.domain}, but its body is not of that type"
        )
    return Verified(body, envelope)


class Admission:
    """Decodes and verifies what links deliver."""

    def __init__(self, trust: Trust, keyring: Keyring) -> None:
        """Takes what is known of the mesh's authorities, and a keyring to verify with."""
        self._trust = trust
        self._keyring = keyring
        self._budgets: dict[bytes, tuple[int, int]] = {}
        self.isolated: dict[bytes, str] = {}
        """To whom this peer listens no more, and why."""
        self._opened: dict[bytes, Verified[Any]] = {}
        """By signature; the one that came first makes room."""
        self._credentials: dict[bytes, tuple[bytes, int]] = {}
        self._judged_by = trust.changes

    def is_deaf_to(self, link: bytes) -> bool:
        """Whether nothing that a link brings is looked at: it was isolated, or revoked."""
        return link in self.isolated or link in self._trust.outcasts

    def isolate(self, link: bytes, reason: str) -> None:
        """Stops listening to a link for the rest of this boot."""
        if len(self.isolated) < LINKS_REMEMBERED_LIMIT:
            self.isolated[link] = reason

    def forget(self, peer: bytes) -> None:
        """Drop what is cached about a peer that gossip has forgotten. It stays isolated if it is.

        The caches of signatures and credentials are emptied, because they are not kept by peer.
        """
        self._budgets.pop(peer, None)
        self._budgets.pop(ENVELOPE_PREFIX + peer, None)
        self._opened.clear()
        self._credentials.clear()

    def admit(
        self, link: bytes, data: bytes | msgspec.Raw, now: Now, bulk: bool
    ) -> Admitted | None:
        """Decodes one message, and verifies it where it is signed; None where it is ignored.

        Raises:
            Malformed: it does not decode, its signature is wrong, or its credential is.
        """
        limit = BULK_LIMIT if bulk else MESSAGE_LIMIT
        if len(data) > limit and memoryview(data)[: len(ENVELOPE_PREFIX)] == ENVELOPE_PREFIX:
            limit = ENVELOPE_LIMIT
        message = _codec.decode(data, limit)
        if message is None:
            return None
        if not isinstance(message, Signed):
            return Admitted(link, type(message), message)
        if not self._within_budget(link, SIGNATURES_PER_SECOND, now):
            return None
        return self._open(message, now)

    def admits_envelope(
        self, link: bytes, envelope: Relayed, origin: MemberRecord | None, now: Now
    ) -> bool:
        """Return whether an envelope is from a member that could also send over a link of its own.

        Args:
            link: The peer that has brought it, which is its origin or a relay.
            envelope: What it has brought.
            origin: The newest record of the envelope's origin, if one is known.
            now: The time of this step.

        Raises:
            Malformed: The signature is wrong. A relay checks it too, so the link is at fault.
        """
        if origin is None or self.is_deaf_to(origin.peer):
            return False
        if not self._within_budget(ENVELOPE_PREFIX + link, ENVELOPES_PER_SECOND, now):
            return False
        if not is_authentic(self._keyring, envelope):
            raise Malformed("a relayed message has a wrong signature")
        try:
            self._check_credential(origin, now)
        except (_Untimely, Malformed):
            return False
        return True

    def _open(self, envelope: Signed, now: Now) -> Admitted | None:
        if envelope.domain not in _signed_codec.kinds:
            return None
        verified = self._opened.get(envelope.signature)
        if verified is None or verified.envelope != envelope:
            verified = self._verify(envelope)
        body = verified.message
        if isinstance(body, MemberRecord):
            try:
                self._check_credential(body, now)
            except _Untimely:
                return None
        return Admitted(envelope.author, type(body), verified)

    def _verify(self, envelope: Signed) -> Verified[Any]:
        keyring = self._keyring
        if not keyring.verify(envelope.domain, envelope.author, envelope.body, envelope.signature):
            raise Malformed(f"received a wrong signature on {envelope.domain}")
        verified = _opened(envelope)
        if len(self._opened) >= OPENED_REMEMBERED_LIMIT:
            del self._opened[next(iter(self._opened))]
        self._opened[envelope.signature] = verified
        return verified

    def _check_credential(self, record: MemberRecord, now: Now) -> None:
        if self._judged_by != self._trust.changes:
            self._judged_by = self._trust.changes
            self._credentials.clear()
        known = self._credentials.get(record.credential)
        if known is None or now.wall_ns // SECOND_NS > known[1]:
            try:
                credential = self._trust.verify(record.credential, now.wall_ns, self._keyring)
            except CredentialRefused as error:
                if error.kind in HONESTLY_SHOWN:
                    raise _Untimely from None
                raise Malformed(f"a member record's credential is not valid: {error}") from None
            if len(self._credentials) >= CREDENTIALS_REMEMBERED_LIMIT:
                self._credentials.pop(next(iter(self._credentials)))
            known = (credential.subject, credential.not_after_s)
            self._credentials[record.credential] = known
        if known[0] != record.peer:
            raise Malformed("a member record contains another peer's credential")

    def _within_budget(self, link: bytes, per_second: int, now: Now) -> bool:
        second = now.monotonic_ns // SECOND_NS
        begun, used = self._budgets.get(link, (second, 0))
        if begun != second:
            begun, used = second, 0
        if len(self._budgets) >= LINKS_REMEMBERED_LIMIT and link not in self._budgets:
            self._budgets.pop(next(iter(self._budgets)))
        self._budgets[link] = (begun, used + 1)
        return used < per_second


class _Untimely(Exception):
    """A credential is not good now; by this peer's wall clock, or as far as this peer knows."""


def described(error: Exception) -> str:
    """What went wrong and where, in a line for people."""
    places = traceback.extract_tb(error.__traceback__)
    where = f" ({places[-1].filename.rpartition('/')[2]}:{places[-1].lineno})" if places else ""
    return f"{type(error).__name__}: {str(error)[:200]}{where}"
