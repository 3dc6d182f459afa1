"""Gossip's timeouts and other parameters, and the limits of its tables.

Durations are in nanoseconds. A value that names no source is our own choice.
"""

import math

import msgspec

from protocols.machine import MILLISECOND_NS, SECOND_NS

MEMBERS_LIMIT = 1024
"""The most members in the roster, including dead and left ones. Their digest fits one message."""
ACQUAINTANCES_LIMIT = 256
"""The most members stored on disk, by which a restarted peer finds the mesh without contacts."""
CONTACTS_LIMIT = 64
RUMOURS_LIMIT = 4096
INDIRECT_PROBES_LIMIT = 256
"""The most indirect probes that this peer runs for other peers at once."""
OBSERVER_ACCUSATIONS_LIMIT = 16
"""The most accusations by a suspect's observers that are kept for that suspect."""
OTHER_ACCUSATIONS_LIMIT = 8
"""The most accusations by other members than a suspect's observers that are kept for it."""
RESTARTS_LIMIT = 2
"""How often one suspicion timer may restart because this peer had been cut off."""
EVIDENCE_LIMIT = 4
"""The most accusations that are kept for a dead member, to show it and others why it is dead."""
INCARNATION_LIMIT = 2**48
LINK_MEMORY_LIMIT = 1024
"""The most entries in the table that limits the rate of replies to digests and similar requests."""
DELTA_BYTES_LIMIT = 256 * 1024
"""The most bytes of records in the reply to one digest. The rest follows the next digest."""
FETCHED_BYTES_LIMIT = 2 * 1024 * 1024
"""The most bytes of records that one member is sent on request in a probe interval."""
CONFIRMATIONS_LIMIT = 16
"""The most revocations for which a peer records which members have confirmed them."""
FAR_NS, DISTANCE_LIMIT_NS = 300 * MILLISECOND_NS, 2 * SECOND_NS
"""A round trip longer than `FAR_NS` is added to ping timeouts, up to `DISTANCE_LIMIT_NS`."""
VIEW_BYTES = 7
"""The size of the view checksum that acks carry."""
BATCH_BYTES_LIMIT = 32 * 1024
"""The most bytes of rumours that one batch sends to one peer."""


