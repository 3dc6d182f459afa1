"""Signals between the state machines of one peer, about members, task slots and partitions.

`mesh.core.routing` passes each signal unchanged to the machines that need it.
"""

from collections.abc import Iterable
from typing import Annotated, Literal, Protocol

import msgspec

from mesh.definitions.limits import (
    CATEGORY_LIMIT,
    QUOTE_INPUTS_LIMIT,
    QUOTE_NAME_LIMIT,
    QUOTE_TIMEOUT_LIMIT_MS,
)
from protocols.machine import SECOND_NS
from protocols.scores import MILLION
from protocols.wire import CountField, NameField

DEAD, LEFT, REVOKED = "dead", "left", "revoked"
PROCESS_GONE = "its process is gone"
"""Why a member is down."""
ZONE_LABEL, HOME_ZONE_LABEL = "zone=", "home-zone="
REPLICAS_LABEL = "holds-replicas"
"""Asks for replicas at a peer although nobody can dial it."""
TENANT_MARK = "#"
"""In the name of a lease's holder, this comes before the task for which the lease is held."""
LENDER_MARK = "<"
"""After that task, this comes before its nearest ancestor with the same exclusive key, if any."""

DigestField = Annotated[bytes, msgspec.Meta(min_length=16, max_length=16)]
VECTOR_BYTES_LIMIT = 2048
VectorField = Annotated[bytes, msgspec.Meta(max_length=VECTOR_BYTES_LIMIT)]
"""A version vector of the blackboard, which other machines pass on unread. It may be empty."""
MISSED_FOR_MS = 600_000
"""Ops that have been missed for this long are taken to be lost."""

LABELS_LIMIT, LABEL_LIMIT = 64, 64
"""The most labels of a peer or a worker, and the most characters of one."""
Labels = tuple[str, ...]
LabelsField = Annotated[
    tuple[Annotated[str, msgspec.Meta(max_length=LABEL_LIMIT)], ...],
    msgspec.Meta(max_length=LABELS_LIMIT),
]
Group = Labels | None
"""Whose slots are meant: the remote workers with exactly these labels, or None for a peer's own.

An agent with a quote handler is a group by itself; see `protocols.quotes`.
"""
AGEING = 16
"""While lower priorities are waiting, they get one in this many tasks, in queues and at hosts."""
PriorityField = Annotated[int, msgspec.Meta(ge=-(2**62), le=2**62)]
_InputNames = Annotated[
    tuple[Annotated[str, msgspec.Meta(max_length=QUOTE_NAME_LIMIT)], ...],
    msgspec.Meta(max_length=QUOTE_INPUTS_LIMIT),
]


class QuoteTerms(msgspec.Struct, frozen=True, array_like=True):
    """The inputs that quote handlers take (None for all), and how long they may run."""

    inputs: _InputNames | None
    timeout_ms: Annotated[int, msgspec.Meta(ge=1, le=QUOTE_TIMEOUT_LIMIT_MS)]
    has_workers: bool = False
    """In an advert: remote workers run the skill, and not only the peer's own agents."""


SKILLS_LIMIT = AGENTS_LIMIT = 1024
"""The most skills, and the most agents, of one peer together with its workers."""
SHARED_ADVERTS_LIMIT = 256
"""Members with equal adverts share what a machine derives from them, for so many different ones."""
PAUSED, AVOIDED, FAILING = "paused", "avoided", "failing"
"""The states of an agent in trouble; see `protocols/tasks/worker/agent_breakers.py`."""


class AgentAdvert(msgspec.Struct, frozen=True, array_like=True, order=True):
    """One agent that has a skill at a peer. Its name and labels tell it from all others.

    Attributes:
        state: `PAUSED`, `AVOIDED`, `FAILING` or "".
        until_ms: The date until which it is paused or avoided, or 0 if it takes tasks.
    """

    name: NameField
    labels: LabelsField = ()
    quotes: bool = False
    is_sick: bool = False
    state: Annotated[str, msgspec.Meta(max_length=16)] = ""
    until_ms: CountField = 0


