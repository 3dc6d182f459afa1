"""The settings of one core, which group the parameters of each of its machines."""

import msgspec

from protocols.auction.parameters import AuctionParameters
from protocols.blackboard.parameters import BoardParameters
from protocols.blobs.parameters import BlobParameters
from protocols.gossip.parameters import GossipParameters
from protocols.partitions.parameters import PartitionParameters
from protocols.tasks.parameters import TaskParameters
from protocols.versions import Software


class CoreSettings(msgspec.Struct, frozen=True):
    """Everything that may differ between two peers of one mesh, and between tests."""

    gossip: GossipParameters = GossipParameters()
    auction: AuctionParameters = AuctionParameters()
    tasks: TaskParameters = TaskParameters()
    board: BoardParameters = BoardParameters()
    blobs: BlobParameters = BlobParameters()
    partitions: PartitionParameters = PartitionParameters()
    tasks_on_partitions: bool = True
    """False makes the partitions unreachable for tasks, and leaves their rows to a simulation."""
    software: Software = Software()
    disk_epoch: int = 0
    """Changes whenever the peer's folder may have lost writes. 0 means that this is unknown."""
