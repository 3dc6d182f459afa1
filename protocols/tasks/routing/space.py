"""The refusal of new work because a peer has run out of disk space."""

from protocols.errors import Refused
from protocols.signals import SpaceReported

NO_SPACE = "NoSpace"
MIB = 1024 * 1024


def no_space(full: SpaceReported) -> Refused:
    """Return the refusal that names a full peer. It asks for no retry, because that may be long."""
    used, limit = (f"{each / MIB:,.1f} MiB" for each in (full.use.used_bytes, full.use.limit_bytes))
    if full.use.is_quota:
        found, remedy = f"its quota of {limit}", "restart that peer with a larger --quota"
    else:
        found, remedy = f"the {limit} that its disk has room for", "free some space on that disk"
    return Refused(
        NO_SPACE,
        f"the peer {full.name} is out of disk space, so no new tasks are accepted: it uses {used} "
        f"of {found}. Running work goes on. Ended tasks are deleted early, but those with an "
        "idempotency key only after 24 hours. Cancel waiting tasks, delete ended ones with `mesh "
        f"erase`, or {remedy}; `mesh doctor` shows the space of the peers",
    )