class SkillAdvert(msgspec.Struct, frozen=True, array_like=True):
    """One skill that a peer hosts: name, version, and the digest of its schemas."""

    name: NameField
    version: Annotated[str, msgspec.Meta(max_length=32)]
    digest: DigestField
    sick: bool = False
    """Its agent says that it cannot work now; the peer itself is well."""
    label_sets: tuple[LabelsField, ...] = ()
    """If remote workers run it, the labels of each group that does. They replace the peer's."""
    quote: QuoteTerms | None = None
    """What the quote handlers for it at this peer need, if there are any."""
    agents: Annotated[tuple[AgentAdvert, ...], msgspec.Meta(max_length=AGENTS_LIMIT)] = ()
    """Who has it."""

    @property
    def key(self) -> tuple[str, str]:
        """Name and version."""
        return (self.name, self.version)


class MemberUp(msgspec.Struct, frozen=True, tag="gossip.member-up"):
    """A member is alive: new, back, refuted, or with changed skills, address or boot."""

    peer: bytes
    name: str
    door: str
    incarnation: int
    boot: int
    skills: tuple[SkillAdvert, ...]
    labels: tuple[str, ...] = ()
    hosting_limit: tuple[str, ...] = ()
    """What its credential lets it host, if that is limited. `skills` has no other names."""
    is_outbound_only: bool = False
    """Nobody can dial it."""


def takes_replicas(member: MemberUp) -> bool:
    """Return whether a member is to be given replicas, if its credential allows that."""
    return not member.is_outbound_only or REPLICAS_LABEL in member.labels


def host_of(door: str) -> str:
    """Return the host of an address such as ``tcp://host:port``."""
    return door.rpartition("://")[2].rpartition(":")[0] or door


def zone_of(labels: Iterable[str], prefix: str = ZONE_LABEL) -> str:
    """Return the zone that a peer's labels name, or "". `HOME_ZONE_LABEL` gives the home zone."""
    zones = [label for label in labels if label.startswith(prefix)]
    return min(zones, default="")[len(prefix) :]


class MemberSuspected(msgspec.Struct, frozen=True, tag="gossip.member-suspected"):
    """A member does not answer; it is still a member until `MemberDown`, or `MemberUp` again."""

    peer: bytes
    name: str
    incarnation: int


class MemberDown(msgspec.Struct, frozen=True, tag="gossip.member-down"):
    """A member is gone: `reason` is ``dead``, ``left`` or ``revoked``.

    Or its link says that its process is gone, before gossip knows.
    """

    peer: bytes
    name: str
    incarnation: int
    reason: str
    confirmations: int = 0
    """How many accusers confirmed it; 0 where the timer alone decided, or it left."""

    @property
    def has_ended(self) -> bool:
        """Whether nothing is left of its process for certain; a silent peer may run on."""
        return self.reason == PROCESS_GONE


class NeighboursChanged(msgspec.Struct, frozen=True, tag="gossip.neighbours-changed"):
    """Members have become this peer's neighbours, or have ceased to be; see `protocols.neighbours`.

    It follows the `MemberUp` of each that is `added`. A neighbour is added again whenever it has
    another `MemberUp`, for example after a restart.
    """

    added: tuple[bytes, ...]
    removed: tuple[bytes, ...] = ()


class DepartureLearned(msgspec.Struct, frozen=True, tag="gossip.departure-learned"):
    """Somebody who was down, or no member here, had said goodbye, and may never come back."""

    peer: bytes


class DrainsKnown(msgspec.Struct, frozen=True, tag="gossip.drains-known"):
    """The latest peers that were drained, each with the boot in which it handed everything over.

    It replaces the previous list.
    """

    boots: tuple[tuple[bytes, int], ...]


