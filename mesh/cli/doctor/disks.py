"""What `mesh doctor` says about the disks of running peers that have lost data."""

import time
from collections.abc import Iterator

from mesh.cli.doctor.finding import Finding
from mesh.cli.doctor.peers import Seen
from mesh.local.requests.partition_status import named

LATELY_S = 24 * 3600


def look(peers: list[Seen]) -> Iterator[Finding]:
    """Report on each local peer that answers."""
    for peer in peers:
        disk = peer.status.get("disk", {})
        if disk.get("damaged_at", 0) > time.time() - LATELY_S:
            yield Finding(
                "disk-damage", peer.name, "warning",
                f"its rows of {named(disk['damaged_partitions'])} were damaged or wrong",
                "the other peers rebuild such replicas, but this disk may lose data again",
                "look for disk and memory errors in the system's log",
            )  # fmt: skip
