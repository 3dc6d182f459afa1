"""The machines of one peer, made together."""

import random
from collections.abc import Callable
from typing import NamedTuple

from mesh.core.routing import (
    AUCTION,
    BLOBS,
    BOARD,
    CUSTODY,
    GOSSIP,
    INVITATIONS,
    LOG,
    PARTITIONS,
    TASKS,
    VOTING,
)
from mesh.core.settings import CoreSettings
from protocols.auction.auction import Auction
from protocols.blackboard.blackboard import Blackboard
from protocols.blobs.blobs import Blobs
from protocols.custody.custody import Custody
from protocols.gossip.gossip import Gossip
from protocols.identity import Keyring
from protocols.invitations.invitations import Invitations
from protocols.machine import Machine
from protocols.partitions.partitions import Partitions
from protocols.partitions.store import Store
from protocols.tasks.tasks import Tasks
from protocols.trust import Trust
from protocols.voting.ballots import Ballots
from protocols.voting.log import Log


class Machines(NamedTuple):
    """The machines, each by its own name."""

    gossip: Gossip
    auction: Auction
    tasks: Tasks
    board: Blackboard
    voting: Ballots
    log: Log
    invitations: Invitations
    blobs: Blobs
    custody: Custody
    partitions: Partitions | None

    def by_name(self) -> dict[str, Machine]:
        """The same, by the names that routes and records have for them."""
        machines: dict[str, Machine] = {
            GOSSIP: self.gossip,
            AUCTION: self.auction,
            TASKS: self.tasks,
            BOARD: self.board,
            VOTING: self.voting,
            LOG: self.log,
            INVITATIONS: self.invitations,
            BLOBS: self.blobs,
            CUSTODY: self.custody,
        }
        if self.partitions is not None:
            machines[PARTITIONS] = self.partitions
        return machines


def make_machines(
    settings: CoreSettings,
    keyring: Keyring,
    credential: bytes,
    root: bytes,
    boot: int,
    rng: random.Random,
    entropy: Callable[[int], bytes],
    compile_schema: Callable[[bytes], Callable[[object], str | None]],
    store: Store | None,
) -> Machines:
    """New machines; the arguments are those of `PeerCore`."""
    one, two, three, four, five = (random.Random(rng.getrandbits(64)) for _ in range(5))
    trust = Trust(root)
    partitions = None
    if store is not None:
        six = random.Random(rng.getrandbits(64))
        partitions = Partitions(keyring.peer, settings.partitions, store, six, trust.outcasts)
    return Machines(
        Gossip(keyring, credential, boot, settings.gossip, one, trust),
        Auction(keyring.peer, settings.auction, two, entropy, boot),
        Tasks(keyring, boot, settings.tasks, three, compile_schema, trust),
        Blackboard(keyring, credential, settings.board, four, trust, compile_schema),
        Ballots(keyring, root, boot),
        Log(keyring, credential, root, boot),
        Invitations(root, keyring),
        Blobs(keyring.peer, settings.blobs),
        Custody(keyring.peer, settings.custody, five, trust.outcasts),
        partitions,
    )