class MembersRemembered(msgspec.Struct, frozen=True, tag="gossip.members-remembered"):
    """The ids and names of the peers that were members before this peer restarted."""

    peers: tuple[tuple[bytes, str], ...]


class JoinBegun(msgspec.Struct, frozen=True, tag="gossip.join-begun"):
    """This peer has started, and is looking for the mesh.

    Attributes:
        contacts: The peers that it was told of.
        members, stopped: Those that were members, and had stopped politely, before its restart.
    """

    contacts: tuple[bytes, ...]
    members: tuple[bytes, ...] = ()
    stopped: tuple[bytes, ...] = ()


class ContactLost(msgspec.Struct, frozen=True, tag="gossip.contact-lost"):
    """This peer has heard nobody for some seconds, although it pings. `ContactResumed` ends that.

    Attributes:
        is_lost: False ends it too, because no member is left that could be heard.
    """

    is_lost: bool = True


class ContactResumed(msgspec.Struct, frozen=True, tag="gossip.contact-resumed"):
    """This peer was paused or heard nobody for some seconds, while others counted as members."""


class MemberForgotten(msgspec.Struct, frozen=True, tag="gossip.member-forgotten"):
    """Gossip has dropped the record of a peer that was revoked, or has long been dead or gone.

    Attributes:
        may_return: False if the peer was revoked by its id, or had handed everything over when it
            left. Any other peer may come back with tasks that only its disk holds.
    """

    peer: bytes
    may_return: bool = True


class LoadChanged(msgspec.Struct, frozen=True, tag="gossip.load-changed"):
    """How much work a member has queued, milliseconds, as it said last; a hint.

    Only neighbours are probed, so any other member counts as having none.
    """

    peer: bytes
    load: int


class CredentialRenewed(msgspec.Struct, frozen=True, tag="gossip.credential-renewed"):
    """A member, or this peer, has another credential than before; it was verified."""

    peer: bytes
    credential: bytes


SELLERS_LIMIT = 1024
"""The most sellers of one skill at one peer. Beyond that, the dearest are not listed."""
PRICES_VALID_NS = 30 * SECOND_NS
"""How long a host reports changes after it was asked for its prices."""
NO_PRICE = (0, 0, MILLION, 0)
SellerName = Annotated[str, msgspec.Meta(max_length=16)]
ShareField = Annotated[int, msgspec.Meta(ge=0, le=MILLION)]
CategoryField = Annotated[str, msgspec.Meta(max_length=CATEGORY_LIMIT)]


class Seller(msgspec.Struct, frozen=True, array_like=True, order=True):
    """Slots with one price: a peer's own, a remote worker's, or those of a group without prices.

    Attributes:
        name: Identifies it at its peer. `title` is for people.
        duration_us, cost, confidence, usd, category: Its standing price, as in `SetPrice`.
        is_unknown: It has a bid handler, whose price is missing.
    """

    name: SellerName
    title: NameField
    slots: CountField
    duration_us: CountField = 0
    cost: CountField = 0
    confidence: ShareField = MILLION
    is_unknown: bool = False
    usd: CountField = 0
    category: CategoryField = ""

    @property
    def price(self) -> tuple[int, int, int, int]:
        """Its duration, cost, confidence and dollars."""
        return self.duration_us, self.cost, self.confidence, self.usd


SellerGroups = tuple[tuple[LabelsField, tuple[Seller, ...]], ...]
Shortlist = tuple[tuple[bytes, str, int], ...]
"""The peer, name and correction of confidence of each acceptable seller, the best first."""


class PricesWanted(msgspec.Struct, frozen=True, tag="tasks.prices-wanted"):
    """Issuer: ask these hosts for the standing prices of a skill."""

    skill: str
    version: str
    hosts: tuple[bytes, ...]
    serials: dict[bytes, tuple[int, int]] = {}
    """Of the lists that it has already, by host."""


