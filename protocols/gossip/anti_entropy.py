"""Push-pull: two peers compare digests and send what the other lacks.

Push-pull repairs what rumours missed, and brings newcomers up to date. This module also tells dead
members that they were declared dead, so that those that are alive refute it.
"""

import random
from collections.abc import Iterable

import msgspec

from protocols.gossip.drains import Drains
from protocols.gossip.failure_detector import FailureDetector, Pinger
from protocols.gossip.members import ALIVE, DEAD, LEFT, SUSPECT, Member, Roster
from protocols.gossip.messages import (
    AskRecords,
    Digest,
    DrainedPeers,
    Listing,
    MemberVersion,
    News,
)
from protocols.gossip.own_record import OwnRecord
from protocols.gossip.parameters import (
    DELTA_BYTES_LIMIT,
    FETCHED_BYTES_LIMIT,
    LINK_MEMORY_LIMIT,
    GossipParameters,
)
from protocols.machine import Instant
from protocols.outbox import Outbox
from protocols.versions import JOINING
from protocols.wire import Signed, encode

JITTER_PERCENT = 20


class AntiEntropy:
    """Exchanges digests with other members, and keeps pinging dead members to heal splits."""

    def __init__(
        self,
        parameters: GossipParameters,
        rng: random.Random,
        roster: Roster,
        own: OwnRecord,
        detector: FailureDetector,
        pinger: Pinger,
        drains: Drains,
        outbox: Outbox,
    ) -> None:
        self._parameters = parameters
        self._rng = rng
        self._roster = roster
        self._own = own
        self._detector = detector
        self._pinger = pinger
        self._drains = drains
        self._outbox = outbox
        self._answered_at: dict[tuple[str, bytes], Instant] = {}
        self._fetched_bytes: dict[bytes, int] = {}
        """How much each member has been sent on request in this probe interval."""
        self._stranger_at: Instant = 0
        self._next_at: Instant | None = None
        self._compared_at: Instant | None = None

    # Asking

    def digest(self, reply_wanted: bool) -> Digest:
        """Build a digest of every member's incarnation and state, including this peer's own.

        A leaving record is sent only to a peer whose digest lists its member, or forgotten members
        would circulate for ever. So the digest also lists the stored members that have not been
        heard of since the restart, as dead at incarnation 0.
        """
        versions = [
            MemberVersion(peer, member.incarnation, int(member.state))
            for peer, member in self._roster.members.items()
        ]
        mine = self._own.record
        if mine is not None:
            state = LEFT if mine.leaving else ALIVE
            versions.append(MemberVersion(mine.peer, mine.incarnation, int(state)))
        versions += [MemberVersion(peer, 0, int(DEAD)) for peer in self._roster.unmet()]
        statements = tuple(self._roster.trust.statements)
        return Digest(tuple(versions), reply_wanted, statements, self._drains.checksum)

    def introduce(self, peer: bytes) -> None:
        """Send this peer's record and digest to a peer that may not know it yet."""
        if self._own.envelope is not None:
            self._outbox.send(peer, self._own.envelope)
            self._outbox.send(peer, self.digest(reply_wanted=True))

    def push_pull(self, absent: Iterable[bytes], now: Instant) -> None:
        """Send a digest to a random member, if the periodic push-pull is due.

        This peer then also introduces itself to one of `absent`, the contacts that are not live
        members.
        """
        if self._next_at is None:
            self._schedule(now)
        elif now >= self._next_at:
            self._schedule(now)
            rings = self._roster.rings
            near = list(filter(self._roster.is_direct, rings.neighbours()))
            if near := [rings.stranger] if rings.stranger else near:
                self._outbox.send(self._rng.choice(near), self.digest(reply_wanted=True))
            unknown = list(absent)
            if unknown:
                self.introduce(self._rng.choice(unknown))

    def meet_stranger(self, now: Instant) -> None:
        """Ping a random live member, and a random dead one, if it is time to in a large mesh.

        The ack shows whether this peer's neighbours have kept news from it.
        """
        roster, interval_ns = self._roster, self._parameters.stranger_interval_ns
        if not roster.rings.is_sparse:
            self._stranger_at = 0
            return
        if not self._stranger_at:
            self._stranger_at = now + self._rng.randrange(interval_ns)
        if now < self._stranger_at:
            return
        self._stranger_at = now + interval_ns
        if direct := list(filter(roster.is_direct, roster.alive())):
            roster.rings.stranger = stranger = self._rng.choice(direct)
            self._pinger.ping(stranger, self._pinger.nonce(), suspected=False)
        if dead := [member for member in roster.lost() if member.state is DEAD]:
            self._retry(self._rng.choice(dead))

    def views_differ(self, peer: bytes, now: Instant) -> None:
        """Start a rate-limited push-pull with a member whose view checksum differs from ours."""
        pause = self._parameters.views_ns(self._roster.population())
        if self._compared_at is None or now - self._compared_at >= pause:
            self._compared_at = now
            self._outbox.send(peer, self.digest(reply_wanted=True))

    def ask_about_suspects(self, now: Instant) -> None:
        """Start a push-pull to fetch missed accusations, if a silent suspect is not yet dead."""
        if not self._detector.is_undecided(now):
            return
        others = [p for p in self._roster.rings.neighbours() if not self._roster.is_suspect(p)]
        if others and self._roster.rings.is_sparse:
            self.views_differ(self._rng.choice(others), now)
        elif others:
            self._outbox.send(self._rng.choice(others), self.digest(reply_wanted=True))

    def ask_to_send_back(self, name: bytes, envelope: Signed) -> None:
        """Ask a few members to confirm a statement: send it, and then a digest that omits it.

        A member answers that digest with the statement, which it sends only once it has stored it.
        A complete digest would get no answer from a member that knows the same as this peer.
        """
        digest = self.digest(reply_wanted=False)
        others = tuple(each for each in digest.statements if each != name)
        digest = msgspec.structs.replace(digest, statements=others)
        alive = self._roster.alive()
        for peer in self._rng.sample(alive, min(len(alive), self._parameters.fan_out)):
            self._outbox.send(peer, envelope)
            self._outbox.send(peer, digest)

    def _schedule(self, now: Instant) -> None:
        interval = self._parameters.push_pull_ns(self._roster.population())
        spread = interval * JITTER_PERCENT // 100
        self._next_at = now + interval - spread + self._rng.randrange(2 * spread + 1)

    def retry_lost(self, now: Instant) -> None:
        """Ping dead members and send them their accusation, with back-off, so live ones refute."""
        due = [
            member
            for member in self._roster.lost()
            if member.state is DEAD and member.retry_at <= now
        ]
        due.sort(key=lambda member: (member.retry_at, member.peer))
        for member in due[: self._parameters.lost_retries_per_interval]:
            limit = self._parameters.lost_retry_limit_ns
            member.retry_at = now + member.retry_after_ns
            member.retry_after_ns = min(2 * member.retry_after_ns, limit)
            self._retry(member)

    def _retry(self, member: Member) -> None:
        self._pinger.ping(member.peer, self._pinger.nonce(), suspected=True)
        self._send_death_evidence(member)

    def answer_lost(self, member: Member, now: Instant) -> None:
        """Send a member that is recorded as dead or left the evidence, so that it can refute."""
        if self._may_answer("lost", member.peer, now):
            if member.state is DEAD:
                self._send_death_evidence(member)
            elif member.state is LEFT:
                self._outbox.send(member.peer, member.envelope)

    def _send_death_evidence(self, member: Member) -> None:
        """Send a dead member its own newest record, and then an accusation of that incarnation.

        If the member runs on an older copy of its disk, it does not know this incarnation. Without
        the record, it would ignore the accusation as false.
        """
        self._outbox.send(member.peer, member.envelope)
        self._outbox.send(member.peer, member.evidence[0])

    def show_record(self, link: bytes, now: Instant) -> None:
        """Send this peer's current record to a peer that seems to have an older one."""
        if self._own.envelope is not None and self._may_answer("record", link, now):
            self._outbox.send(link, self._own.envelope)

    def show_listing(self, link: bytes, digest: bytes, now: Instant) -> None:
        """Answer an `AskListing` with this peer's skills, if `digest` is that of its listing."""
        is_present = self._own.record is not None and self._own.record.listing == digest
        if is_present and self._may_answer(digest.hex(), link, now):
            self._outbox.send(link, Listing(encode(self._own.skills)))

    def show_records(self, link: bytes, request: AskRecords) -> None:
        """Send a live member the records that it has asked for, up to `FETCHED_BYTES_LIMIT`."""
        sent = self._fetched_bytes.get(link, 0)
        for peer in request.members:
            if sent < FETCHED_BYTES_LIMIT and (member := self._roster.members.get(peer)):
                sent += len(member.envelope.body)
                self._outbox.send(link, member.envelope)
        self._fetched_bytes[link] = sent

    def ask_unknown(self, link: bytes, now: Instant) -> None:
        """Send a digest to an unknown peer that has pinged, to get its record.

        It is rate-limited.
        """
        if self._may_answer("unknown", b"", now):
            self._outbox.send(link, self.digest(reply_wanted=True))

    def member_returned(self, peer: bytes, now: Instant) -> None:
        """Start a push-pull with a member that is back after it was dead or had left.

        It may know all the members on the other side of a network split.
        """
        if self._may_answer("returned", b"", now):
            self._outbox.send(peer, self.digest(reply_wanted=True))

    # Answering

    def answer(self, link: bytes, digest: Digest, now: Instant) -> None:
        """Answer a digest with what `link` lacks, and then with this peer's digest if it is wanted.

        If both peers know the same, which is the usual case, nothing is sent.
        """
        if not self._may_answer("digest" if digest.reply_wanted else "reply", link, now):
            return
        mine = self.digest(reply_wanted=False)
        theirs = {version.peer: version for version in digest.members}
        is_same = theirs == {version.peer: version for version in mine.members}
        has_same_drains = digest.drains == mine.drains
        if is_same and has_same_drains and sorted(digest.statements) == sorted(mine.statements):
            return
        self._reconcile_own_version(link, theirs.get(self._roster.me), now)
        if self._drains.entries and not has_same_drains:
            self._outbox.send(link, DrainedPeers(self._drains.entries))
        budget = DELTA_BYTES_LIMIT
        for envelope in self._roster.trust.lacking(digest.statements):
            if budget <= 0:
                break
            budget -= len(envelope.body)
            self._outbox.send(link, envelope)
        members = list(self._roster.members.values())
        takes_ids, ids = self._takes_ids(link), []
        start = self._rng.randrange(len(members)) if members else 0
        for member in members[start:] + members[:start]:
            if member.peer == link:
                if link in theirs and theirs[link].incarnation < member.incarnation:
                    # The peer runs on an older copy of its disk. Only its own newer record makes it
                    # raise its incarnation.
                    self._outbox.send(link, member.envelope)
                continue
            lacking = self._lacking(member, theirs.get(member.peer), now)
            if takes_ids and lacking and member.state is ALIVE:
                ids.append(MemberVersion(member.peer, member.incarnation, int(ALIVE)))
                continue
            for envelope in lacking:
                if budget <= 0:
                    break
                budget -= len(envelope.body)
                self._outbox.send(link, envelope)
        if ids:
            self._outbox.send(link, News(tuple(ids)))
        if digest.reply_wanted:
            self._outbox.send(link, self.digest(reply_wanted=False))

    def _takes_ids(self, link: bytes) -> bool:
        """Return whether a peer fetches records, so that several answers bring each only once."""
        member = self._roster.present(link)
        if member is None or not self._roster.rings.forwards:
            return False
        return member.record.software.active > JOINING

    def _reconcile_own_version(
        self, link: bytes, version: MemberVersion | None, now: Instant
    ) -> None:
        """Send this peer's record if a digest lacks it, or refute if the digest suspects it."""
        mine, envelope = self._own.record, self._own.envelope
        if mine is None or envelope is None:
            return
        if version is None or version.incarnation < mine.incarnation:
            self._outbox.send(link, envelope)
        elif version.incarnation == mine.incarnation and version.state in (SUSPECT, DEAD):
            self._own.refute(version.incarnation, now)

    def _lacking(
        self, member: Member, version: MemberVersion | None, now: Instant
    ) -> tuple[Signed, ...]:
        """Return the record and accusations of `member` that a peer with `version` lacks.

        If that peer suspects a member that is alive here, this peer starts watching the member.
        """
        if version is None:
            return (member.envelope, *member.accusations) if member.present else ()
        if version.incarnation < member.incarnation:
            if member.state is DEAD and version.state in (DEAD, LEFT):
                return ()
            return (member.envelope, *member.accusations)
        if version.incarnation > member.incarnation:
            return ()
        if version.state == ALIVE or (version.state == SUSPECT and member.state is DEAD):
            return member.accusations
        if version.state in (SUSPECT, DEAD) and member.state is ALIVE:
            self._detector.watch(member.peer, now)
        return ()

    def forget_answers(self, now: Instant) -> None:
        """Drop the rate limiter's entries that are too old to suppress another reply."""
        self._fetched_bytes.clear()
        old = now - self._parameters.digest_interval_ns
        self._answered_at = {key: at for key, at in self._answered_at.items() if at > old}

    def _may_answer(self, what: str, link: bytes, now: Instant) -> bool:
        """Allow one reply of each kind per link in `digest_interval_ns`, and record this one."""
        key = (what, link)
        last = self._answered_at.get(key)
        if last is not None and now - last < self._parameters.digest_interval_ns:
            return False
        self._answered_at.pop(key, None)
        self._answered_at[key] = now
        if len(self._answered_at) > LINK_MEMORY_LIMIT:
            del self._answered_at[next(iter(self._answered_at))]
        return True

    def check(self) -> None:
        """Assert that the rate limiter's table is bounded."""
        assert len(self._answered_at) <= LINK_MEMORY_LIMIT, "gossip-link-memory-bounded"
