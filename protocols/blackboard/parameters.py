"""The times and limits of the blackboard."""

import msgspec

from mesh.definitions.limits import BOARD_QUOTA
from protocols.machine import MILLISECOND_NS, SECOND_NS

MEMBERS_LIMIT = 4096
"""Members of whom something is remembered."""
WRITES_WAITING_LIMIT = 4096
"""Requests that wait for another peer to store them; more are refused."""
DELTA_BYTES = 128 * 1024
"""Bytes of ops in one answer; whoever wants more asks again."""
DELTA_PARTS_LIMIT = 4096
PART_BYTES = 300
"""About what a segment's part takes in a message, beside its ops."""
OMISSIONS_LIMIT = 4096
"""Omitted spans that wait for the op that is said to supersede them."""
SIGNATURES_PER_SECOND = 4096
"""Headers of one link that are verified in a second; what is over is not looked at."""
EVENT_KEYS_LIMIT = 1024
"""Keys that one event names; where more changed, it says so."""
FORKS_LIMIT = 256
"""Forked writers whose evidence is kept."""
GENERATIONS_LIMIT = 1024
"""Generations of one writer; more are not taken."""
COLLECTED_LIMIT = 256
"""Ops that garbage collection looks at in one step."""
COLLECT_PAUSE_NS = 20 * MILLISECOND_NS
"""Between two such steps, where there is more."""
ACKS_WANTED = 3
"""Of how many members a writer asks word that they stored a segment."""


class BoardParameters(msgspec.Struct, frozen=True):
    """What may differ between meshes, and between tests."""

    sync_interval_ns: int = SECOND_NS
    """A random member is asked what it knows, so often while something differs."""
    sync_idle_ns: int = 4 * SECOND_NS
    """And so long after the first time that nothing did."""
    sync_rest_ns: int = 16 * SECOND_NS
    """Each pause is twice as long as the one before, up to this, until something is new."""
    starting_ns: int = 2 * SECOND_NS
    """So long a restarted peer waits for word of its own newest op before it begins anew."""
    replication_ns: int = 10 * SECOND_NS
    """So long a write waits for another peer's word before it is told as not replicated."""
    unanswered_ns: int = 100 * MILLISECOND_NS
    """And so long while nobody has answered since the last that was."""
    want_timeout_ns: int = 5 * SECOND_NS
    session_ns: int = 60 * SECOND_NS
    """So long one member is asked for piece after piece; then others have a turn."""
    compare_interval_ns: int = 5 * SECOND_NS
    """How often live ops are compared with one member at most."""
    compare_timeout_ns: int = 30 * SECOND_NS
    frontier_interval_ns: int = 10 * SECOND_NS
    """How often a peer that has something new says what it has."""
    horizon_ms: int = 7 * 24 * 3600 * 1000
    """Members that were silent for longer hold nothing up; they are reset when they return."""
    reunion_ns: int = 60 * SECOND_NS
    """Who was alone waits so long for all that it remembers before fewer may decide what it has."""
    total_bytes: int = BOARD_QUOTA
    """Live ops of all writers together; what would add to more is refused to local writers."""
    memory_bytes: int = 256 * 1024 * 1024
    """The same limit for as long as the blackboard may not use a store."""
    write_bytes: int = 2 * 1024 * 1024
    write_interval_ns: int = 5 * SECOND_NS
    """Changed rows go to the store when they take that much memory, or are this old."""
    unwritten_bytes: int = 32 * 1024 * 1024
    """If this much waits for a slow disk, further writes have to wait too."""
