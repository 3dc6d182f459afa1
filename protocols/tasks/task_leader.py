"""Builds and connects the parts of the leader's side of tasks, from acceptance to their end.

Each part receives the context and the parts that it uses, and none receives the `TaskLeader`.
`phases.py` has the order in which they work, and docs/contribute/make-a-change.md lists their
folders.
"""

import random
from collections.abc import Callable

from protocols.board_view import BoardView
from protocols.identity import Keyring
from protocols.machine import Now
from protocols.tasks.channels import Channels
from protocols.tasks.context import Context, RunsAge
from protocols.tasks.dispatch.dispatcher import Dispatcher
from protocols.tasks.dispatch.gate_rounds import GateRounds
from protocols.tasks.dispatch.kept_calls import KeptCalls
from protocols.tasks.dispatch.loops import Loops
from protocols.tasks.dispatch.panels import Panels
from protocols.tasks.dispatch.quoted_tasks import QuotedTasks
from protocols.tasks.dispatch.readiness import Readiness
from protocols.tasks.dispatch.single_attempts import SingleAttempts
from protocols.tasks.dispatch.standing_prices import StandingPrices
from protocols.tasks.dispatch.staying_costs import StayingCosts
from protocols.tasks.expiry.discarded import DiscardedRows
from protocols.tasks.expiry.values import ExpiringValues
from protocols.tasks.handlers.engine_requests import EngineRequests
from protocols.tasks.handlers.forwarded_submissions import ForwardedSubmissions
from protocols.tasks.handlers.lookup_handlers import LookupHandlers
from protocols.tasks.handlers.partition_handlers import PartitionHandlers
from protocols.tasks.handlers.survey_handlers import SurveyHandlers
from protocols.tasks.hooks import Hooks
from protocols.tasks.ids import Ids
from protocols.tasks.lifecycle.adoption import Adoption
from protocols.tasks.lifecycle.attempts import Attempts
from protocols.tasks.lifecycle.delivery_updates import DeliveryUpdates
from protocols.tasks.lifecycle.direct import DirectTasks
from protocols.tasks.lifecycle.fork_groups import ForkGroups
from protocols.tasks.lifecycle.last_attempts import LastAttempts
from protocols.tasks.lifecycle.losses import Losses
from protocols.tasks.lifecycle.outcomes import Outcomes
from protocols.tasks.lifecycle.readoption import Readoption
from protocols.tasks.lifecycle.reclaiming import Reclaiming
from protocols.tasks.lifecycle.result_watchers import ResultWatchers
from protocols.tasks.lifecycle.retry_policy import RetryPolicy
from protocols.tasks.lifecycle.stopping import Stopping
from protocols.tasks.lifecycle.stray_results import StrayResults
from protocols.tasks.lifecycle.submission import Submissions
from protocols.tasks.lifecycle.task_timers import TaskTimers
from protocols.tasks.lifecycle.worker_liveness import WorkerLiveness
from protocols.tasks.lifecycle.workflow_outcomes import WorkflowOutcomes
from protocols.tasks.local_store.admission import LocalAdmission
from protocols.tasks.local_store.interrupted import InterruptedCalls
from protocols.tasks.local_store.local_tasks import LocalTasks
from protocols.tasks.local_store.promotion import Promotion
from protocols.tasks.local_store.shelves import Shelves
from protocols.tasks.messages import Outcome
from protocols.tasks.operations.cancel import Cancels
from protocols.tasks.operations.erase import Erasure
from protocols.tasks.operations.feedback import Feedback
from protocols.tasks.operations.fork import Forks
from protocols.tasks.operations.list_questions import AllQuestions
from protocols.tasks.operations.pause import PauseReplication
from protocols.tasks.operations.priority import Priorities
from protocols.tasks.operations.provider_outages import ProviderOutages
from protocols.tasks.operations.queries import Queries
from protocols.tasks.operations.redrive import Redrives
from protocols.tasks.operations.redrive_portions import Preparations
from protocols.tasks.operations.run_requests import RunRequests
from protocols.tasks.operations.signals_and_answers import SignalsAndAnswers
from protocols.tasks.operations.wait_reasons import WaitReasons
from protocols.tasks.paging.idle import IdleTasks
from protocols.tasks.paging.loading import Loader
from protocols.tasks.paging.pager import Pager
from protocols.tasks.paging.recovery import Recovery
from protocols.tasks.paging.resumption import Resumption
from protocols.tasks.paging.unloading import Unloading
from protocols.tasks.parameters import (
    TaskParameters,
)
from protocols.tasks.parts import Part
from protocols.tasks.placement.absent_hosts import AbsentHosts
from protocols.tasks.placement.agent_records import AgentRecords
from protocols.tasks.placement.backlog import Backlog
from protocols.tasks.placement.breakers import Breakers
from protocols.tasks.placement.exclusive import Exclusion
from protocols.tasks.placement.gate import Gate
from protocols.tasks.placement.pools import Pools
from protocols.tasks.placement.price_book import PriceBook
from protocols.tasks.placement.versions import Versions
from protocols.tasks.placement.work_announcements import Announcements
from protocols.tasks.routing.leaders import Leaders
from protocols.tasks.routing.result_watches import ResultWatches
from protocols.tasks.rows.index import PagedOut
from protocols.tasks.rows.led_partitions import LedPartitions
from protocols.tasks.rows.partition import Partition
from protocols.tasks.rows.rows import StandbyHas
from protocols.tasks.search.lists import Lists
from protocols.tasks.search.text_indexer import Indexer
from protocols.tasks.skill_specs import Compile
from protocols.tasks.skills.catalogue import Catalogue
from protocols.tasks.state.commit_outbox import CommitOutbox
from protocols.tasks.state.questions import Questions
from protocols.tasks.state.resident_tasks import ResidentTasks
from protocols.tasks.state.task import Attempt, Task
from protocols.tasks.state.timers import Timers
from protocols.tasks.workflows.consequences import Consequences
from protocols.tasks.workflows.key_claims import KeyClaims
from protocols.tasks.workflows.open_steps import OpenSteps
from protocols.tasks.workflows.shared_children import SharedChildren
from protocols.tasks.workflows.step_replies import StepReplies
from protocols.tasks.workflows.step_requests import StepRequests
from protocols.tasks.workflows.withdrawals import Withdrawals
from protocols.tasks.workflows.worker_versions import WorkerVersions
from protocols.trust import Trust
from protocols.versions import ActiveVersion