class GossipParameters(msgspec.Struct, frozen=True, kw_only=True):
    """The timeouts, counts and switches of gossip that a deployment or an experiment may change."""

    probe_interval_ns: int = SECOND_NS
    probe_timeout_ns: int = 500 * MILLISECOND_NS
    indirect_probes: int = 3
    """The number of helpers. Like the interval and the timeout, it is memberlist's LAN default."""

    local_health: bool = True
    local_health_limit: int = 8
    """The highest local health score (Lifeguard IV-A, where it is 7)."""
    dynamic_suspicion: bool = True
    buddy: bool = True
    observers_rule: bool = True
    """Whether a death needs this peer's own unanswered pings, and observers can hasten it.

    Without this rule there are no watches, and the suspicion timer alone decides, as in SWIM.
    """
    lateness_rule: bool = True

    suspicion_multiplier: int = 3
    """Lifeguard's alpha, which scales the shortest suspicion timeout: 5 there, 4 in memberlist."""
    suspicion_maximum_multiplier: int = 6
    """Lifeguard's beta: the ratio of the longest suspicion timeout to the shortest."""
    confirmations_wanted: int = 3
    """Lifeguard's K: the confirmations that shrink a suspicion timeout to its minimum.

    Fewer are needed if fewer members can still confirm. Suspects are not expected to.
    """

    rings: int = 4
    """Each ring gives a peer two neighbours, which are also its observers."""
    neighbours_interval_ns: int = 250 * MILLISECOND_NS
    """The least time between two reports of changed neighbours in a large mesh."""
    stranger_interval_ns: int = 60 * SECOND_NS
    dealings_ns: int = 10 * SECOND_NS
    """A peer has dealings with a member for this long after a message from it."""
    refutation_grace_ns: int = SECOND_NS
    """The time that a suspect has to refute before peers without dealings ping it."""
    distant_stride: int = 6
    """Those peers ping it this many times more slowly, because they have to dial it first."""

    observers: int = 8
    """The observers of a member while all members are neighbours."""
    accusers_needed: int = 3
    watch_pings: int = 16
    """The unanswered pings, spread over at least a second, after which an observer accuses."""
    watch_interval_ns: int = 67 * MILLISECOND_NS
    own_pings: int = 4
    """The unanswered pings of its own that this peer needs before it declares a member dead."""
    late_after_ns: int = 250 * MILLISECOND_NS
    overload_ns: int = 30 * SECOND_NS
    """A peer that has woken late counts as overloaded for this long."""
    paused_after_ns: int = 2 * SECOND_NS
    """A peer that is this late, or whose wall clock jumps this far ahead, was paused."""
    cut_off_after_ns: int = 5 * SECOND_NS
    """A peer that hears no member for this long assumes that it was cut off (the lateness rule)."""
    cut_off_limit_ns: int = 60 * SECOND_NS
    """After this long without any message, a peer accepts that all other members are dead.

    Until then, a peer that has only brief contacts between long outages declares nobody dead. It
    might hear an accusation in one contact, and the refutation only two contacts later.
    """

    fan_out: int = 3
    retransmit_multiplier: int = 4
    rumour_interval_ns: int = 200 * MILLISECOND_NS
    """The time between batches of rumours. It, the fan-out and the multiplier are memberlist's."""
    eager_interval_ns: int = 20 * MILLISECOND_NS
    """New rumours leave at once, but batches are at least this far apart."""
    flood_interval_ns: int = 100 * MILLISECOND_NS
    """The same in a large mesh, where each batch goes to all neighbours."""
    fetch_timeout_ns: int = 300 * MILLISECOND_NS
    """After this long, a record that was announced is asked for again."""

    push_pull_interval_ns: int = 15 * SECOND_NS
    """The time between push-pulls in a small mesh. In memberlist it is 30 s."""
    views_interval_ns: int = SECOND_NS
    """The least time between digests to peers whose view checksum differs; see `views_ns`."""
    digest_interval_ns: int = 250 * MILLISECOND_NS
    """The least time between replies to one peer's digests. Faster digests are ignored."""
    lost_retry_ns: int = SECOND_NS
    lost_retry_limit_ns: int = 8 * SECOND_NS
    """The longest pause between pings of a dead member, so that a split heals within 10 s."""
    lost_retries_per_interval: int = 16
    join_retry_ns: int = 250 * MILLISECOND_NS
    join_retry_limit_ns: int = 8 * SECOND_NS
    forget_after_ns: int = 1800 * SECOND_NS

    refutation_interval_ns: int = 250 * MILLISECOND_NS
    refutation_interval_limit_ns: int = SECOND_NS
    """The interval doubles up to this while refutations follow each other."""
    refutation_calm_ns: int = 10 * SECOND_NS
    """Refutations worsen the local health score at most once in this period, whoever accuses."""
    incarnation_block: int = 64
    load_step_ms: int = 50
    """A change of a member's load is not reported if it is below this, or below a quarter."""

    @classmethod
    def plain_swim(cls, suspicion_multiplier: int = 5) -> "GossipParameters":
        """Return the parameters of SWIM without Lifeguard or our own rules, for comparison."""
        return cls(
            local_health=False,
            dynamic_suspicion=False,
            buddy=False,
            observers_rule=False,
            lateness_rule=False,
            suspicion_multiplier=suspicion_multiplier,
        )

    def probe_period_ns(self, population: int) -> int:
        """Return the time between a peer's probes. It doubles at 33 members, to spare idle ones."""
        return self.probe_interval_ns * (1 if population <= 32 else 2)

    def retransmissions(self, population: int) -> int:
        """Return how many times a peer sends each rumour in a mesh of `population` members.

        This is memberlist's formula, but never less than for ten members. With only four
        transmissions per peer, one in five starts of an eight-peer mesh left a member out.
        """
        return self.retransmit_multiplier * max(2, math.ceil(math.log10(population + 1)))

    def suspicion_minimum_ns(self, population: int) -> int:
        """Return the shortest suspicion timeout for a mesh size (SWIM 4.2; Lifeguard's alpha)."""
        scale = max(1.0, math.log10(max(1, population)))
        return int(self.suspicion_multiplier * scale * self.probe_interval_ns)

    def suspicion_timeout_ns(self, population: int, confirmations: int, hoped_for: int) -> int:
        """Return the suspicion timeout, which shrinks as accusers confirm (Lifeguard IV-B).

        It reaches its minimum when `confirmations` reaches `hoped_for`.
        """
        least = self.suspicion_minimum_ns(population)
        if not self.dynamic_suspicion or hoped_for < 1:
            return least
        most = least * self.suspicion_maximum_multiplier
        share = math.log(confirmations + 1) / math.log(hoped_for + 1)
        return max(least, int(most - (most - least) * share))

    def push_pull_ns(self, population: int) -> int:
        """Return the time between push-pulls, which grows with the size of a digest."""
        return self.push_pull_interval_ns * math.ceil(population / 32)

    def views_ns(self, population: int) -> int:
        """Return the least time between digests to peers whose view checksum differs.

        It doubles at 33 members, and triples at 65.
        """
        return self.views_interval_ns * (1 + max(0, math.ceil(math.log2(population / 32))))
