"""The peers that could hold replicas, as gossip reports them.

Nothing here decides who leads or what is committed. It only guides where replicas are placed.
"""

from collections.abc import Callable, Container, Iterable

import msgspec

from protocols.machine import NEVER, SECOND_NS, Instant
from protocols.neighbours import NO_FORWARDING, Overlay
from protocols.partitions.membership.placement import Preferences, Site
from protocols.partitions.membership.sites import Holder, preferences_for
from protocols.partitions.routes import Route, peer_of
from protocols.signals import (
    HOME_ZONE_LABEL,
    ClocksJudged,
    MemberUp,
    host_of,
    takes_replicas,
    zone_of,
)

EVACUATIONS_LIMIT = 256
ASK_AGAIN_NS, ASK_AGAIN_MOST_NS = SECOND_NS, 600 * SECOND_NS
"""The first and the longest pause before a member that has not answered is asked again."""

Rights = Callable[[bytes], bool | None]
"""Says whether a peer's credential lets it hold replicas, or None if that is not known."""


def all_have_right(peer: bytes) -> bool:
    """Stand in for the credentials of a mesh in which every peer may hold replicas."""
    return True


def site_at(peer: bytes, door: str, labels: Iterable[str]) -> Site:
    """Return where a peer runs, according to its address and its labels."""
    return Site(peer, host_of(door), zone_of(labels))


class Member(msgspec.Struct):
    """A peer: where it runs, since when it is known to be up, and whether it takes replicas.

    Attributes:
        is_available: It has answered an announcement, so it has a store.
        home, joined_ms, has_slept: As in `Holder`.
        asked_at, ask_at: In a mesh that forwards, when it was first asked for that answer, and
            when it may be asked again.
    """

    name: str
    site: Site
    boot: int
    since: Instant
    is_available: bool = False
    is_outbound_only: bool = False
    takes_replicas: bool = True
    home: str = ""
    joined_ms: int = 0
    has_slept: bool = False
    asked_at: Instant = NEVER
    ask_at: Instant = 0


