"""What `mesh doctor` says about the disks of running peers that are slow or have lost data."""

import time
from collections.abc import Iterator

from mesh.cli.doctor.finding import Finding
from mesh.cli.doctor.peers import Seen
from mesh.local.requests.partition_status import named

SLOW_S = 0.25
LATELY_S = 24 * 3600


def look(peers: list[Seen]) -> Iterator[Finding]:
    """Report on each local peer that answers."""
    for peer in peers:
        disk = peer.status.get("disk", {})
        if (disk.get("sync_seconds") or 0) > SLOW_S:
            yield Finding(
                "disk-latency", peer.name, "warning",
                f"each of its latest syncs took {disk['sync_seconds']:.2f} s or more",
                "commits that need this peer wait for its disk",
                "look for disk errors in the system's log and for other programs that use the "
                "disk, or move the mesh folder to a faster one",
            )  # fmt: skip
        if disk.get("damaged_at", 0) > time.time() - LATELY_S:
            yield Finding(
                "disk-damage", peer.name, "warning",
                f"its rows of {named(disk['damaged_partitions'])} were damaged or wrong",
                "the other peers rebuild such replicas, but this disk may lose data again",
                "look for disk and memory errors in the system's log",
            )  # fmt: skip
