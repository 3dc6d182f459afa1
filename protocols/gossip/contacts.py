"""Joining: which peers a peer tries to reach, and when, while it knows no live member.

It tries the *contacts* that `Join` gave it, and its *acquaintances*: the members whose records it
has stored on disk, so that it finds the mesh again after a restart. Neither counts as a member
until gossip brings its record.

The record of a member that stopped without being drained also stays on disk, until that member is
forgotten. No peer tries to join through it, but it may come back with tasks that only its disk
holds.

A peer stores up to 256 members' records, to find the mesh after a restart and to know whose tasks
may be missing. When it forgets a member, the other protocols drop what they no longer need.
"""

import random
from collections.abc import Container, Iterable

import msgspec

from protocols.credentials import decode_chain
from protocols.errors import Malformed
from protocols.gossip.commands import Contact
from protocols.gossip.messages import MemberRecord
from protocols.gossip.parameters import ACQUAINTANCES_LIMIT, CONTACTS_LIMIT, GossipParameters
from protocols.gossip.records import AcquaintanceLost, AcquaintanceMade
from protocols.machine import NEVER, Instant
from protocols.outbox import Outbox
from protocols.signals import DepartureLearned, MemberForgotten, MembersRemembered
from protocols.wire import Signed

AT_ONCE = 8
"""The most contacts, and the most acquaintances, that one attempt to join tries."""

_record_decoder = msgspec.msgpack.Decoder(MemberRecord)


class KnownDoor(msgspec.Struct, frozen=True):
    """The address of a peer's handshake port. `curve` is its CURVE key, or None if unknown."""

    peer: bytes
    door: str
    curve: bytes | None
    name: str = ""
    data_port: int = 0


def door_of(record: MemberRecord) -> KnownDoor:
    """Return a member's address from its record, with the CURVE key from its credential."""
    try:
        _, _, credential = decode_chain(record.credential)
    except Malformed:
        return KnownDoor(record.peer, record.door, None, record.name)
    return KnownDoor(record.peer, record.door, credential.curve, record.name, record.data_port)


