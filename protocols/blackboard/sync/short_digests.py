"""Anti-entropy in a mesh that forwards: peers compare checksums, and list only what differs.

    one peer                                                 the other
    `ShortDigest`, with the sums of 16 groups of chains  -->
                                                         <--  `BucketSums` of the groups that differ
    `BucketsShown`, with the chains of differing buckets -->  it pulls what it lacks, and
    it pulls what it lacks                               <--  `BucketsShown`, if it has more

So the cost of a comparison follows the number of differences, and hardly that of the chains
(`vector_tree`). A write that was merely on its way has usually arrived by the last step.

These rounds repair the tree over which writes are pushed (`pushes`), as the lazy pushes of Plumtree
do (Leitão et al. 2007). A peer whose copy has changed begins one after `QUICK_NS` and its patience,
and the interval then doubles. It takes its neighbours in turn, and the overlay's stranger in every
fourth round. If a member shows ops and then does not send them, the peer compares with all its
neighbours. It pulls only from members that it has chosen itself, so distant liars cannot keep it
busy.

Deviations from Plumtree: the messages carry checksums instead of ids, so their size does not grow
with the rate of writes. A repair does not change the tree, so a liar cannot attract its branches.

Whole digests are sent only when `repair` has to see one: if a member has collected ops that this
peer lacks, knows other ops of retired chains, or has the same version vector but other live ops or
roles.
"""

import random
from collections.abc import Callable, Mapping

from protocols.blackboard.log.version_vectors import (
    Chain,
    IntervalSet,
    lacks,
    reaches_of,
    vector_of,
)
from protocols.blackboard.messages import FANOUT, BucketsShown, BucketSums, ShortDigest
from protocols.blackboard.parameters import BoardParameters
from protocols.blackboard.store import Store
from protocols.blackboard.sync.anti_entropy import AntiEntropy, jittered
from protocols.blackboard.sync.shared_clock import SharedClock
from protocols.blackboard.sync.vector_tree import VectorTree, bucket_of, differing
from protocols.blackboard.writes.writers import Writers
from protocols.machine import MILLISECOND_NS, NEVER, SECOND_NS, Instant, Now
from protocols.neighbours import Overlay
from protocols.outbox import Outbox

QUICK_NS = 200 * MILLISECOND_NS
STRANGER_ROUNDS = 4
WHOLES_KEPT_NS = 60 * SECOND_NS


