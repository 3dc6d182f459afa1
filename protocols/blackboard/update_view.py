"""What the service that carries out updates reads of this replica (`values/staged_updates.py`)."""

from msgspec.structs import replace

from protocols.blackboard.key_versions import KeyVersions
from protocols.blackboard.log.ops import Op
from protocols.blackboard.sync.roster import Roster
from protocols.blackboard.sync.shared_clock import SharedClock
from protocols.blackboard.values import staged_updates
from protocols.blackboard.values.replica import Replica
from protocols.blackboard.values.staged_updates import Place, StagedUpdate
from protocols.board_view import Extent
from protocols.machine import MILLISECOND_NS, Now


class UpdateView:
    """Reads staged updates and their receipts. Times are given by this peer's own clock."""

    def __init__(
        self, replica: Replica, versions: KeyVersions, clock: SharedClock, roster: Roster
    ) -> None:
        self._roster = roster
        self._replica = replica
        self._versions = versions
        self._clock = clock

    def to_publish(self, place: Place, key: str, wall_ms: int) -> StagedUpdate | None:
        """Return the update of `key` that waits at a place, or None if it has gone.

        If a plain write has replaced the version that it has read, that write counts as the later
        one, and the update has no value any more. So it cannot bring back what was deleted.
        """
        shared_ms = wall_ms + self._clock.ahead_ms
        if (staged := staged_updates.staged_at(self._replica, place, key, shared_ms)) is None:
            return None
        present = self._versions.version(key, Extent(), wall_ms).digest
        has_expired = not present and 0 < staged.read_ends_ms <= shared_ms
        return staged if present == staged.read or has_expired else replace(staged, value=b"")

    def ops_at(self, place: Place) -> list[Op]:
        """Return the pieces at a place, or the deletes that have removed them."""
        return staged_updates.ops_at(self._replica, place)

    def receipt(self, key: str, identity: str, wall_ms: int) -> Op | None:
        """Return the op which shows that the update with this id has been published, or None."""
        shared_ms = wall_ms + self._clock.ahead_ms
        return staged_updates.receipt_of(self._replica, key, identity, shared_ms)

    def last_number(self, key: str) -> int:
        """Return the highest number of an update that the entry shows, or 0."""
        return staged_updates.last_number(self._replica, key)

    def is_anyone_away(self, wall_ms: int) -> bool:
        """Return whether a peer is away that may return with writes which no member has."""
        shared_ms = wall_ms + self._clock.ahead_ms
        return bool(self._roster.away(Now(monotonic_ns=0, wall_ns=shared_ms * MILLISECOND_NS)))