class Contacts:
    """The peers through which this one can join the mesh, and the back-off between attempts."""

    def __init__(self, parameters: GossipParameters, rng: random.Random, outbox: Outbox) -> None:
        self._parameters = parameters
        self._rng = rng
        self._outbox = outbox
        self.given: dict[bytes, Contact] = {}
        """The contacts that `Join` commands have given, by id."""
        self.acquaintances: dict[bytes, Signed] = {}
        """The records of members, by id, as they are on disk."""
        self.stopped: dict[bytes, Signed] = {}
        """The stored leaving records of former acquaintances that may return."""
        self._doors: dict[bytes, str] = {}
        self._unmet_until = NEVER
        """When the members from before the restart are forgotten, unless they are heard of."""
        self._tried = 0
        self.wanted = False
        self.due = NEVER
        """When the next attempt to join is due."""
        self._wait_ns = parameters.join_retry_ns

    def add(self, contacts: Iterable[Contact]) -> None:
        """Add contacts to join through, and drop the oldest beyond `CONTACTS_LIMIT`."""
        for contact in contacts:
            self.given.pop(contact.peer, None)
            self.given[contact.peer] = contact
        for peer in list(self.given)[: max(0, len(self.given) - CONTACTS_LIMIT)]:
            del self.given[peer]

    def remember(self, record: MemberRecord, envelope: Signed) -> None:
        """Store a member's record on disk, if the member is new or its address has changed."""
        peer = record.peer
        if self._doors.get(peer) == record.door:
            return
        if peer not in self.acquaintances and len(self.acquaintances) >= ACQUAINTANCES_LIMIT:
            self.forget_member(peer)  # Its leaving record is out of date.
            return
        self.restore(record, envelope)
        self._outbox.persist(AcquaintanceMade(envelope))

    def left(self, record: MemberRecord, envelope: Signed) -> None:
        """Replace a member's stored record by its leaving record, or delete it after a drain."""
        peer = record.peer
        if record.for_good:
            self.forget_member(peer)
        elif peer in self.acquaintances or self.stopped.get(peer, envelope) != envelope:
            self.restore(record, envelope)
            self._outbox.persist(AcquaintanceMade(envelope))
            if len(self.stopped) > ACQUAINTANCES_LIMIT:
                self.forget_member(next(iter(self.stopped)))

    def restore(self, record: MemberRecord, envelope: Signed) -> None:
        """File a record under the acquaintances or the stopped members, without persisting it."""
        if record.leaving:
            self.forget_member(record.peer, restoring=True)
            self.stopped[record.peer] = envelope
        else:
            self.stopped.pop(record.peer, None)
            self._doors[record.peer] = record.door
            self.acquaintances[record.peer] = envelope

    def on_disk(self) -> dict[bytes, Signed]:
        """Return the stored records of acquaintances and of stopped members, by id."""
        return self.acquaintances | self.stopped

    def names(self) -> dict[bytes, str]:
        """Return the names of the members whose records are stored, by id."""
        return {peer: _record_decoder.decode(e.body).name for peer, e in self.on_disk().items()}

    def unmet(self, members: Container[bytes]) -> list[bytes]:
        """Return the peers whose records are stored, but which are not in `members`."""
        return [peer for peer in self.on_disk() if peer not in members]

    def forget_unmet(self, members: Container[bytes], is_alone: bool, now: Instant) -> None:
        """Forget the stored members that have not been heard of for `forget_after_ns`.

        The period starts again whenever this peer has no live member.
        """
        if is_alone:
            self._unmet_until = NEVER
        elif self._unmet_until == NEVER:
            self._unmet_until = now + self._parameters.forget_after_ns
        elif self._unmet_until <= now:
            self._unmet_until = NEVER
            for peer in self.unmet(members):
                self.forget_member(peer)
                self._outbox.emit(MemberForgotten(peer))

    def forget(self, peer: bytes) -> None:
        """Stop trying to join through a peer: drop its contact, and delete its stored record."""
        self.given.pop(peer, None)
        self.forget_member(peer)

    def forget_member(self, peer: bytes, restoring: bool = False) -> None:
        """Delete a member's stored record. With `restoring`, the deletion is not persisted."""
        self._doors.pop(peer, None)
        stored = self.acquaintances.pop(peer, None) or self.stopped.pop(peer, None)
        if stored is not None and not restoring:
            self._outbox.persist(AcquaintanceLost(peer))

    def door(self, peer: bytes) -> KnownDoor | None:
        """Return the address of a contact or an acquaintance, or None if the peer is neither."""
        contact, envelope = self.given.get(peer), self.acquaintances.get(peer)
        if contact is not None:
            name = "" if envelope is None else _record_decoder.decode(envelope.body).name
            return KnownDoor(contact.peer, contact.door, contact.curve, name)
        if envelope is None:
            return None
        # The peer may have restarted, which keeps its handshake port but changes its data port.
        known = door_of(_record_decoder.decode(envelope.body))
        return KnownDoor(known.peer, known.door, known.curve, known.name)

    def begin(self, now: Instant) -> None:
        """Make an attempt to join due at once, and reset the back-off.

        The first call also reports the members that are remembered from the previous boot.
        """
        if not self.wanted and (names := self.names()):
            self._outbox.emit(MembersRemembered(tuple(names.items())))
            for peer in self.stopped:
                self._outbox.emit(DepartureLearned(peer))
        self.wanted = True
        self.due = now
        self._wait_ns = self._parameters.join_retry_ns

    def settle(self, now: Instant) -> None:
        """Keep an attempt to join scheduled while no member is live, if there is a peer to try."""
        if not self.wanted or not (self.given or self.acquaintances):
            self.due = NEVER
        elif self.due == NEVER:
            self._wait_ns = self._parameters.join_retry_ns
            self.due = now + self._wait_ns

    def attempt(self, now: Instant, met: Container[bytes] = ()) -> list[bytes]:
        """Return the peers to try if an attempt to join is due, and double the back-off.

        They are the next contacts in turn, and a random sample of the acquaintances, apart from
        those that this peer has `met` already.
        """
        if now < self.due:
            return []
        self.due = now + self._wait_ns
        self._wait_ns = min(self._wait_ns * 2, self._parameters.join_retry_limit_ns)
        given = [peer for peer in self.given if peer not in met]
        first = self._tried % len(given) if len(given) > AT_ONCE else 0
        self._tried += AT_ONCE
        others = [peer for peer in self.acquaintances if peer not in self.given and peer not in met]
        some = self._rng.sample(others, min(AT_ONCE, len(others)))
        return [*(given[first:] + given[:first])[:AT_ONCE], *some]

    def check(self) -> None:
        """Assert that the contacts and the stored records are bounded."""
        assert len(self.acquaintances) <= ACQUAINTANCES_LIMIT, "gossip-acquaintances-bounded"
        assert len(self.stopped) <= ACQUAINTANCES_LIMIT, "gossip-acquaintances-bounded"
        assert len(self.given) <= CONTACTS_LIMIT, "gossip-contacts-bounded"