class ShortDigests:
    """Compares this peer's version vector with its neighbours', by checksums.

    Attributes:
        due: When `wake` must next be called, or None until the mesh forwards.
    """

    def __init__(
        self,
        parameters: BoardParameters,
        rng: random.Random,
        store: Store,
        writers: Writers,
        anti_entropy: AntiEntropy,
        clock: SharedClock,
        overlay: Overlay,
        outbox: Outbox,
        is_busy: Callable[[Instant], bool],
    ) -> None:
        """`is_busy` says whether there are so many writes that vectors differ all the time."""
        self.tree = VectorTree(store)
        self._parameters = parameters
        self._rng = rng
        self._store = store
        self._writers = writers
        self._anti_entropy = anti_entropy
        self._members = anti_entropy.members
        self._clock = clock
        self._overlay = overlay
        self._outbox = outbox
        self._is_busy = is_busy
        self.due: Instant | None = None
        self._next_at = NEVER
        self._pause_ns = parameters.sync_interval_ns
        self._rounds = 0
        self._turns: list[bytes] = []
        """The neighbours that have not had their turn yet."""
        self._roles = (-1, -1), b""
        """The checksum of roles, after the numbers of chains and promotions that it covers."""
        self._pulled_at: Instant = 0
        self._check_at = NEVER
        """When to look whether the partial session that began at `_pulled_at` is overdue."""
        self._hurried: bytes | None = None
        """The writer that was last asked for a waiting reader."""
        self._wholes: dict[bytes, tuple[Instant, int]] = {}
        """For each member that has got a whole digest, when it may get another, and the pause."""

    # Beginning a comparison.

    def _digest(self, now: Now, is_reply_wanted: bool = False) -> ShortDigest:
        store, span = self._store, self._anti_entropy.span_at(now)
        return ShortDigest(
            self.tree.group_sums(), store.live_digest(), span, store.ending_digest(span),
            self._checksum_of_roles(), now.wall_ns // MILLISECOND_NS, is_reply_wanted,
            store.retirement.checksum(),
        )  # fmt: skip

    def _checksum_of_roles(self) -> bytes:
        if self._roles[0] != (covered := (len(self.tree), self._writers.promotions)):
            self._roles = covered, self._writers.checksum(it for it, _ in self.tree.chains())
        return self._roles[1]

    def neighbours_changed(self, added: tuple[bytes, ...], now: Now) -> None:
        """Compare with new neighbours at once, since the tree may have been cut meanwhile."""
        for peer in added:
            self._outbox.send(peer, self._digest(now))
        self._compare_within(self._parameters.sync_interval_ns, now.monotonic_ns)

    def copy_changed(self, now: Instant) -> None:
        """Bring the next round forward, because the tree may not take new ops to all neighbours."""
        is_busy = self._is_busy(now)
        self._compare_within(self._parameters.sync_interval_ns if is_busy else QUICK_NS, now)

    def _compare_within(self, interval_ns: int, now: Instant) -> None:
        interval_ns += self._overlay.patience_ns
        self._pause_ns = min(self._pause_ns, interval_ns)
        if self._next_at > now + 2 * interval_ns:
            self._next_at = now + jittered(interval_ns, self._rng)
            self.due = min(self._next_at, self._check_at)

    def hurry(self, writer: bytes | None, now: Now) -> None:
        """Compare with a neighbour, and with `writer` if one is given, because a reader waits."""
        self._hurried = writer or self._hurried
        for peer in dict.fromkeys((self._next_neighbour(), writer)):
            if peer is not None and peer in self._members:
                self._outbox.send(peer, self._digest(now))

    def _next_neighbour(self) -> bytes | None:
        neighbours = self._overlay.neighbours()
        self._turns = [peer for peer in self._turns if peer in neighbours]
        if not self._turns:
            self._turns = self._rng.sample(neighbours, len(neighbours))
        return self._turns.pop() if self._turns else None

    # Descending to the differences.

    def take_digest(self, link: bytes, digest: ShortDigest, now: Now) -> list[int]:
        """Answer a member's checksums with finer ones, and return the groups that differ."""
        groups = differing(self.tree.group_sums(), digest.groups)
        if link not in self._members:
            return groups
        self._clock.heard(link, digest.wall_ms, now)
        if digest.retired != self._store.retirement.checksum():
            self._send_whole(link, now)
        if digest.is_reply_wanted:
            self._outbox.send(link, self._digest(now))
        elif groups:
            sums = tuple((group, self.tree.bucket_sums(group)) for group in groups)
            self._outbox.send(link, BucketSums(sums))
        elif not self._has_same_ops(digest):
            self._send_whole(link, now)
        return groups

    def _has_same_ops(self, digest: ShortDigest) -> bool:
        """Return whether a member with this peer's version vector has its live ops and roles."""
        ending = self._store.ending_digest(digest.ending_from)
        return (
            digest.live == self._store.live_digest()
            and digest.roles == self._checksum_of_roles()
            and (digest.ending == ending or not (digest.ending and ending))
        )

    def take_sums(self, link: bytes, sums: BucketSums) -> None:
        """Send a member this peer's entries in the buckets whose checksums differ."""
        buckets = bytes(
            group * FANOUT + at
            for group, theirs in dict(sums.groups).items()
            for at in differing(self.tree.bucket_sums(group), theirs)
        )
        if buckets and link in self._members:
            known = self._store.retirement.listed(self.tree.known_in(buckets))
            self._show(link, buckets, known, is_reply_wanted=True)

    def _show(
        self, link: bytes, buckets: bytes, known: Mapping[Chain, IntervalSet], is_reply_wanted: bool
    ) -> None:
        floor = vector_of({chain: self._store.floor.get(chain, 0) for chain in known})
        self._outbox.send(link, BucketsShown(buckets, reaches_of(known), floor, is_reply_wanted))

    def take_buckets(self, link: bytes, shown: BucketsShown, now: Now, may_ask: bool) -> None:
        """Pull the ops that a member's entries have and this peer lacks, and show it the reverse.

        `may_ask` is false during a reset, when only `repair` says from whom to pull.
        """
        if link not in self._members:
            return
        at, buckets = now.monotonic_ns, dict.fromkeys(shown.buckets)
        mine = self.tree.known_in(buckets)
        vector = [each for each in shown.vector if bucket_of(each.chain) in buckets]
        is_chosen = link in (*self._overlay.neighbours(), self._overlay.stranger, self._hurried)
        if is_chosen and (more := [each for each in vector if lacks(mine, each)]):
            self._compare_within(self._parameters.sync_interval_ns, at)
            none = IntervalSet()
            if any(each.prefix > mine.get(each.chain, none).prefix for each in shown.floor):
                self._send_whole(link, now)
            elif may_ask and self._anti_entropy.pull(link, more, at):
                self._pulled_at, self._check_at = at, at + self._anti_entropy.takeover_ns
                self.due = min(self._next_at, self._check_at)
        if shown.is_reply_wanted:
            theirs = {each.chain: IntervalSet.of(each) for each in vector}
            told = reaches_of(self._store.retirement.listed(mine))
            if ahead := {it.chain: mine[it.chain] for it in told if lacks(theirs, it)}:
                self._show(link, bytes(buckets), ahead, is_reply_wanted=False)

    def _send_whole(self, link: bytes, now: Now) -> None:
        """Exchange whole digests with a member, at growing intervals while the need lasts."""
        at = now.monotonic_ns
        due, pause_ns = self._wholes.get(link, (at, self._parameters.sync_interval_ns))
        if due <= at:
            self._wholes[link] = at + pause_ns, min(2 * pause_ns, self._parameters.sync_rest_ns)
            self._outbox.send(link, self._anti_entropy.digest(is_reply_wanted=True, now=now))

    # Time.

    def wake(self, now: Now) -> None:
        """Begin the comparisons that are due, and ask for clocks if the shared clock needs them."""
        at = now.monotonic_ns
        if not self._overlay.forwards:
            self.due, self._next_at, self._check_at = None, NEVER, NEVER
            return
        for peer in self._clock.review(now):
            self._outbox.send(peer, self._digest(now, is_reply_wanted=True))
            self._compare_within(QUICK_NS, at)
        if self._check_at <= at:
            self._check_at = 2 * at - self._pulled_at if self._anti_entropy.is_asking(at) else NEVER
            for peer in self._overlay.neighbours() if self._anti_entropy.is_overdue(at) else ():
                self._outbox.send(peer, self._digest(now))
        if self._next_at <= at or self._next_at == NEVER:
            self._begin_round(now)
        self.due = min(self._next_at, self._check_at)

    def _begin_round(self, now: Now) -> None:
        self._rounds += 1
        oldest = now.monotonic_ns - WHOLES_KEPT_NS
        self._wholes = {peer: it for peer, it in self._wholes.items() if it[0] > oldest}
        stranger = None if self._rounds % STRANGER_ROUNDS else self._overlay.stranger
        if (partner := stranger or self._next_neighbour()) is not None:
            self._outbox.send(partner, self._digest(now))
        self._next_at = now.monotonic_ns + jittered(self._pause_ns, self._rng)
        # A held op is given up after some seconds, so look for what it lacks in each of them.
        parameters, is_waiting = self._parameters, self._store.has_more_to_give_up
        longest_ns = parameters.sync_interval_ns if is_waiting else parameters.sync_rest_ns
        self._pause_ns = min(2 * self._pause_ns, longest_ns)
