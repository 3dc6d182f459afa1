"""This peer's own member record: announcing it, refuting accusations, and leaving.

A member raises its incarnation when it starts, when its record changes, and when it is accused. It
reserves these numbers on disk. If it has lost them with its disk, the others send it its newest
record, and it continues above that.
"""

import msgspec

from mesh.definitions.quantities import size_text
from protocols.errors import Refused
from protocols.gossip.commands import Advertise
from protocols.gossip.held_keys import HeldKeys
from protocols.gossip.listings import digest_of, excess_of, fits_record, listing_decoder
from protocols.gossip.local_health import LocalHealth
from protocols.gossip.messages import MemberRecord
from protocols.gossip.parameters import INCARNATION_LIMIT, GossipParameters
from protocols.gossip.records import IncarnationsReserved
from protocols.identity import Keyring
from protocols.machine import NEVER, Instant
from protocols.outbox import Outbox
from protocols.signals import SkillAdvert
from protocols.wire import SIGNED_BODY_LIMIT, Signed, encode, seal


class Incarnations:
    """This peer's current incarnation (0 before the first), and the highest reserved one.

    A peer never uses an incarnation twice, however often it restarts, because it reserves them on
    disk in blocks. The core syncs a reservation before it sends any message of the step that first
    uses the block. So the stored reservation bounds every incarnation that the peer can have
    announced.
    """

    def __init__(self, block: int) -> None:
        self._block = block
        self.present = 0
        self.reserved = 0

    def restore(self, reserved: int) -> None:
        """Continue above the incarnations that an earlier boot reserved."""
        self.reserved = max(self.reserved, reserved)
        self.present = self.reserved

    def raise_above(self, seen: int, outbox: Outbox) -> int:
        """Advance to an incarnation above both the current one and `seen`, and return it.

        A new block is reserved on disk if the current block is used up.
        """
        following = max(self.present, seen) + 1
        assert following <= INCARNATION_LIMIT, "this identity has used up its incarnations"
        if following > self.reserved:
            self.reserved = following + self._block - 1
            outbox.persist(IncarnationsReserved(self.reserved), sync=True)
        self.present = following
        return following


_record_decoder = msgspec.msgpack.Decoder(MemberRecord)


