"""What the task engine offers to the features that are built on it.

Only a feature's `feature.py` gets this object. It builds the feature's parts, gives each the parts
of the engine that it uses, and adds their methods to `context.hooks`.
"""

import random
from dataclasses import dataclass

from protocols.board_view import BoardView
from protocols.identity import Keyring
from protocols.tasks.channels import Channels
from protocols.tasks.context import ClientContext, LeaderContext
from protocols.tasks.dispatch.loops import Loops
from protocols.tasks.dispatch.quoted_tasks import QuotedTasks
from protocols.tasks.expiry.discarded import DiscardedRows
from protocols.tasks.expiry.values import ExpiringValues
from protocols.tasks.lifecycle.attempts import Attempts
from protocols.tasks.lifecycle.delivery_updates import DeliveryUpdates
from protocols.tasks.lifecycle.outcomes import Outcomes
from protocols.tasks.lifecycle.stopping import Stopping
from protocols.tasks.lifecycle.submission import Submissions
from protocols.tasks.operations.wait_reasons import WaitReasons
from protocols.tasks.placement.gate import Gate
from protocols.tasks.placement.pools import Pools
from protocols.tasks.placement.versions import Versions
from protocols.tasks.placement.work_announcements import Announcements
from protocols.tasks.routing.result_watches import ResultWatches
from protocols.tasks.state.local_store import LocalStore
from protocols.tasks.state.timers import Timers
from protocols.tasks.workflows.open_steps import OpenSteps
from protocols.trust import Trust


@dataclass(frozen=True, kw_only=True, eq=False, repr=False)
class Engine:
    """The parts of one peer's task engine that features may call.

    Attributes:
        context: That of the leader's parts, whose effects wait for commits.
        clients: That of the parts that send requests to leaders.
        board: Reads this peer's copy of the blackboard, if it has one.
        boot: How often this peer has started.
    """

    context: LeaderContext
    keyring: Keyring
    trust: Trust
    gate: Gate
    pools: Pools
    outcomes: Outcomes
    timers: Timers
    reasons: WaitReasons
    announcements: Announcements
    watches: ResultWatches
    submissions: Submissions
    clients: ClientContext
    board: BoardView | None
    attempts: Attempts
    stopping: Stopping
    open_steps: OpenSteps
    local: LocalStore
    discarded: DiscardedRows
    channels: Channels
    versions: Versions
    quoted: QuotedTasks
    expiring: ExpiringValues
    delivery_updates: DeliveryUpdates
    loops: Loops
    boot: int
    rng: random.Random
