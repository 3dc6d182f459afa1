"""The timeout and the limits of one replica."""

import msgspec

KIB = 1024
MIB = 1024 * KIB


class RaftSettings(msgspec.Struct, frozen=True, kw_only=True):
    """A replica's election timeout, flow control and batch sizes.

    Byte limits are measured with `entry_size`, and always admit one entry, however large it is.

    Attributes:
        election_timeout_ns: a follower campaigns after a silence of between one and two
            times this. It is also the length of the leader's lease, the period of
            check-quorum, and the time allowed for a leadership transfer.
        max_append_bytes: the maximum size of the entries in one `Append`.
        max_inflight_messages: unacknowledged `Append` messages with entries, per follower.
        max_inflight_bytes: a follower is sent no more once this much is unacknowledged.
        max_uncommitted_bytes: the maximum size of the entries that a leader has appended and its
            host has not yet applied. The leader refuses proposals beyond it.
        max_apply_bytes: the maximum size of one batch of committed entries.
        announce_commits: whether a leader sends an empty `Append` to announce a new commit
            index. Otherwise followers learn it from the next entries or heartbeat.
        spare_delay_ns: for how long new entries are collected for a voter that the last commit
            did not need. With 0, every follower is sent each entry at once.
    """

    election_timeout_ns: int = 1_000_000_000
    max_append_bytes: int = 48 * KIB
    max_inflight_messages: int = 64
    max_inflight_bytes: int = 4 * MIB
    max_uncommitted_bytes: int = 32 * MIB
    max_apply_bytes: int = MIB
    announce_commits: bool = True
    spare_delay_ns: int = 0
