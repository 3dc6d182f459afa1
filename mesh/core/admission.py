"""Admission: the one place where bytes from other peers become messages.

It checks a message's size, then its type, and then its signature, each with a limit per sender. A
message that fails a check is dropped here, and its sender is blamed for any misconduct. A sender
whose message has triggered an assertion is isolated until this peer restarts.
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
"""The most signed messages per second that are read from one link. Further ones are dropped."""
ENVELOPES_PER_SECOND = 5_000
"""The most relayed envelopes per second that are read from one link. They are counted separately,
so that they cannot crowd out rumours."""
LINKS_REMEMBERED_LIMIT = 4096
CREDENTIALS_REMEMBERED_LIMIT = 4096
OPENED_REMEMBERED_LIMIT = 1024
"""How many verified messages are cached, because the same rumour arrives from many peers."""

HONESTLY_SHOWN = (
    "expired",
    "not-yet-valid",
    "unknown-root",
    "root-retired",
    "revoked",
    "issuer-revoked",
)
"""Reasons to refuse a member record that do not put the blame on the peer that forwarded it,
because peers differ in their clocks and in the news that they have."""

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
    """A message that has passed admission, with its author and its type."""

    author: bytes
    kind: type[msgspec.Struct]
    message: Any


@lru_cache(2 * MEMBERS_LIMIT)
def _opened(envelope: Signed) -> Verified[Any]:
    """Decode a verified envelope. The peers of one process, as in a simulation, share the result.

    Raises:
        Malformed: The body's type does not match the signature's domain.
    """
    body = _signed_codec.decode(envelope.body)
    if body is None or tag_of(type(body)) != envelope.domain:
        raise Malformed(
            f"a message is signed as {envelope.domain}, but its body is not of that type"
        )
    return Verified(body, envelope)


class Admission:
    """Decodes and verifies the messages that arrive from other peers."""

    def __init__(self, trust: Trust, keyring: Keyring) -> None:
        """Use `trust` to check credentials, and `keyring` to verify signatures."""
        self._trust = trust
        self._keyring = keyring
        self._budgets: dict[bytes, tuple[int, int]] = {}
        self.isolated: dict[bytes, str] = {}
        """The peers whose messages this peer ignores, each with the reason."""
        self._opened: dict[bytes, Verified[Any]] = {}
        """The verified messages, by their signature. The oldest is evicted first."""
        self._credentials: dict[bytes, tuple[bytes, int]] = {}
        self._judged_by = trust.changes

    def is_deaf_to(self, link: bytes) -> bool:
        """Return whether a peer's messages are ignored, because it is isolated or revoked."""
        return link in self.isolated or link in self._trust.outcasts

    def isolate(self, link: bytes, reason: str) -> None:
        """Ignore all messages from a peer until this peer restarts."""
        if len(self.isolated) < LINKS_REMEMBERED_LIMIT:
            self.isolated[link] = reason

    def forget(self, peer: bytes) -> None:
        """Drop the cached data of a peer that gossip has forgotten, but keep it isolated.

        The caches of signatures and credentials are emptied, because they are not kept by peer.
        """
        self._budgets.pop(peer, None)
        self._budgets.pop(ENVELOPE_PREFIX + peer, None)
        self._opened.clear()
        self._credentials.clear()

    def admit(
        self, link: bytes, data: bytes | msgspec.Raw, now: Now, bulk: bool
    ) -> Admitted | None:
        """Decode a message, and verify it if it is signed. Return None if it is ignored.

        Raises:
            Malformed: The message does not decode, or its signature or credential is invalid.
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
            link: The peer that delivered the envelope, which is its origin or a relay.
            envelope: The envelope to check.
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
    """A credential is not valid now, according to this peer's wall clock and knowledge."""


def described(error: Exception) -> str:
    """Return one line with an exception's type, its message and the place that raised it."""
    places = traceback.extract_tb(error.__traceback__)
    where = f" ({places[-1].filename.rpartition('/')[2]}:{places[-1].lineno})" if places else ""
    return f"{type(error).__name__}: {str(error)[:200]}{where}"
