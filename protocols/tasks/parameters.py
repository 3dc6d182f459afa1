"""What can be tuned of the tasks protocol, and the limits that cannot."""

import msgspec

from protocols.errors import ConfigurationError
from protocols.machine import MILLISECOND_NS, SECOND_NS

NEVER = 1 << 62
"""A monotonic instant that does not come."""

TERM = 1
"""The term of attempts at tasks of a local store; those of partitions are higher."""
CLOCK_LOOK_NS = 30 * SECOND_NS
"""What is due by the wall clock is looked at so often at least: that clock may be set."""
LOOKUPS_LIMIT = 1024
"""Questions to other peers that wait for an answer."""
PARKED_SUBMISSIONS_LIMIT = 64
"""Submissions that wait for a skill's spec."""
SPECS_LIMIT = 4096
MEMBERS_LIMIT = 4096
GRANTS_LIMIT = 8192
JOBS_PER_CUSTODIAN_LIMIT = 8192
"""Attempts that a worker holds for one custodian, as many as fit into one `Beat`."""
JOBS_BYTES_LIMIT = 256 * 1024 * 1024
"""Inputs that a worker holds for all custodians together."""
CHUNK_LIMIT = 256
"""Jobs shorter than a millisecond that are handed to the agents at once, per skill."""
RECENT_LIMIT = 4096
"""Acknowledged outcomes that a worker remembers, to answer a repeated `Assign`."""
RECENT_NS = 60 * SECOND_NS
RECENT_VALUE_LIMIT = 16 * 1024
MESSAGE_BYTES = 48 * 1024
"""Jobs and outcomes are packed into messages of about this size, which travel whole."""
INPUT_KEPT_BYTES = 4096
"""An input up to this size stays with its task's end."""
HISTORY_LIMIT = 64
"""Attempts shown in a `TaskView`, the newest."""
WANTED_LIMIT = 1024
"""Requests for steps that wait for a skill's spec."""
REQUESTS_LIMIT = 131_072
"""Tasks and requests of attempts that wait for budgets; as many for rate limits."""
PAGE_BYTES = 1024 * 1024
"""Steps are told in messages of about this size, or one alone."""
MAIL_LIMIT = 10_000
"""Messages that wait for a task; of those that were taken, as many ids are remembered."""
CHILDREN_LIMIT = 256
"""Children shown in a `TaskView`."""
UNDO_RETRIES = 3
"""Further attempts that a workflow gets for its undo steps."""
STEPS_SHOWN = 256
"""Steps shown in a `TaskView`."""
LISTED_LIMIT = 1000
"""Tasks that a custodian tells at once."""
LISTED_EVERYWHERE_LIMIT = 10_000
"""Tasks of all custodians in one `TasksListed`."""
LISTED_EVERYWHERE_BYTES = 32 * 1024 * 1024
"""Of what they tell for one, above which none is asked for more."""
DIRECT_QUEUE_PER_SLOT, DIRECT_QUEUE_SPARE = 4, 16
"""A worker holds at most 4 × slots + 16 jobs of a skill that came without a lot."""
OFFERS_LIMIT = 1024
"""Offers on the blackboard that a peer looks at; the oldest make room."""
CLAIMERS_LIMIT = 4096
OFFER_UNITS_LIMIT = 256
"""Places that one offer asks for beyond those that were claimed."""
PLACES_LIMIT = 2**40
"""Places that are claimed under one number: far above what anybody has."""
OFFER_KEPT_NS = 15 * SECOND_NS
"""Offers and claims end so long after they were written last: those of the dead do, too."""
PARKED_PER_SLOT, PARKED_SPARE = 4, 16
"""Parked tasks of a skill beyond which its custodian binds nothing but children."""


class TaskParameters(msgspec.Struct, frozen=True, kw_only=True):
    """The numbers of the tasks protocol; see the table in docs/protocols/tasks.md."""

    pending_tasks: int = 100_000
    pending_bytes: int = 256 * 1024 * 1024
    batch_tasks: int = 16_384
    depth: int = 32
    units: int = 2048
    target_us: int = 4_000
    idle_ns: int = 200 * MILLISECOND_NS
    retry_first_ns: int = 50 * MILLISECOND_NS
    retry_most_ns: int = 5 * SECOND_NS
    avoid_ns: int = 500 * MILLISECOND_NS
    losses: int = 10
    poison_ns: int = 2 * SECOND_NS
    beat_ns: int = SECOND_NS
    silent_beats: int = 3
    grace_ns: int = 2 * SECOND_NS
    resend_first_ns: int = SECOND_NS
    resend_most_ns: int = 8 * SECOND_NS
    results_kept: int = 100_000
    results_bytes: int = 256 * 1024 * 1024
    results_age_ns: int = 24 * 3600 * SECOND_NS
    lookup_ns: int = 2 * SECOND_NS
    unavailable_ns: int = 10 * SECOND_NS
    describe_ns: int = 2 * SECOND_NS
    describe_again_ns: int = 250 * MILLISECOND_NS
    direct_patience_ns: int = 30 * SECOND_NS
    settled_tasks: int = 20_000
    settled_bytes: int = 256 * 1024 * 1024
    settled_age_ns: int = 3600 * SECOND_NS
    dead_tasks: int = 10_000
    dead_bytes: int = 64 * 1024 * 1024
    dead_age_ns: int = 7 * 24 * 3600 * SECOND_NS
    claim_ns: int = 30 * SECOND_NS
    steps: int = 50_000
    history_bytes: int = 64 * 1024 * 1024
    histories_bytes: int = 1024 * 1024 * 1024
    runs_tasks: int = 100_000
    runs_bytes: int = 256 * 1024 * 1024
    runs_age_ns: int = 7 * 24 * 3600 * SECOND_NS
    observe_ns: int = 50 * MILLISECOND_NS
    load_ns: int = 200 * MILLISECOND_NS
    claim_window_ns: int = 2 * MILLISECOND_NS
    claim_spread_ns: int = 4 * MILLISECOND_NS
    claim_patience_ns: int = 100 * MILLISECOND_NS
    repost_ns: int = 250 * MILLISECOND_NS
    repost_most_ns: int = 4 * SECOND_NS

    def __post_init__(self) -> None:
        """Refuses what cannot work.

        Raises:
            ConfigurationError: a number is not above zero.
        """
        for name in self.__struct_fields__:
            if getattr(self, name) <= 0:
                raise ConfigurationError(f"tasks.{name} must be above zero")


LEASE_TTL_MS = 10_000
"""How long a lease lasts in log time, from when it was granted or renewed."""
LEASE_MARGIN_NS = 2 * SECOND_NS
"""So long before its lease ends by the wall clock an attempt is stopped: log time may be a second
ahead of an honest clock, and another second is for clocks that differ."""
LEASES_LIMIT = 512
"""Keys that one custodian holds, or asks for, at once; more wait their turn."""
SUSPENDED_TTL_MS = 60_000
"""How long the lease of a suspended workflow lasts. No handler runs under so long a lease."""
SUSPENDED_LIMIT = 2048
"""Keys of suspended workflows that one custodian holds besides those."""
LAPSING_LIMIT = 1024
"""Attempts remembered whose end is not known, so that word of it frees their keys at once."""
EXCLUSIVE_LIMIT = 200
"""Bytes of a key: the log grants no lease with a much longer name."""
