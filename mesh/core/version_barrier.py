"""Keeps the formats of a mesh version away from peers that could still go back to an older release.

Any message may carry new formats inside, such as rows in a Raft entry. So all messages for a member
wait until its record shows that it has stored this peer's version. Only gossip passes, because that
is how the member learns of the version. The protocols treat a message that waits too long as lost.

Invariants:
    formats-wait-for-their-version: no record is stored, and no message is sent, whose kind is newer
        than the active version.
    held-messages-bounded: the messages that wait for members to reach a version have a limit.
"""

from collections import deque

import msgspec

from mesh.core.admission import Admitted
from protocols.effects import Broadcast, Effect, Persist, Send
from protocols.gossip.gossip import Gossip
from protocols.gossip.messages import KINDS as GOSSIP_KINDS
from protocols.gossip.messages import MemberRecord
from protocols.machine import SECOND_NS, Instant
from protocols.versions import INTRODUCED, ActiveVersion, Software
from protocols.wire import Signed, tag_of

HELD_LIMIT = 1024
"""The most messages that wait for one member. The oldest is dropped first."""
HELD_MEMBERS_LIMIT = 256
HELD_NS = 5 * SECOND_NS
PASSING = frozenset(tag_of(kind) for kind in GOSSIP_KINDS).difference(INTRODUCED)


def _name_of(value: msgspec.Struct) -> object:
    return value.domain if isinstance(value, Signed) else value.__struct_config__.tag


class VersionBarrier:
    """Applies the active version to what a core stores, sends and receives.

    Attributes:
        software: What this peer runs.
        has_version: This peer is not joining, so members may have a lower version than it has.
        has_inactive_formats: This release knows formats that it may not use yet.
        level: Members that are known to have this version and to support it. The core clears this
            before each input of gossip, which alone changes their records.
        held: The messages that wait for each member, and when each is dropped.
    """

    def __init__(self, software: Software, version: ActiveVersion, gossip: Gossip) -> None:
        self._version = version
        self._gossip = gossip
        self.held: dict[bytes, deque[tuple[Instant, Send]]] = {}
        self.level: set[bytes] = set()
        self.change(software)

    def change(self, software: Software) -> None:
        """Switch to this peer's new `Software`, whose active version is already on disk."""
        assert software.written >= self._version.number, "the active version never falls"
        self.software = software
        self.level.clear()
        self._version.number = software.written
        self.has_version = software.supports(software.active)
        self.has_inactive_formats = any(map(self._version.forbids, INTRODUCED))

    def check_formats(self, effects: tuple[Effect, ...]) -> None:
        """Assert that a machine has asked for nothing that the previous release could not read."""
        for effect in effects:
            if isinstance(effect, Persist | Send | Broadcast):
                name = _name_of(effect.record if isinstance(effect, Persist) else effect.message)
                assert not self._version.forbids(name), f"formats-wait-for-their-version: {name}"

    def admits(self, link: bytes, admitted: Admitted) -> bool:
        """Return False for a kind that is too new, and for a peer whose release does not fit."""
        if admitted.kind is MemberRecord:
            return self.software.works_with(admitted.message.message.software)
        if self.has_inactive_formats and self._version.forbids(tag_of(admitted.kind)):
            return False
        if link in self.level or not self.has_version:
            return True
        record = self._gossip.record_of(link)
        return record is None or self.software.works_with(record.software)

    def release(self, effects: list[Effect], now: Instant) -> list[Effect]:
        """Return the effects that may leave, preceded by held messages that may now be sent."""
        released: list[Effect] = []
        for peer, held in list(self.held.items()):
            while held and held[0][0] <= now:
                held.popleft()
            if not held or self._is_level(peer):
                released += [send for _, send in self.held.pop(peer)]
        for effect in effects:
            if not isinstance(effect, Send | Broadcast) or _name_of(effect.message) in PASSING:
                released.append(effect)
                continue
            for send in self._sends_of(effect):
                if self._is_level(send.to):
                    released.append(send)
                elif send.to in self.held or len(self.held) < HELD_MEMBERS_LIMIT:
                    held = self.held.setdefault(send.to, deque(maxlen=HELD_LIMIT))
                    held.append((now + HELD_NS, send))
        return released

    def may_have_to_wait(self, effects: list[Effect]) -> bool:
        """Return False if `release` would hold none of the effects, as in nearly every step."""
        for effect in effects:
            if type(effect) is Send:
                if effect.to not in self.level and not self._is_level(effect.to):
                    return True
            elif type(effect) is Broadcast:
                return True
        return False

    def _sends_of(self, effect: Send | Broadcast) -> list[Send]:
        if isinstance(effect, Send):
            return [effect]
        return [Send(peer, effect.message) for peer in self._gossip.alive()]

    def _is_level(self, peer: bytes) -> bool:
        record = self._gossip.record_of(peer)
        if record is None or record.software.active < self.software.active:
            return False
        if self.software.works_with(record.software):
            self.level.add(peer)
        return True
