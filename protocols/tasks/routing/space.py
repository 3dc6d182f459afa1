"""What callers are told when a peer has run out of disk space."""

from protocols.errors import Refused
from protocols.signals import SpaceReported

NO_SPACE = "NoSpace"
MIB = 1024 * 1024


def awaited_space(full: SpaceReported) -> str:
    """Return what a task waits for while a peer has no room for its result."""
    found, remedy = _limit_and_remedy(full)
    return (
        f"disk space at the peer {full.name}, which has used up {found}: wait until ended tasks "
        f"are deleted, delete some with `mesh erase`, or {remedy}"
    )


def _limit_and_remedy(full: SpaceReported) -> tuple[str, str]:
    limit = f"{full.use.limit_bytes / MIB:,.1f} MiB"
    if full.use.is_quota:
        return f"its quota of {limit}", "restart that peer with a larger --quota"
    return f"the {limit} that its disk has room for", "free some space on that disk"


def no_space(full: SpaceReported) -> Refused:
    """Return the refusal that names a full peer. It asks for no retry, because that may be long."""
    used = f"{full.use.used_bytes / MIB:,.1f} MiB"
    found, remedy = _limit_and_remedy(full)
    return Refused(
        NO_SPACE,
        f"the peer {full.name} is out of disk space, so no new tasks are accepted: it uses {used} "
        f"of {found}. Running work goes on. Ended tasks are deleted early, but those with an "
        "idempotency key only after 24 hours. Cancel waiting tasks, delete ended ones with `mesh "
        f"erase`, or {remedy}; `mesh doctor` shows the space of the peers",
    )