class PricesListed(msgspec.Struct, frozen=True, tag="auction.prices-listed"):
    """Issuer: a host has sent its `PriceList`."""

    peer: bytes
    skill: str
    version: str
    serial: tuple[int, int]
    groups: SellerGroups
    is_unchanged: bool = False
    """The host has only confirmed the list with this serial, so `groups` is empty."""


class LotBid(msgspec.Struct, frozen=True):
    """A candidate's answer in a lot: the slots that it offered and won, and its first price."""

    peer: bytes
    outcome: str
    units: int
    slots: int
    expected_us: int
    cost: int
    confidence: int
    multiplier: int
    delay_us: int


class LotResult(msgspec.Struct, frozen=True):
    """All answers in a lot, and how many of its slots were awarded."""

    bids: tuple[LotBid, ...]
    opened_wall_ns: int
    cleared_wall_ns: int
    units: int
    awarded: int


class SlotsWon(msgspec.Struct, frozen=True, tag="auction.slots-won"):
    """Issuer: slots of a lot are this peer's to fill until released or lost.

    `slots` come on top of what the same lot gave before (forfeits of others pass slots on).
    """

    lot: str
    skill: str
    version: str
    bidder: bytes
    slots: int
    completion_us: int
    """The bidder's claimed completion of one task, microseconds."""
    requires: tuple[str, ...] = ()
    """The labels that were asked for."""
    result: LotResult | None = None
    band: int = 0
    seller: str | None = None
    """Whose slots they are, if they were bought from a shortlist."""


class SlotsLost(msgspec.Struct, frozen=True, tag="auction.slots-lost"):
    """Issuer: slots are gone (forfeited, bidder gone, lease not renewed)."""

    lot: str
    skill: str
    version: str
    bidder: bytes
    slots: int
    reason: str


class SlotsRecalled(msgspec.Struct, frozen=True, tag="auction.slots-recalled"):
    """Issuer: so many slots of a lot are to be given back as their tasks end; others wait.

    With `if_idle` only those that have nothing to run.
    """

    lot: str
    skill: str
    version: str
    bidder: bytes
    slots: int
    if_idle: bool = False
    is_urgent: bool = False
    """Each slot goes back as soon as it can, and tasks that were sent ahead to it do not run."""


class SlotsGranted(msgspec.Struct, frozen=True, tag="auction.slots-granted"):
    """Bidder: this issuer may assign to so many slots of the lot. The count is absolute.

    `slots` 0 ends the grant (released, lease expired, issuer gone). `version` is what
    is hosted here, also where the lot asked for any.
    """

    lot: str
    issuer: bytes
    skill: str
    version: str
    slots: int
    group: Group = None
    seller: str = ""
    """The remote worker whose slots they are, or "" if any of the group may serve them."""
    is_priced: bool = False
    """Its issuer has chosen these slots by their price."""


class SlotsWanted(msgspec.Struct, frozen=True, tag="tasks.slots-wanted"):
    """Issuer: so many slots are wanted in all for this skill, those already held included.

    Idempotent: the latest word stands. `units` 0 releases every slot that is idle
    (the tasks machine names those with `SlotsReturned`). `version` may be "" for any.
    `estimate_us` is the expected duration of one task, 0 where nobody knows.
    """

    skill: str
    version: str
    units: int
    estimate_us: int
    trace: str = ""
    """The trace id of the task that caused it, for events."""
    avoid: tuple[bytes, ...] = ()
    """Peers at which no task that waits may run now: none is invited for the next second, as
    long as others host the skill."""
    requires: tuple[str, ...] = ()
    """Labels without which no peer is invited. Each set of them is a demand of its own."""
    requests: int = 0
    """How often a task is expected to ask this peer to record steps. At any other peer, each of
    these requests costs a round trip."""
    own_share: int = 1_000_000
    """The millionths of a task's duration in which it does not wait for those requests. Only that
    part depends on the speed of the peer that runs it."""
    priority: int = 0
    urgent: int = 0
    """The highest priority in the issuer's queue, and about how many tasks wait with it."""
    band: int = 0
    """Tells apart the demands of tasks with different limits on bids."""
    shortlist: Shortlist | None = None
    """The only sellers whose slots are wanted, or None if prices do not matter."""


