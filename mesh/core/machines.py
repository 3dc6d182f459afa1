"""Constructs the state machines of one peer, and connects them to each other."""

import random
from collections.abc import Callable, Mapping
from typing import NamedTuple

from mesh.core.routing import (
    AUCTION,
    BACKUPS,
    BLOBS,
    BOARD,
    CLOCK,
    EVENTS,
    GOSSIP,
    INVITATIONS,
    LOG,
    PARTITIONS,
    RELOADS,
    TASKS,
    VOTING,
)
from mesh.core.settings import CoreSettings
from protocols.auction.auction import Auction
from protocols.backups import Backups
from protocols.blackboard.blackboard import Blackboard
from protocols.blobs.blobs import Blobs
from protocols.event_search import EventSearch
from protocols.features import Features, attach_features
from protocols.gossip.gossip import Gossip
from protocols.identity import Keyring
from protocols.invitations.invitations import Invitations
from protocols.lags import Lags
from protocols.log_clock import LogClock
from protocols.machine import Instant, Machine
from protocols.majority_clock import MajorityClock
from protocols.partitions.partitions import Partitions
from protocols.partitions.storage.store import Store
from protocols.reloads import Reloads
from protocols.tasks.tasks import Tasks
from protocols.trust import Trust
from protocols.versions import ActiveVersion
from protocols.voting.ballots import Ballots
from protocols.voting.log import Log


class Machines(NamedTuple):
    """All state machines of one peer."""

    gossip: Gossip
    auction: Auction
    tasks: Tasks[Features]
    board: Blackboard
    voting: Ballots
    log: Log
    invitations: Invitations
    blobs: Blobs
    partitions: Partitions
    reloads: Reloads
    backups: Backups
    events: EventSearch
    clock: MajorityClock

    def by_name(self) -> dict[str, Machine]:
        """Return the machines by the names that routes and journal records use for them."""
        return {
            CLOCK: self.clock,
            GOSSIP: self.gossip,
            AUCTION: self.auction,
            TASKS: self.tasks,
            BOARD: self.board,
            VOTING: self.voting,
            LOG: self.log,
            INVITATIONS: self.invitations,
            BLOBS: self.blobs,
            PARTITIONS: self.partitions,
            RELOADS: self.reloads,
            BACKUPS: self.backups,
            EVENTS: self.events,
        }


def make_machines(
    settings: CoreSettings,
    keyring: Keyring,
    credential: bytes,
    root: bytes,
    boot: int,
    rng: random.Random,
    entropy: Callable[[int], bytes],
    compile_schema: Callable[[bytes], Callable[[object], str | None]],
    store: Store,
    version: ActiveVersion,
    board_store: Store | None,
    lags: Lags,
    heard_at: Mapping[bytes, Instant],
) -> Machines:
    """Create the machines of a peer. The arguments are those of `PeerCore`.

    Pass `version` to each machine that has formats in `protocols.versions.INTRODUCED`.
    """
    one, two, three, four, five = (random.Random(rng.getrandbits(64)) for _ in range(5))
    trust = Trust(root)
    gossip = Gossip(keyring, credential, boot, settings.gossip, one, trust, heard_at)
    partitions = Partitions(
        keyring, settings.partitions, store, five, trust.outcasts, gossip.may_hold_replicas,
        gossip.overlay,
    )  # fmt: skip
    partitions.await_clocks()
    rows, standby = partitions.rows, partitions.standby_has
    board = Blackboard(
        keyring, credential, settings.board, four, trust, compile_schema, board_store,
        settings.disk_epoch, gossip.is_unaware, partitions.is_sole_voter, lags, gossip.is_direct,
        partitions.is_leader, gossip.credential_of, gossip.overlay,
        gossip.is_outbound_only,
    )  # fmt: skip
    clock = MajorityClock(
        keyring.peer, boot, partitions.timekeepers, gossip.is_alive, gossip.overlay
    )
    log_clock = LogClock(
        keyring.peer, gossip.clock_offset_ns, clock.date, partitions.timekeepers, gossip.overlay
    )
    return Machines(
        gossip,
        Auction(keyring.peer, settings.auction, two, entropy, boot),
        Tasks(
            keyring,
            boot,
            settings.tasks,
            three,
            compile_schema,
            trust,
            rows,
            attach_features,
            version,
            standby,
            board.catch_up,
            board.key_versions,
            lags,
            gossip.overlay,
            partitions.keepers,
            gossip.may_hold_replicas,
        ),
        board,
        Ballots(keyring, root, boot, gossip.overlay),
        Log(keyring, credential, root, boot, log_clock),
        Invitations(root, keyring),
        Blobs(keyring.peer, settings.blobs, gossip.may_hold_replicas, partitions.majority, lags),
        partitions,
        Reloads(),
        Backups(),
        EventSearch(),
        clock,
    )
