"""What `mesh doctor` says about the troubles that peers have reported, on any host."""

from collections.abc import Iterator

from mesh.cli.doctor.finding import Finding
from mesh.cli.doctor.peers import Seen
from protocols.signals import BLOCKED_WORKER, BOARD_LACKS_ROOM, DELETED_EARLY, SLOW_DISK, WITHDRAWN

MAKE_ROOM = "free some space on its disk, or enlarge the disk; it then catches up by itself"
ADVICE = {
    SLOW_DISK: (
        "commits that need this peer wait for its disk",
        "look for disk errors in the system's log and for other programs that use the disk, or "
        "move the mesh folder to a faster one; a severe lack of processor time can also cause this",
    ),
    BLOCKED_WORKER: (
        "that worker's async handlers stand still while their timeouts run, and so do its plain "
        "handlers if it does not respond",
        "await that call, move it into `asyncio.to_thread`, or make its handler a plain `def`. "
        "Move a call that holds the interpreter's lock into a child process",
    ),
    WITHDRAWN: ("new work is refused if another peer fails or runs short of space", MAKE_ROOM),
    BOARD_LACKS_ROOM: ("its clients may read old values, or miss entries", MAKE_ROOM),
    DELETED_EARLY: (
        "those runs can no longer be looked up, redriven or archived",
        "enlarge the quota or the disk, or shorten the retention; `mesh logs --kind "
        "tasks.deleted-early` on its host shows the times",
    ),
}
"""Why each kind of trouble matters, and its remedy. The kind is the name of the check."""
UNKNOWN = "this release does not know that kind of trouble", "run `mesh doctor` on that host"


def look(peers: list[Seen]) -> Iterator[Finding]:
    """Report each trouble once, however many local peers have heard of it."""
    rows = [row for peer in peers for row in peer.status.get("troubles", ())]
    details = {(row["name"], row["kind"]): row["detail"] for row in rows}
    for (name, kind), detail in sorted(details.items()):
        yield Finding(kind, name, "warning", detail, *ADVICE.get(kind, UNKNOWN))
