"""What a leader reports about its partition, for operators. No decision depends on a report."""

from typing import Annotated

import msgspec

from protocols.partitions.parameters import REPLICAS_LIMIT
from protocols.partitions.routes import PartitionField, ReplicaField, Route
from protocols.partitions.storage.checksum import CHECKSUM_BYTES
from protocols.wire import CountField


class ReplicaReport(msgspec.Struct, frozen=True, array_like=True):
    """One replica, as its leader sees it.

    Attributes:
        lag: How many committed entries it is not known to have.
        answers: Whether it has answered within the last election timeout.
        checksum: Its checksum in the last comparison, or empty if it had no part in that. It is
            `checksum.DAMAGED` if the replica could not read its rows.
    """

    replica: ReplicaField
    lag: CountField
    answers: bool
    checksum: Annotated[bytes, msgspec.Meta(max_length=CHECKSUM_BYTES)]


class Report(msgspec.Struct, frozen=True, array_like=True):
    """One partition, as its leader sees it.

    Attributes:
        compared_index: The log index of this leader's last finished comparison, or 0.
    """

    route: Route
    commit_index: CountField
    compared_index: CountField
    replicas: Annotated[tuple[ReplicaReport, ...], msgspec.Meta(max_length=REPLICAS_LIMIT)]


class ComparisonWanted(msgspec.Struct, frozen=True, array_like=True):
    """Asks for a comparison at a log index above `after`. Repeating it starts no second one."""

    partition: PartitionField
    after: CountField