class OwnRecord:
    """Maintains and signs this peer's member record, which is None until the first `Advertise`."""

    def __init__(
        self,
        keyring: Keyring,
        credential: bytes,
        boot: int,
        parameters: GossipParameters,
        health: LocalHealth,
        outbox: Outbox,
    ) -> None:
        self._keyring = keyring
        self.credential = credential
        self._held: HeldKeys | None = None
        self._boot = boot
        self._parameters = parameters
        self._health = health
        self._outbox = outbox
        self.incarnations = Incarnations(parameters.incarnation_block)
        self.record: MemberRecord | None = None
        self.skills: tuple[SkillAdvert, ...] = ()
        """All of this peer's skills, even if its record has only their digest."""
        self.envelope: Signed | None = None
        self.left = False
        self._refuted_at: Instant | None = None
        self.due = NEVER
        """When a refutation that the rate limit has delayed is due."""
        self._refute_above = 0
        self._interval_ns = parameters.refutation_interval_ns
        self._health_worsened_at: Instant | None = None

    def refuse_after_leaving(self) -> None:
        """Refuse a command if this peer has left the mesh.

        Raises:
            Refused: ``Left``.
        """
        if self.left:
            raise Refused("Left", "this peer has left the mesh; start it again to rejoin")

    def refuse_unfit(self, command: Advertise) -> None:
        """Check that the record for an `Advertise` would fit the limits, without announcing it.

        Raises:
            Refused: ``TooLarge``.
        """
        if excess := excess_of(command.skills, command.labels):
            raise Refused("TooLarge", excess)
        draft = self._draft(command, incarnation=2**62)
        body = encode(draft)
        why = size_text(len(body), SIGNED_BODY_LIMIT) if len(body) > SIGNED_BODY_LIMIT else ""
        try:
            # Decode it as the other peers will. A record that they cannot decode would cost this
            # peer its membership.
            _record_decoder.decode(body)
            if draft.listing:
                listing_decoder.decode(encode(command.skills))
        except msgspec.ValidationError as error:
            why = str(error)
        if why:
            raise Refused(
                "TooLarge",
                f"this peer's member record is too large ({why}): the limits are "
                f"{size_text(SIGNED_BODY_LIMIT)} and a maximum length of names and versions; host "
                "fewer skills here, or shorten their names",
            )

    def advertise(self, command: Advertise) -> bool:
        """Sign a new record with a higher incarnation. Return False if nothing has changed."""
        old = self.record
        if old is not None and old == self._draft(command, old.incarnation):
            return False
        self.skills = command.skills
        self._announce(self._draft(command, self.incarnations.raise_above(0, self._outbox)))
        return True

    def _draft(self, command: Advertise, incarnation: int) -> MemberRecord:
        skills, listing = command.skills, b""
        if not fits_record(skills, command.labels):
            skills, listing = (), digest_of(encode(skills))
        return MemberRecord(
            peer=self._keyring.peer,
            incarnation=incarnation,
            leaving=False,
            name=command.name,
            door=command.door,
            boot=self._boot,
            skills=skills,
            credential=self.credential,
            labels=command.labels,
            data_port=command.data_port,
            software=command.software,
            listing=listing,
            relays=command.relays,
            held=self._held,
            retention_ms=command.retention_ms,
        )

    def _announce(self, record: MemberRecord) -> None:
        self.record = record
        self.envelope = seal(self._keyring, record)

    def _renew(self, seen: int, leaving: bool) -> None:
        """Sign the current record again, with an incarnation above the current one and `seen`."""
        old = self.record
        assert old is not None, "only an announced record is renewed"
        incarnation = self.incarnations.raise_above(seen, self._outbox)
        self._announce(msgspec.structs.replace(old, incarnation=incarnation, leaving=leaving))

    def show(self, credential: bytes) -> None:
        """Put a newer credential into this peer's record, and raise its incarnation."""
        self.credential = credential
        if self.record is not None and not self.left:
            self.record = msgspec.structs.replace(self.record, credential=credential)
            self._renew(0, leaving=False)

    def show_keys(self, held: HeldKeys) -> None:
        """List the keys of this peer's folder in its record. A change raises the incarnation."""
        self._held, old = held, self.record
        if old is not None and not self.left and old.held != held:
            self.record = msgspec.structs.replace(old, held=held)
            self._renew(0, leaving=False)

    def leave(self, for_good: bool) -> None:
        """Mark this peer as having left, and sign a leaving record with a higher incarnation."""
        self.left = True
        if self.record is not None:
            self.record = msgspec.structs.replace(self.record, for_good=for_good)
            self._renew(0, leaving=True)

    def refute(self, seen: int, now: Instant) -> bool:
        """Refute an accusation of incarnation `seen`, by announcing a higher incarnation.

        Return True if the new record was signed at once. Refutations are rate-limited, so that
        false accusers cannot make this peer flood the mesh. The interval grows while refutations
        follow each other, and a delayed one is announced at `due`. The shortest suspicion timeout
        is three times the longest interval.
        """
        if self.record is None or self.left or seen < self.record.incarnation:
            return False
        self._refute_above = max(self._refute_above, seen)
        if self._refuted_at is not None and now < self._refuted_at + self._interval_ns:
            self.due = self._refuted_at + self._interval_ns
            return False
        self._refute_now(now)
        return True

    def _refute_now(self, now: Instant) -> None:
        self._renew(self._refute_above, leaving=False)
        least, most = (
            self._parameters.refutation_interval_ns,
            self._parameters.refutation_interval_limit_ns,
        )
        follows = self._refuted_at is not None and now - self._refuted_at <= 2 * most
        self._interval_ns = min(2 * self._interval_ns, most) if follows else least
        self._refuted_at, self.due = now, NEVER
        calm = self._parameters.refutation_calm_ns
        if self._health_worsened_at is None or now - self._health_worsened_at >= calm:
            # A refutation worsens local health (Lifeguard IV-A), but only once in a period, so that
            # a peer that keeps accusing this one cannot slow it down.
            self._health_worsened_at = now
            self._health.apply(1)

    def wake(self, now: Instant) -> bool:
        """Announce a delayed refutation if it is due and still needed. Return True if so."""
        if self.left or now < self.due:
            return False
        assert self.record is not None, "only an announced record is refuted"
        if self.record.incarnation > self._refute_above:
            self.due = NEVER
            return False
        self._refute_now(now)
        return True

    def check(self) -> None:
        """Assert that the record has the current incarnation, and that it is reserved on disk."""
        if self.record is None:
            return
        assert self.record.incarnation == self.incarnations.present, "gossip-own-incarnation"
        assert self.incarnations.present <= self.incarnations.reserved, "gossip-reserved-first"