class TaskLeader:
    """Builds and holds the components that manage the tasks of led partitions and local store."""

    def __init__(
        self,
        keyring: Keyring,
        trust: Trust,
        boot: int,
        parameters: TaskParameters,
        catalogue: Catalogue,
        leaders: Leaders,
        watches: ResultWatches,
        compile_schema: Compile,
        rng: random.Random,
        may_submit: Callable[[str], bool],
        outbox: CommitOutbox,
        standby_has: StandbyHas,
        version: ActiveVersion,
        board: BoardView | None,
    ) -> None:
        """`may_submit` says whether tasks are accepted from a handler, or from a client ("")."""
        self.peer = me = keyring.peer
        self.outbox = outbox
        drawn = rng.getrandbits(64)
        hooks = Hooks()
        shelves = Shelves(parameters)
        self.store = store = ResidentTasks(parameters, outbox.changed, shelves)
        self.questions = Questions(store, outbox)
        self.partitions = partitions = LedPartitions(
            leaders, store, self.questions, outbox, hooks.chain_changes, self._load_family
        )
        self.context = context = Context(
            me=me, parameters=parameters, version=version, store=store, partitions=partitions,
            catalogue=catalogue, leaders=leaders, outbox=outbox,
            runs_age=RunsAge(parameters.runs_age_ns), hooks=hooks,
        )  # fmt: skip
        self.backlog = Backlog(context)
        self.watchers = ResultWatchers(context)
        self.promotion = promotion = Promotion(context, self.questions, standby_has)
        self.interrupted = InterruptedCalls(context, promotion)
        self.local = local = LocalTasks(
            context, shelves, self.questions, promotion, self.interrupted, self.watchers
        )
        self.timers = timers = Timers()
        self.breakers = breakers = Breakers()
        self.pools = pools = Pools(context, breakers, rng)
        self.exclusion = exclusion = Exclusion(context, boot, drawn, pools.dirty)
        self.gate = gate = Gate(context, exclusion, self.backlog, pools.dirty, local)
        self.outcomes = outcomes = Outcomes(context, exclusion, gate, breakers, timers, rng)
        direct = DirectTasks(context, pools, self.backlog, outcomes)
        self.versions = Versions(context, pools, gate)
        self.strays = StrayResults(context, watches, store.adoptions)
        workflow_outcomes = WorkflowOutcomes(context, outcomes, self.versions, self._rewind)
        self.records = AgentRecords(context, board)
        readoption = Readoption(context, pools, outcomes)
        self.attempts = Attempts(
            context, pools, breakers, exclusion, gate, outcomes, workflow_outcomes, timers, local,
            self.strays, self.records, readoption,
        )  # fmt: skip
        adoption = Adoption(context, gate, timers)
        self.losses = losses = Losses(
            context, pools, exclusion, gate, outcomes, self.attempts, adoption
        )
        self.absent = absent = AbsentHosts(context, boot)
        last_attempts = LastAttempts(context, breakers, gate, self.attempts, outcomes, absent)
        self.reclaiming = Reclaiming(context, gate.pauses, last_attempts)
        ids = Ids(me, boot, drawn)
        self.submissions = Submissions(
            context, ids, pools, gate, outcomes, local, timers, may_submit
        )
        self.fork_groups = fork_groups = ForkGroups(context, outcomes)
        self.replies = replies = StepReplies(context, self.watchers, gate.pauses)
        self.open_steps = open_steps = OpenSteps(
            context, outcomes, self.attempts, self.questions, replies, local
        )
        self.stopping = Stopping(context, self.attempts, self.watchers)
        self.task_timers = TaskTimers(
            context, timers, pools, outcomes, self.attempts, self.stopping, gate.pauses
        )
        self.liveness = WorkerLiveness(context, pools, self.attempts, losses, self.reclaiming)
        price_book = PriceBook(context, absent, self.records)
        self.staying_costs = staying_costs = StayingCosts(context, local, outcomes, price_book)
        self.panels = Panels(context, pools, gate, absent, outcomes)
        self.quoted = QuotedTasks(
            context, pools, gate, absent, self.attempts, outcomes, rng, self.records, staying_costs,
            self.panels,
        )  # fmt: skip
        self.kept_calls = KeptCalls(
            context, local, pools, gate, self.quoted, price_book, staying_costs
        )
        self.prices = StandingPrices(price_book, pools, self.attempts, outcomes)
        self.announcements = announcements = Announcements(context)
        self.dispatcher = Dispatcher(
            context, timers, breakers, pools, gate, self.attempts, direct, self.quoted,
            self.reclaiming, self.prices, self.stopping, self.task_timers, last_attempts,
            announcements,
        )  # fmt: skip
        self.channels = Channels(context)
        self.expiring = expiring = ExpiringValues(context)
        self.discarded = discarded = DiscardedRows(context)
        withdrawals = Withdrawals(context, self.attempts, open_steps, self.stopping, fork_groups)
        self.consequences = Consequences(
            context, outcomes, open_steps, self.stopping, withdrawals, local, fork_groups, gate
        )
        self.delivery_updates = deliveries = DeliveryUpdates(context, self.versions, self.attempts)
        self.loops = loops = Loops(pools, gate, outcomes)
        readiness = Readiness(
            context, local, pools, gate, outcomes, deliveries, self.kept_calls, loops,
            SingleAttempts(context, outcomes, readoption),
        )  # fmt: skip
        readiness.add_checks(hooks.checks)
        hooks.gate_parts.append(readiness)
        self.rounds = GateRounds(context, gate, self.versions, loops, staying_costs)
        forks = Forks(context, self.submissions, fork_groups)
        self.run_requests = RunRequests(context, self.versions, open_steps, forks, deliveries)
        self.shared = SharedChildren(context, outcomes, self.stopping, watches)
        self.claims = KeyClaims(context, ids, self.shared, rng)
        self.admission = LocalAdmission(
            context, self.submissions, local, promotion, may_submit, standby_has
        )
        self.forwarded = ForwardedSubmissions(
            context, self.admission, self.claims, self.submissions, self.watchers
        )
        worker_versions = WorkerVersions(self.attempts, outcomes, self.versions)
        self.step_requests = StepRequests(
            context, outcomes, self.submissions, open_steps, withdrawals, replies, self.claims,
            local, fork_groups, worker_versions, readoption, self.attempts,
        )  # fmt: skip
        self.resumption = Resumption(
            context, gate, outcomes, adoption, losses, self.submissions, self.stopping, local,
            open_steps, self.shared,
        )  # fmt: skip
        idle, preparations = IdleTasks(), Preparations()
        self.unloading = Unloading(context, self.questions, pools, exclusion, gate, outcomes, idle)
        self.loader = Loader(
            context, self.questions, adoption, local, open_steps, self.unloading,
            self.begin_recovery,
        )  # fmt: skip
        self.pager = Pager(
            context, self.questions, self.backlog, gate, self.stopping, self.unloading,
            self.loader, idle, preparations.need,
        )  # fmt: skip
        self.redrives = Redrives(
            context, pools, exclusion, gate, outcomes, self.submissions, local, fork_groups,
            self.resumption, self.pager, preparations,
        )  # fmt: skip
        retries = RetryPolicy(parameters, rng)
        self._outages = ProviderOutages(context, outcomes, self.redrives, retries)
        self.erasure = Erasure(context, gate, outcomes, local, self.pager, idle)
        self.indexer = Indexer(context)
        self.lists = Lists(context)
        self.reasons = reasons = WaitReasons(context, breakers, gate, self.quoted)
        self.queries = Queries(context, self.lists, breakers, reasons, pools.decisions)
        self.all_questions = AllQuestions(context, self.questions)
        self.answers = SignalsAndAnswers(context, keyring, trust, open_steps, compile_schema)
        cancels = Cancels(context, keyring, self.attempts, self.stopping, local, self.queries, gate)
        priorities = Priorities(context, local, gate, self.versions)
        self.pause_replication = PauseReplication(context, gate, self.versions)
        self.lookup_handlers = LookupHandlers(
            context, self.loader, self.pager, self.queries, self.answers, self.run_requests,
            self.erasure, cancels, priorities, Feedback(context, gate, local, self.records),
        )  # fmt: skip
        self.survey_handlers = SurveyHandlers(
            context, local, self.queries, self.all_questions, self.redrives
        )
        table = hooks.requests
        EngineRequests(context, gate).add_requests(table)
        self.pause_replication.add_requests(table)
        self.partition_handlers = PartitionHandlers(context)

        self.first_parts: tuple[Part, ...] = (
            absent, self.quoted, price_book, self.prices, self.records, self.task_timers,
            open_steps, self.step_requests, fork_groups, self.liveness, store,
            self.panels,
            local, direct, breakers, pools, self.pager, self.loader, self.redrives, forks,
            self.indexer, discarded, expiring, self.versions,
        )  # fmt: skip
        """The parts that are notified before those of the features, in this order."""
        self.last_parts: tuple[Part, ...] = (
            exclusion, self.stopping, promotion, self.interrupted, self.consequences,
            self.rounds, gate.space, self.pause_replication, self.watchers, replies, self.questions,
            partitions, self.backlog, self.dispatcher, self.claims, self.channels, store.adoptions,
            outbox, self.shared, self.strays, self.kept_calls,
        )  # fmt: skip
        """Those that are notified after them."""

    def retain_runs(self, others_ns: int) -> None:
        """Keep ended runs for this peer's retention, or for that of the others if it is longer."""
        self.context.runs_age.ns = max(self.context.parameters.runs_age_ns, others_ns)
        self.pager.look_again()

    # A few parts call one that is built after them. Their constructors get these methods.

    def _load_family(
        self, partition: Partition, task: str, paged_out: PagedOut, now: Now, can_wait: bool
    ) -> bool:
        return self.loader.page_in(partition, task, paged_out, now, can_wait)

    def _rewind(self, task: Task, attempt: Attempt, outcome: Outcome, now: Now) -> bool:
        return self._outages.rewind(task, attempt, outcome, now)

    def begin_recovery(self, now: Now) -> Recovery:
        """Return a new `Recovery`, which puts one batch of stored tasks back into memory."""
        return Recovery(
            self.peer,
            self.store,
            self.questions,
            self.pools,
            self.exclusion,
            self.outcomes,
            self.resumption,
            now,
        )
