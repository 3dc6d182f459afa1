"""The settings of the partitions, and the limits that cannot be set."""

import msgspec

from protocols.errors import ConfigurationError
from protocols.machine import MILLISECOND_NS, SECOND_NS

DEFAULT_PARTITIONS = 16
PARTITIONS_LIMIT = 256
REPLICATION_FACTORS = (3, 5)
REPLICAS_LIMIT = 16
"""Voters and learners of one partition together, while replicas are being replaced."""
COMMIT_BYTES_LIMIT = 8 * 1024 * 1024
"""Bytes in the changes of one commit. Its log entry has to fit into one message."""
LOG_AGE_LEAST_NS = 300 * SECOND_NS
"""A short retention lowers `log_age_ns`, but not so far that a restart would need snapshots."""


class PartitionParameters(msgspec.Struct, frozen=True, kw_only=True):
    """The settings that may differ between the peers of a mesh.

    Attributes:
        heartbeat_ns: The time between two heartbeats of a leader.
        election_ns: A follower starts an election after this much silence, plus a random time of
            up to the same length.
        announce_ns: How often a leader repeats its announcement to all members.
        replace_ns: A replica that its leader has not heard for this long is replaced.
        balance_ns: A peer is given leadership, or replicas that are healthy elsewhere, only after
            it has been up for this long.
        starting_ns: For this long after its own start, a leader gives way to the preferred voter
            without that delay, so that a mesh that has just started has its final leaders.
        log_entries: A log keeps this many applied entries for followers that fall behind.
        log_bytes: It keeps fewer if they take more than this many bytes, or more than their
            share of a small disk quota.
        log_age_ns: Applied entries are also deleted at between one and two times this age, so
            that deleted rows do not live on in a quiet log.
        backlog_bytes: A leader refuses commits while this many bytes wait to be applied, and a
            follower takes no entries.
        snapshot_chunk_bytes: A snapshot travels in chunks of about this size.
    """

    heartbeat_ns: int = 500 * MILLISECOND_NS
    election_ns: int = 2 * SECOND_NS
    announce_ns: int = 5 * SECOND_NS
    replace_ns: int = 60 * SECOND_NS
    balance_ns: int = 10 * SECOND_NS
    starting_ns: int = 10 * SECOND_NS
    log_entries: int = 20_000
    log_bytes: int = 32 * 1024 * 1024
    log_age_ns: int = 3600 * SECOND_NS
    backlog_bytes: int = 16 * 1024 * 1024
    snapshot_chunk_bytes: int = 512 * 1024

    def __post_init__(self) -> None:
        """Refuse settings that cannot work.

        Raises:
            ConfigurationError: A number is not above zero, or heartbeats are too rare.
        """
        for name in self.__struct_fields__:
            if getattr(self, name) <= 0:
                raise ConfigurationError(f"partitions.{name} must be above zero")
        if self.snapshot_chunk_bytes > COMMIT_BYTES_LIMIT // 2:
            raise ConfigurationError(
                f"partitions.snapshot_chunk_bytes must be at most {COMMIT_BYTES_LIMIT // 2}, or a "
                "chunk that ends with a large row does not fit into a message"
            )
        if self.election_ns < 2 * self.heartbeat_ns:
            raise ConfigurationError(
                "partitions.election_ns must be at least twice partitions.heartbeat_ns, or "
                "followers start elections while their leader is healthy"
            )
