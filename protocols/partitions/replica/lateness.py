"""How late this peer's own heartbeats have been, which tells it that it is overloaded.

A peer that gets too little of the processor has not read its messages, so the silence of another
replica proves nothing. Its fellows often share that processor. An election would make a new leader
load the partition's tasks, and handing them back would do so again, which makes everybody later
still. So for a while after a late heartbeat, as with Lifeguard's local health (Dadgar et al. 2018):

- its followers wait longer for their leaders, and its leaders for their majorities;
- its leaders do not hand over only to even out the load.

A single late heartbeat may come from a freeze, so it counts only until the peer has caught up. A
peer that is on time waits as before, and an ended process is still replaced at once.
"""

from protocols.machine import Instant
from protocols.partitions.parameters import PartitionParameters

SLACK_ELECTIONS = 3
"""The timeouts grow by at most this many election timeouts."""
MEMORY_ELECTIONS = 15
"""A peer counts as overloaded for this many election timeouts, if it was late twice in as many."""


class Lateness:
    """The lateness of one peer.

    Attributes:
        slack_ns: What is added to Raft's timeouts, or 0 unless this peer is overloaded.
    """

    def __init__(self, parameters: PartitionParameters) -> None:
        self._parameters = parameters
        self.slack_ns = 0
        self._until: Instant = 0
        self._repeats_until: Instant = 0
        """Until when another late heartbeat shows an overload."""

    def note_tick(self, late_ns: int, now: Instant) -> bool:
        """Take the lateness of a heartbeat, and return whether `slack_ns` has changed."""
        before, election_ns = self.slack_ns, self._parameters.election_ns
        if late_ns >= self._parameters.heartbeat_ns:
            self.slack_ns = max(before, min(2 * late_ns, SLACK_ELECTIONS * election_ns))
            memory_ns = MEMORY_ELECTIONS * election_ns
            self._until = now + (memory_ns if now < self._repeats_until else election_ns)
            self._repeats_until = now + memory_ns
        elif now >= self._until:
            self.slack_ns = 0
        return self.slack_ns != before
