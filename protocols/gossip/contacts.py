"""Joining: whom a peer that knows no live member turns to, and when.

These are contacts that it was told of, and *acquaintances*: members that it remembers on
disk, so that it finds the mesh again after a restart. None of them counts as a member
before it is heard of.

A member that has stopped without being drained stays on disk too, until it is forgotten. Nobody
turns to it, but it may come back with tasks that only its disk holds.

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

ACQUAINTANCES_AT_ONCE = 8

_record_decoder = msgspec.msgpack.Decoder(MemberRecord)


class KnownDoor(msgspec.Struct, frozen=True):
    """Where a peer can be met; `curve` is None where its credential does not say."""

    peer: bytes
    door: str
    curve: bytes | None
    name: str = ""
    data_port: int = 0


def door_of(record: MemberRecord) -> KnownDoor:
    """The door of a record, with the CURVE key that its credential names."""
    try:
        _, _, credential = decode_chain(record.credential)
    except Malformed:
        return KnownDoor(record.peer, record.door, None, record.name)
    return KnownDoor(record.peer, record.door, credential.curve, record.name, record.data_port)


class Contacts:
    """Contacts and acquaintances, and the time of the next attempt while this peer is alone."""

    def __init__(self, parameters: GossipParameters, rng: random.Random, outbox: Outbox) -> None:
        self._parameters = parameters
        self._rng = rng
        self._outbox = outbox
        self.given: dict[bytes, Contact] = {}
        """Peers that this one was told of."""
        self.acquaintances: dict[bytes, Signed] = {}
        """The records of members, by id, as they are on disk."""
        self.stopped: dict[bytes, Signed] = {}
        """The leaving records of former acquaintances that may return, as they are on disk."""
        self._doors: dict[bytes, str] = {}
        self._unmet_until = NEVER
        """When the members from before the restart are forgotten, unless they are heard of."""
        self.wanted = False
        self.due = NEVER
        """The next attempt."""
        self._wait_ns = parameters.join_retry_ns

    def add(self, contacts: Iterable[Contact]) -> None:
        """Keeps contacts; the newest ones where there are too many."""
        for contact in contacts:
            self.given.pop(contact.peer, None)
            self.given[contact.peer] = contact
        for peer in list(self.given)[: max(0, len(self.given) - CONTACTS_LIMIT)]:
            del self.given[peer]

    def remember(self, record: MemberRecord, envelope: Signed) -> None:
        """Writes a member down that is new, or has moved."""
        peer = record.peer
        if self._doors.get(peer) == record.door:
            return
        if peer not in self.acquaintances and len(self.acquaintances) >= ACQUAINTANCES_LIMIT:
            self.forget_member(peer)  # Its leaving record is out of date.
            return
        self.restore(record, envelope)
        self._outbox.persist(AcquaintanceMade(envelope))

    def left(self, record: MemberRecord, envelope: Signed) -> None:
        """Replaces what is on disk of a member by its leaving record, or drops a drained one."""
        peer = record.peer
        if record.for_good:
            self.forget_member(peer)
        elif peer in self.acquaintances or self.stopped.get(peer, envelope) != envelope:
            self.restore(record, envelope)
            self._outbox.persist(AcquaintanceMade(envelope))
            if len(self.stopped) > ACQUAINTANCES_LIMIT:
                self.forget_member(next(iter(self.stopped)))

    def restore(self, record: MemberRecord, envelope: Signed) -> None:
        """Takes back what was on disk."""
        if record.leaving:
            self.forget_member(record.peer, restoring=True)
            self.stopped[record.peer] = envelope
        else:
            self.stopped.pop(record.peer, None)
            self._doors[record.peer] = record.door
            self.acquaintances[record.peer] = envelope

    def on_disk(self) -> dict[bytes, Signed]:
        """The records of acquaintances and of stopped members, by id."""
        return self.acquaintances | self.stopped

    def names(self) -> dict[bytes, str]:
        """The names of the members that are on disk, by id."""
        return {peer: _record_decoder.decode(e.body).name for peer, e in self.on_disk().items()}

    def unmet(self, members: Container[bytes]) -> list[bytes]:
        """The members from before the restart that have not been heard of since."""
        return [peer for peer in self.on_disk() if peer not in members]

    def forget_unmet(self, members: Container[bytes], is_alone: bool, now: Instant) -> None:
        """Forgets unmet members after as long as dead ones. Time spent alone does not count."""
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
        """It is not to be turned to any more, whoever named it."""
        self.given.pop(peer, None)
        self.forget_member(peer)

    def forget_member(self, peer: bytes, restoring: bool = False) -> None:
        """Drops what is on disk of a member that was drained, or forgotten."""
        self._doors.pop(peer, None)
        stored = self.acquaintances.pop(peer, None) or self.stopped.pop(peer, None)
        if stored is not None and not restoring:
            self._outbox.persist(AcquaintanceLost(peer))

    def door(self, peer: bytes) -> KnownDoor | None:
        """Where a contact or an acquaintance can be met."""
        contact, envelope = self.given.get(peer), self.acquaintances.get(peer)
        if contact is not None:
            name = "" if envelope is None else _record_decoder.decode(envelope.body).name
            return KnownDoor(contact.peer, contact.door, contact.curve, name)
        if envelope is None:
            return None
        # It may have started again since: its door stays where it is, its data port does not.
        known = door_of(_record_decoder.decode(envelope.body))
        return KnownDoor(known.peer, known.door, known.curve, known.name)

    def begin(self, now: Instant) -> None:
        """Tries at once. The first time, it also reports who is remembered from the last start."""
        if not self.wanted and (names := self.names()):
            self._outbox.emit(MembersRemembered(tuple(names.items())))
            for peer in self.stopped:
                self._outbox.emit(DepartureLearned(peer))
        self.wanted = True
        self.due = now
        self._wait_ns = self._parameters.join_retry_ns

    def settle(self, now: Instant) -> None:
        """No member is live: goes on trying, or begins again, where there is somebody to try."""
        if not self.wanted or not (self.given or self.acquaintances):
            self.due = NEVER
        elif self.due == NEVER:
            self._wait_ns = self._parameters.join_retry_ns
            self.due = now + self._wait_ns

    def attempt(self, now: Instant) -> list[bytes]:
        """Return the contacts that are due for a connection attempt."""
        if now < self.due:
            return []
        self.due = now + self._wait_ns
        self._wait_ns = min(self._wait_ns * 2, self._parameters.join_retry_limit_ns)
        others = [peer for peer in self.acquaintances if peer not in self.given]
        some = self._rng.sample(others, min(ACQUAINTANCES_AT_ONCE, len(others)))
        return [*self.given, *some]

    def check(self) -> None:
        """Asserts that contacts and acquaintances are bounded."""
        assert len(self.acquaintances) <= ACQUAINTANCES_LIMIT, "gossip-acquaintances-bounded"
        assert len(self.stopped) <= ACQUAINTANCES_LIMIT, "gossip-acquaintances-bounded"
        assert len(self.given) <= CONTACTS_LIMIT, "gossip-contacts-bounded"