class SlotsReturned(msgspec.Struct, frozen=True, tag="tasks.slots-returned"):
    """Issuer: these slots are not needed any more."""

    lot: str
    peer: bytes
    slots: int


class WorkObserved(msgspec.Struct, frozen=True, tag="tasks.work-observed"):
    """Bidder: how busy a skill is here, so that bids say the truth.

    `queued`: tasks assigned and not finished; `mean_us`: moving mean of one task's duration.
    """

    skill: str
    version: str
    queued: int
    mean_us: int
    direct: int = 0
    """Those of them that hold no slot: they came without a lot, or theirs has ended. No bid
    offers their places."""
    group: Group = None
    waiting_priority: int | None = None
    """The highest priority that waits beside those. A higher one is offered their places too."""


class PeerBarred(msgspec.Struct, frozen=True, tag="tasks.peer-barred"):
    """Issuer: a peer is not to be invited for a skill, or may be again."""

    skill: str
    version: str
    peer: bytes
    is_barred: bool


class CapacityChanged(msgspec.Struct, frozen=True, tag="tasks.capacity-changed"):
    """Bidder: this peer hosts the skill with so many slots in all; 0 withdraws it."""

    skill: str
    version: str
    slots: int
    group: Group = None
    by_agent: tuple[tuple[Labels, int], ...] = ()
    """If its agents differ in their labels, those that each one lacks, and its slots."""
    agents: tuple[Seller, ...] = ()
    """If several agents share the slots, each one's as a seller without a price."""


class CompletionObserved(msgspec.Struct, frozen=True, tag="tasks.completion-observed"):
    """Issuer: a task took `actual_us` in a slot whose bid had claimed `claimed_us`."""

    peer: bytes
    claimed_us: int
    actual_us: int
    skill: str = ""
    version: str = ""


# Between tasks and partitions: docs/design/tasks.md.

RowChanges = tuple[tuple[bytes, bytes | None], ...]
"""Keys with their new values, or with None where the row is deleted."""


class PartitionLed(msgspec.Struct, frozen=True):
    """This peer leads one of `count` partitions, and may read its rows."""

    partition: int
    count: int
    generation: int
    term: int


class PartitionLost(msgspec.Struct, frozen=True):
    """This peer has stopped leading a partition. Commits that were not reported may take effect."""

    partition: int


class PartitionRouted(msgspec.Struct, frozen=True):
    """One of `count` partitions has another leader, or other replicas. These are peer ids."""

    partition: int
    count: int
    leader: bytes
    voters: tuple[bytes, ...]
    learners: tuple[bytes, ...]


class TasksKept(msgspec.Struct, frozen=True):
    """This peer has led a partition or had a local task, so it may have tasks until it restarts."""


SpaceLevel = Literal["ok", "short", "full"]
SHORT_PERCENT, FULL_PERCENT = 80, 95
HYSTERESIS_PERCENT = 5
"""A level ends when the use is this far below the threshold at which it began."""


