"""The tunable parameters and the fixed limits of the tasks protocol."""

import msgspec

from protocols.errors import ConfigurationError
from protocols.machine import MILLISECOND_NS, SECOND_NS

NEVER = 1 << 62
"""A monotonic time that is never reached."""

TERM = 1
"""The term of attempts at tasks in a local store. The terms of partitions are higher."""
LAST_ATTEMPT_NS = 600 * SECOND_NS
"""How long a last attempt without a timeout waits for another agent that finishes nothing."""
CLOCK_LOOK_NS = 30 * SECOND_NS
"""Wall-clock timers are checked at least this often, because that clock can be changed."""
LOOKUPS_LIMIT = 1024
"""The maximum number of lookups, and of surveys, that are waiting for other peers."""
PARKED_SUBMISSIONS_LIMIT = 64
"""The maximum number of submissions that are waiting for a skill's spec."""
SPECS_LIMIT = 4096
MEMBERS_LIMIT = 4096
GRANTS_LIMIT = 8192
JOBS_PER_LEADER_LIMIT = 8192
"""The most attempts that a worker holds for one leader, which is what fits into one `Beat`."""
JOBS_BYTES_LIMIT = 256 * 1024 * 1024
"""The maximum total size of the inputs that a worker holds for all leaders."""
CHUNK_LIMIT = 256
"""How many jobs of one skill are handed to the agents at once, if they take under a millisecond."""
RECENT_LIMIT = 4096
"""How many acknowledged outcomes a worker remembers, to answer a repeated `Assign`."""
RECENT_NS = 60 * SECOND_NS
RECENT_VALUE_LIMIT = 16 * 1024
MESSAGE_BYTES = 48 * 1024
"""Jobs and outcomes are packed into messages of about this size, which are not fragmented."""
INPUT_KEPT_BYTES = 4096
"""An input up to this size is kept after its task has ended."""
HISTORY_LIMIT = 64
"""How many of the latest attempts a `TaskView` shows."""
WANTED_LIMIT = 1024
"""The maximum number of step requests that are waiting for a skill's spec, and of those that are
waiting for the claim of a key."""
REQUESTS_LIMIT = 131_072
"""The maximum number of tasks and requests that are waiting for budgets, and of those that are
waiting for rate limits."""
PAGE_BYTES = 1024 * 1024
"""Steps are sent in messages of about this size. A larger step is sent alone."""
MAIL_BYTES = 64 * 1024 * 1024
"""The size of a task's unread messages."""
MAIL_LIMIT = 10_000
"""The maximum number of messages that are waiting for a task. The ids of as many received messages
are remembered, and a task that reaches that number gets a warning."""
CHILDREN_LIMIT = 256
"""How many children a `TaskView` shows."""
LATE_NS = SECOND_NS
"""A timer that fires this late indicates that the process was paused."""
UNDO_TIMEOUT_MS = 600_000
"""The least timeout of an attempt at undo steps, if the workflow declares none."""
WIND_DOWN_NS = 15 * SECOND_NS
"""How long an attempt has to suspend once its undo steps are due. A worker needs 10 s at most."""
UNDO_RETRIES = 3
"""How many extra attempts a workflow gets for its undo steps."""
SUMMARIES_SHOWN_BYTES = 64 * 1024
"""How much of the annotations of its latest steps a `TaskView` shows."""
STEPS_SHOWN = 256
"""How many steps a `TaskView` shows."""
CALLS_CHECKED = 64
"""How many of the calls that a task waits for are checked for a missing host."""
LISTED_LIMIT = 1000
"""The maximum number of tasks that one peer lists in one answer."""
LISTED_EVERYWHERE_LIMIT = 10_000
"""The maximum number of tasks, from all peers, in one `TasksListed`."""
LISTED_EVERYWHERE_BYTES = 32 * 1024 * 1024
"""Once the answers for one `TasksListed` reach this size, no peer is asked for more."""
DIRECT_QUEUE_PER_SLOT, DIRECT_QUEUE_SPARE = 4, 16
"""A worker holds at most 4 × slots + 16 jobs of a skill that were sent without a lot, and 16
more that outrank some of them."""
OFFERS_LIMIT = 1024
"""How many offers on the blackboard a peer tracks. The oldest are evicted first."""
CLAIMERS_LIMIT = 4096
OFFER_UNITS_LIMIT = 256
"""The most places that one offer requests in addition to those already claimed."""
PLACES_LIMIT = 2**40
"""The most places that can be claimed under one offer number, far more than any peer has."""
OFFER_KEPT_NS = 15 * SECOND_NS
"""Offers and claims expire this long after their last write, which removes those of dead peers."""
PARKED_PER_SLOT, PARKED_SPARE = 4, 16
"""With more than 4 × slots + 16 parked tasks of a skill, their lanes start only children."""
CROWD, CROWD_LOSSES = 16, 2
"""More runs of one workflow than this are too many to try one at a time after their worker has
died. They run together until they have been lost this often at one step, and then in groups."""


class TaskParameters(msgspec.Struct, frozen=True, kw_only=True):
    """The parameters of the tasks protocol."""

    pending_tasks: int = 100_000
    pending_bytes: int = 256 * 1024 * 1024
    batch_tasks: int = 16_384
    depth: int = 32
    chain_tasks: int | None = None
    units: int = 65_536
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
    runs_age_ns: int = 30 * 24 * 3600 * SECOND_NS
    keys_age_ns: int = 24 * 3600 * SECOND_NS
    least_age_ns: int = 60 * SECOND_NS
    resident_tasks: int = 512
    resident_bytes: int = 16 * 1024 * 1024
    resident_ns: int = 60 * SECOND_NS
    family_tasks: int = 256
    portion_tasks: int = 1024
    page_out_ns: int = 2 * SECOND_NS
    segment_bytes: int = 1024 * 1024
    observe_ns: int = 50 * MILLISECOND_NS
    load_ns: int = 200 * MILLISECOND_NS
    claim_window_ns: int = 2 * MILLISECOND_NS
    claim_spread_ns: int = 4 * MILLISECOND_NS
    claim_patience_ns: int = 100 * MILLISECOND_NS
    repost_ns: int = 250 * MILLISECOND_NS
    repost_most_ns: int = 4 * SECOND_NS

    def __post_init__(self) -> None:
        """Validate the parameters.

        Raises:
            ConfigurationError: A value is not above zero.
        """
        for name in self.__struct_fields__:
            if (value := getattr(self, name)) is not None and value <= 0:
                raise ConfigurationError(f"tasks.{name} must be above zero")


LEASE_TTL_MS = 10_000
"""How long a lease lasts in log time after it was granted or renewed."""
LEASE_MARGIN_NS = 2 * SECOND_NS
"""An attempt is stopped this long before its lease ends by the wall clock. Log time may be one
second ahead of a correct clock, and the other second allows for clock skew."""
LEASES_LIMIT = 512
"""The most exclusive keys that one leader holds or requests at once, apart from a reserve."""
SUSPENDED_TTL_MS = 60_000
"""How long the lease of a suspended workflow lasts. No handler runs under a lease this long."""
SUSPENDED_LIMIT = 2048
"""How many keys of suspended workflows one leader may hold in addition to `LEASES_LIMIT`."""
LAPSING_LIMIT = 1024
"""How many attempts with an unknown end are remembered, so that their keys can be released as soon
as their end is reported."""
EXCLUSIVE_LIMIT = 200
"""The maximum size of an exclusive key in bytes. The log grants no lease with a much longer
name."""
