"""What a leader knows of one follower, and how much it may send to it.

The three states of flow control are those of etcd-io/raft.

    state       event                                      next state
    PROBE       the probe is accepted                      REPLICATE
    PROBE       the probe is rejected                      PROBE, further back
    REPLICATE   a rejection, or the follower unreachable   PROBE
    either      the next entry has been compacted          SNAPSHOT
    SNAPSHOT    an acknowledgement reaches the log         REPLICATE
    SNAPSHOT    the host reports the outcome               PROBE
"""

import enum
from collections import deque

from protocols.raft.settings import RaftSettings


class Flow(enum.Enum):
    """The state of flow control, which decides how the leader sends entries to a follower."""

    PROBE = "probe"
    """The leader sends one message at a time, until it finds where the two logs agree."""
    REPLICATE = "replicate"
    """The leader sends a window of messages, without waiting for their acknowledgements."""
    SNAPSHOT = "snapshot"
    """The leader sends no entries, because its host is sending a snapshot."""


class Progress:
    """The leader's record of how far it has replicated its log to one follower in this term.

    Attributes:
        match_index: the follower's disk is known to hold the leader's log up to here.
        next_index: the next entry to send.
        state: how entries are sent.
        last_heard_ns: when the follower last responded, or None if not yet in this term.
        is_active: whether it has responded since the last quorum check.
        is_spare: whether new entries are collected for it, instead of being sent at once.
        is_paused: whether it gets only heartbeats, because the host has said so.
        read_round: the latest round of reads that it has confirmed.
        sent_commit_index: the highest commit index that the messages sent so far give it.
        is_append_due: whether to send one `Append` even without new entries or room.
        retries_on_response: whether its next heartbeat response makes an `Append` due.
    """

    __slots__ = (
        "_has_probed",
        "_inflight",
        "_inflight_bytes",
        "is_active",
        "is_append_due",
        "is_paused",
        "is_spare",
        "last_heard_ns",
        "match_index",
        "next_index",
        "read_round",
        "retries_on_response",
        "sent_commit_index",
        "state",
    )

    def __init__(self, next_index: int, is_active: bool) -> None:
        self.match_index = 0
        self.next_index = next_index
        self.state = Flow.PROBE
        self.last_heard_ns: int | None = None
        self.is_active = is_active
        self.is_spare = self.is_paused = False
        self.read_round = 0
        self.sent_commit_index = 0
        self.is_append_due = True
        self.retries_on_response = False
        self._has_probed = False
        self._inflight: deque[tuple[int, int]] = deque()  # each message's last index and bytes
        self._inflight_bytes = 0

    def has_room(self, settings: RaftSettings) -> bool:
        """Whether another message with entries may be sent now."""
        if self.state is not Flow.REPLICATE:
            # A probe is repeated without its entries, which may be large and still on their way.
            return self.state is Flow.PROBE and self.is_append_due and not self._has_probed
        return (
            not self.is_spare
            and len(self._inflight) < settings.max_inflight_messages
            and self._inflight_bytes < settings.max_inflight_bytes
        )

    def sent(self, count: int, size: int, commit_index: int) -> None:
        """Record an `Append` of `count` entries from `next_index` on, of `size` bytes in all."""
        last_index = self.next_index + count - 1
        self.is_append_due = False
        self._has_probed = self.state is Flow.PROBE
        self.sent_commit_index = min(commit_index, last_index)
        if count and self.state is Flow.REPLICATE:
            self.next_index = last_index + 1
            self._inflight.append((last_index, size))
            self._inflight_bytes += size

    def accepted(self, index: int, first_index: int) -> None:
        """Record an acknowledgement, given the first index that the leader's log still holds."""
        self.match_index = max(self.match_index, index)
        if self.state is Flow.REPLICATE:
            self.next_index = max(self.next_index, index + 1)
            while self._inflight and self._inflight[0][0] <= index:
                self._inflight_bytes -= self._inflight.popleft()[1]
        elif index + 1 >= (self.next_index if self.state is Flow.PROBE else first_index):
            self._enter(Flow.REPLICATE, self.match_index + 1)

    def expects_rejection(self, index: int) -> bool:
        """Whether a rejection at `index` is current, and not the reply to an outdated `Append`."""
        if index <= self.match_index or self.state is Flow.SNAPSHOT:
            return False
        return self.state is Flow.REPLICATE or index == self.next_index - 1

    def probe(self, previous_index: int, *, at_once: bool) -> None:
        """Enter PROBE, to test whether the follower's log matches at `previous_index`.

        The leader sends the probe immediately if `at_once`, and otherwise after the next heartbeat
        response.
        """
        self._enter(Flow.PROBE, max(previous_index, self.match_index) + 1)
        self.is_append_due = at_once

    def await_snapshot(self) -> None:
        """Enter SNAPSHOT, in which the leader sends no entries to this follower."""
        self._enter(Flow.SNAPSHOT, self.next_index)

    def _enter(self, state: Flow, next_index: int) -> None:
        self.state = state
        self.next_index = next_index
        self.is_append_due = self.is_spare = self._has_probed = False
        self._inflight.clear()
        self._inflight_bytes = 0
