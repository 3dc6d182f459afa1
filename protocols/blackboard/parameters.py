"""The times and limits of the blackboard."""

import msgspec

from mesh.definitions.limits import BOARD_QUOTA
from protocols.machine import MILLISECOND_NS, SECOND_NS

MEMBERS_LIMIT = 4096
"""The most members about which any part of the blackboard keeps state."""
WRITES_WAITING_LIMIT = 4096
"""The most writes that wait for another peer to store them. Further writes are refused."""
DELTA_BYTES = 128 * 1024
"""About the most bytes of ops in one delta. A peer that lacks more asks again."""
DELTA_PARTS_LIMIT = 4096
PART_BYTES = 300
"""The approximate size of a segment's part in a message, not counting its ops."""
OMISSIONS_LIMIT = 4096
"""The most omitted ranges that wait for the op that is claimed to supersede them."""
SIGNATURES_PER_SECOND = 4096
"""The most headers from one link that are verified in a second. Further ones are ignored."""
EVENT_KEYS_LIMIT = 1024
"""The most keys in one `EntriesChanged`. If more have changed, the event is marked as partial."""
FORKS_LIMIT = 256
"""The most forked writers whose evidence is kept."""
GENERATIONS_LIMIT = 8192
"""The most generations of one writer. Ops of further generations are not accepted."""
KEPT_CHAINS_LIMIT = 65_536
"""The most chains of all writers, including the retired ones."""
RETIRE_ABOVE = 256
WRITERS_BEGUN_LIMIT = 3072
"""The most peers that begin to write, so that their credentials fit beside those of the members."""
COLLECTED_LIMIT = 256
"""The most ops that garbage collection examines in one step."""
COLLECT_PAUSE_NS = 20 * MILLISECOND_NS
"""The pause between two steps of garbage collection, while it has more to examine."""
ACKS_WANTED = 3
"""How many members a writer asks to acknowledge that they have stored a segment."""


class BoardParameters(msgspec.Struct, frozen=True):
    """The blackboard's timeouts and quotas that can differ between meshes, and between tests."""

    sync_interval_ns: int = SECOND_NS
    """The interval between rounds of anti-entropy while replicas are changing or differ."""
    sync_idle_ns: int = 4 * SECOND_NS
    """The interval after the first round that finds no difference."""
    sync_rest_ns: int = 16 * SECOND_NS
    """The longest interval. It doubles up to this for as long as nothing changes."""
    starting_ns: int = 2 * SECOND_NS
    """How long a restarted peer waits to hear of its last op before it begins a new generation."""
    replication_ns: int = 10 * SECOND_NS
    """How long a write waits for an acknowledgement before it is reported as not replicated."""
    unanswered_ns: int = 100 * MILLISECOND_NS
    """The shorter wait that applies after such a timeout, until a member responds again."""
    want_timeout_ns: int = 5 * SECOND_NS
    session_ns: int = 60 * SECOND_NS
    """How long one session may pull ops from a member before other members get a turn."""
    compare_interval_ns: int = 5 * SECOND_NS
    """The shortest time between two comparisons of live ops with the same member."""
    compare_timeout_ns: int = 30 * SECOND_NS
    frontier_interval_ns: int = 10 * SECOND_NS
    """How often a peer looks for garbage, and in a small mesh the least time between proposals."""
    horizon_ms: int = 7 * 24 * 3600 * 1000
    """A member that is absent for longer no longer delays collection, and is reset on return."""
    reunion_ns: int = 60 * SECOND_NS
    """How long a peer that was alone counts all remembered peers in the quorum for a reset."""
    retire_above: int = RETIRE_ABOVE
    """Chains are retired once more than this many have been followed by a later generation."""
    total_bytes: int = BOARD_QUOTA
    """The quota for the live ops of all writers. A local write that would exceed it is refused."""
    write_bytes: int = 2 * 1024 * 1024
    write_interval_ns: int = 5 * SECOND_NS
    """Changed rows are written to disk once they take `write_bytes`, or are this old."""
    unwritten_bytes: int = 32 * 1024 * 1024
    """If this many bytes wait for a slow disk, further writes are refused until it catches up."""