class Members:
    """The peers that are up, this one included, and those that are to be evacuated.

    Attributes:
        up: The peers that are up, by id.
        revoked: The peers that have been revoked.
        overlay: This peer's neighbours, and whether the mesh forwards.
        clocks: Whose clocks are fit for leading.
        unfit: The peers that should not lead, because they have a trouble, and how bad it is.
        voters: The peers that vote in each partition, in the order of their ids.
        voter_changes: Grows whenever those change.
        changes: Grows whenever something here changes that placement may depend on.
    """

    def __init__(
        self,
        revoked: Container[bytes],
        rights: Rights = all_have_right,
        overlay: Overlay = NO_FORWARDING,
    ) -> None:
        self.overlay = overlay
        self.up: dict[bytes, Member] = {}
        self.revoked = revoked
        self._rights = rights
        self.changes = 0
        self.clocks = ClocksJudged()
        self.unfit: dict[bytes, int] = {}
        self._evacuated_until: dict[bytes, Instant] = {}
        self._draining: dict[bytes, int] = {}
        """The peers that asked for their own evacuation, with the boot in which they did."""
        self._away: dict[bytes, tuple[Member, Instant]] = {}
        """The peers that are down, but count for their zones for a while or as long as they vote.
        So a restart does not change which zone is the larger."""
        self.voters: dict[int, list[bytes]] = {}
        self.voter_changes = 0
        self._votes: dict[bytes, int] = {}
        """In how many partitions each peer votes."""
        self._preferred: dict[bool, tuple[int, Preferences]] = {}
        self._down_since: dict[bytes, Instant] = {}
        """Since when the peers that are away, or that hold replicas, are known to be down."""

    def note_up(self, member: MemberUp, now: Instant) -> bool:
        """Note that a peer is up. Return whether it has restarted without being seen down."""
        self.changes += 1
        site = site_at(member.peer, member.door, member.labels)
        if self._draining.get(member.peer, member.boot) != member.boot:
            self._forget_evacuation(member.peer)
        known = self.up.get(member.peer)
        has_restarted = known is not None and known.boot != member.boot
        if known is None or has_restarted:
            before, known = self._known(member.peer), Member(member.name, site, member.boot, now)
            if before is not None:
                known.joined_ms, known.has_slept = before.joined_ms, before.has_slept
            self.up[member.peer] = known
            self._away.pop(member.peer, None)
            self._down_since.pop(member.peer, None)
        known.name, known.site = member.name, site
        known.home = zone_of(member.labels, HOME_ZONE_LABEL)
        known.is_outbound_only = member.is_outbound_only
        known.takes_replicas = takes_replicas(member)
        return has_restarted

    def note_down(self, peer: bytes, now: Instant, counts_until: Instant) -> None:
        """Note that a peer is no longer up."""
        self.changes += 1
        if (member := self.up.pop(peer, None)) is not None:
            self._away[peer] = member, counts_until
            self._down_since[peer] = now

    def note_absent(self, peer: bytes, since: Instant) -> None:
        """Take another replica's word for when a peer went down, unless it is up here."""
        if peer not in self.up:
            self._down_since[peer] = min(since, self.down_since(peer))

    def down_since(self, peer: bytes) -> Instant:
        """Return since when a peer is known to be down, or `NEVER`."""
        return self._down_since.get(peer, NEVER)

    def ask(self, peer: bytes, now: Instant) -> bool:
        """Return whether to ask a member for its answer now, and if so, plan the next request."""
        member = self.up[peer]
        if member.is_available or now < member.ask_at:
            return False
        if member.asked_at == NEVER:
            self.changes += 1
            member.asked_at = now
        member.ask_at = now + min(ASK_AGAIN_NS + now - member.asked_at, ASK_AGAIN_MOST_NS)
        return True

    def votes(self, peer: bytes) -> bool:
        """Return whether a peer is a voter of any partition."""
        return peer in self._votes

    def note_available(self, peer: bytes, joined_ms: int = 0, has_slept: bool = False) -> None:
        """Note that a peer has a store and can be asked for replicas."""
        member, said = self.up.get(peer), (True, joined_ms, has_slept)
        if member is not None and (member.is_available, member.joined_ms, member.has_slept) != said:
            self.changes += 1
            member.is_available, member.joined_ms, member.has_slept = said

    def note_awake(self, now: Instant) -> None:
        """Note that this peer has slept, so it cannot know who has been up without a break."""
        self.changes += 1
        for member in self.up.values():
            member.since = now

    def note_unfitness(self, peer: bytes, unfitness: int, now: Instant) -> None:
        """Note how unfit a peer is to lead. One that has recovered counts as newly up."""
        before = self.unfit.pop(peer, 0)
        self.changes += unfitness != before
        if unfitness:
            self.unfit[peer] = unfitness
        elif before and peer in self.up:
            self.up[peer].since = now

    def is_fit_to_succeed(self, peer: bytes, leader: bytes) -> bool:
        """Return whether a peer is fit to lead, or at least fitter than the present leader."""
        return peer not in self.unfit or self.unfit[peer] < self.unfit.get(leader, 0)

    def note_route(self, route: Route) -> None:
        """Note who votes in a partition."""
        voters = sorted(set(map(peer_of, route.voters)))
        before = self.voters.get(route.partition, [])
        if voters != before:
            self.changes += 1
            self.voter_changes += 1
            self.voters[route.partition] = voters
            for peer in voters:
                self._votes[peer] = self._votes.get(peer, 0) + 1
            for peer in before:
                self._votes[peer] -= 1
                if not self._votes[peer]:
                    del self._votes[peer]

    def note_renewed(self) -> None:
        """Note that a peer has a new credential, which may have other rights."""
        self.changes += 1

    def lacks_right(self, peer: bytes) -> bool:
        """Return whether a peer's credential is known to forbid it to hold replicas."""
        return self._rights(peer) is False

    def eligible(self) -> list[bytes]:
        """Return the peers that are up and may hold replicas."""
        return [peer for peer in self.up if not self.lacks_right(peer)]

    def declines(self, peer: bytes) -> bool:
        """Return whether a peer is to get no new replica, because nobody can dial it."""
        member = self._known(peer)
        return member is not None and not member.takes_replicas

    def knows(self, peer: bytes) -> bool:
        """Return whether a peer is up, or has been seen up lately."""
        return self._known(peer) is not None

    def is_steady(self, peer: bytes) -> bool:
        """Return whether a peer can be dialled and has not slept lately, as far as is known."""
        member = self._known(peer)
        return member is None or not (member.has_slept or member.is_outbound_only)

    def fellows_of(self, peer: bytes) -> list[bytes]:
        """Return the peers on other hosts that vote in a partition together with this one."""
        groups = [voters for voters in self.voters.values() if peer in voters]
        fellows = dict.fromkeys(each for voters in groups for each in voters)
        return [each for each in fellows if self.site_of(each).host != self.site_of(peer).host]

    def preferences(self, replication: int, heeds_age: bool = True) -> Preferences:
        """Return whom placement should prefer."""
        if heeds_age not in self._preferred or self._preferred[heeds_age][0] != self.changes:
            known = self.up | {peer: member for peer, (member, _) in self._away.items()}
            holders = [
                Holder(
                    member.site, member.home, heeds_age * self._joined_ms(member), member.has_slept
                )
                for peer, member in known.items()
                if (member.takes_replicas or peer in self._votes)
                and not (peer in self.revoked or self.is_evacuated(peer))
            ]
            preferences = preferences_for(holders, replication, self._votes)
            self._preferred[heeds_age] = self.changes, preferences
        return self._preferred[heeds_age][1]

    def _joined_ms(self, member: Member) -> int:
        """Return when a member joined. One that will not say so unasked counts as the newest."""
        is_unasked = not member.is_available and member.asked_at == NEVER
        return NEVER if is_unasked and self.overlay.forwards else member.joined_ms

    def site_of(self, peer: bytes) -> Site:
        """Return where a peer runs. One that is not known counts as a host of its own."""
        member = self._known(peer)
        return Site(peer, peer.hex()) if member is None else member.site

    def is_up_since(self, peer: bytes, since: Instant) -> bool:
        """Return whether a peer has been up without a break since the given time."""
        member = self.up.get(peer)
        return member is not None and member.since <= since

    def evacuate(self, peer: bytes, until: Instant, is_own_wish: bool = False) -> None:
        """Note that a peer should hold no replicas, unless the wish is not repeated in time."""
        if peer in self._evacuated_until or len(self._evacuated_until) < EVACUATIONS_LIMIT:
            self.changes += 1
            self._evacuated_until[peer] = until
            if is_own_wish and peer in self.up:
                self._draining[peer] = self.up[peer].boot

    def is_evacuated(self, peer: bytes) -> bool:
        """Return whether a peer should hold no replicas, on request or because it may not."""
        return peer in self._evacuated_until or self.lacks_right(peer)

    def expire(self, now: Instant) -> None:
        """Forget the evacuations that nobody asks for any more, and the peers that stay away."""
        for peer, (_, until) in list(self._away.items()):
            if until <= now and peer not in self._votes:
                self.changes += 1
                del self._away[peer]
        for peer in [it for it in self._down_since if not (it in self._away or it in self._votes)]:
            del self._down_since[peer]
        for peer in [peer for peer, until in self._evacuated_until.items() if until <= now]:
            self._forget_evacuation(peer)

    def _known(self, peer: bytes) -> Member | None:
        return self._away[peer][0] if peer in self._away else self.up.get(peer)

    def _forget_evacuation(self, peer: bytes) -> None:
        self.changes += 1
        del self._evacuated_until[peer]
        self._draining.pop(peer, None)