class SpaceUse(msgspec.Struct, frozen=True, array_like=True):
    """How much disk space a peer's partition store uses, and how much it may use.

    Attributes:
        is_quota: The limit is the peer's quota, and not the room on its disk.
    """

    level: SpaceLevel
    used_bytes: CountField
    limit_bytes: CountField
    is_quota: bool

    @property
    def is_exhausted(self) -> bool:
        """Whether the store has reached its limit, so that there is no room even for results."""
        return self.level == "full" and self.used_bytes >= self.limit_bytes

    @property
    def excess_bytes(self) -> int:
        """How much less a store that is short or full would have to use for that level to end."""
        percent = (FULL_PERCENT if self.level == "full" else SHORT_PERCENT) - HYSTERESIS_PERCENT
        return max(0, self.used_bytes - self.limit_bytes * percent // 100) + 1


class SpaceReported(msgspec.Struct, frozen=True):
    """A member or this peer is short of disk space, or no longer has to be treated as such."""

    peer: bytes
    name: str
    use: SpaceUse


WITHDRAWN, BOARD_LACKS_ROOM, DELETED_EARLY = "withdrawn", "board-lacks-room", "deleted-early"
SLOW_DISK, BLOCKED_WORKER = "disk-latency", "blocked-worker"
"""Kinds of trouble; see `protocols/partitions/replica/troubles.py`."""


class TroubleNoted(msgspec.Struct, frozen=True, tag="partitions.trouble-noted"):
    """This peer has a trouble that all members should know of. An empty `detail` ends it."""

    kind: str
    detail: str


class DamageMet(msgspec.Struct, frozen=True):
    """A query could not read the rows of one of the partitions that this peer leads."""


class PeersWithdrawn(msgspec.Struct, frozen=True):
    """The peers that leave their work to the others. It replaces the previous list."""

    peers: tuple[bytes, ...]


class PeersBlocked(msgspec.Struct, frozen=True):
    """The peers that have a blocked worker. It replaces the previous list."""

    peers: tuple[bytes, ...]


class RowsChanged(msgspec.Struct, frozen=True, tag="tasks.rows-changed"):
    """A commit of a partition that this peer leads; `RowsCommitted` follows."""

    partition: int
    number: int
    changes: RowChanges


class RowsCommitted(msgspec.Struct, frozen=True):
    """A majority has synced all commits of a partition up to this number, on `copies` disks."""

    partition: int
    number: int
    copies: int


class AwaitVector(msgspec.Struct, frozen=True):
    """To the blackboard: fetch what this copy lacks of a vector. `VectorAwaited` answers."""

    vector: bytes


class VectorAwaited(msgspec.Struct, frozen=True):
    """From the blackboard: this copy includes a vector now, or has not reached it in time."""

    vector: bytes
    is_reached: bool


class BoardCopy(Protocol):
    """How far this peer's copy of the blackboard is."""

    @property
    def is_stale(self) -> bool:
        """Whether it is served although its peer is cut off, or could not catch up."""

    def seen(self, inherited: bytes = b"", size: int = VECTOR_BYTES_LIMIT) -> bytes:
        """Return a vector of up to `size` bytes of what it has, and of what it lacks of another."""

    def missed(self, vector: bytes) -> bytes:
        """Return what it lacks of a vector, marked so that nobody waits for that again."""

    def awaited(self, vector: bytes) -> bytes:
        """Return what it lacks of a vector and is not marked as missed, without the dates."""

    def includes(self, vector: bytes) -> bool:
        """Return whether it has all that a vector names."""


OUTVOTING_CLOCKS = 3
"""With fewer voters, a partition cannot tell which clock is wrong."""


class ReplicaPeers(msgspec.Struct, frozen=True):
    """The peers that hold the replicas of a partition."""

    voters: tuple[bytes, ...]
    learners: tuple[bytes, ...] = ()


class ClocksWanted(msgspec.Struct, frozen=True):
    """Has these members pinged with a nonce, because their acks show their clocks."""

    peers: tuple[bytes, ...]
    nonce: int


class ClocksJudged(msgspec.Struct, frozen=True):
    """What a peer has concluded from the clocks of its partitions' voters.

    Attributes:
        is_confirmed: Its date rests on a majority of them, heard since its start.
        is_disputed: It is not confirmed because those that it has heard disagree.
        wrong: The peers whose clocks are off. It is among them only if a majority says so.
    """

    is_confirmed: bool = True
    is_disputed: bool = False
    wrong: tuple[bytes, ...] = ()
