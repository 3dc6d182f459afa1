"""What `mesh doctor` says about peers whose copy of the blackboard is not current."""

from collections.abc import Iterator

from mesh.cli.doctor.finding import Finding
from mesh.cli.doctor.peers import Seen
from mesh.cli.doctor.troubles import MAKE_ROOM
from mesh.local.requests.board_requests import BoardStatus
from protocols.blackboard.events import DISK_BEHIND, NO_ROOM, TOO_MANY_CHAINS, WRITER_OVER_QUOTA

ADVICE = {
    "catching-up": (
        "its reads, writes and reactions wait meanwhile",
        "wait; `mesh board status` at that peer shows the progress",
    ),
    "stale": (
        "its clients and handlers may read old values, or miss entries",
        "wait for the network, or start or reconnect the peers that are away. For those that are "
        'gone for good, see "When a host is lost" in the manual',
    ),
}
REFUSING = {
    NO_ROOM: MAKE_ROOM,
    DISK_BEHIND: "wait for its disk, or write less to the blackboard",
    WRITER_OVER_QUOTA: "give all peers the same --board-quota",
    TOO_MANY_CHAINS: "back up the peer that has those writes, and restore it as a new mesh",
}
"""The remedies for a copy that is stale because it refuses others' writes."""


def look(peers: list[Seen]) -> Iterator[Finding]:
    """Report each local peer that is catching up or stale."""
    for peer in peers:
        copy = peer.status.get("blackboard", {}).get("copy")
        if copy and copy["state"] in ADVICE:
            why, remedy = ADVICE[copy["state"]]
            remedy = REFUSING.get(copy["reason"], remedy)
            yield Finding("blackboard", peer.name, "warning", str(BoardStatus(**copy)), why, remedy)
