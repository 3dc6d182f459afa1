"""Builds and connects the parts of the leader's side of tasks, from acceptance to their end.

Each part receives the parts that it uses, and none receives the `TaskLeader`. `phases.py` has the
order in which they work, and docs/internals/architecture.md describes their folders.
"""

import random
from collections.abc import Callable

from protocols.board_view import BoardView
from protocols.identity import Keyring
from protocols.machine import Now
from protocols.tasks.actors.calls import ActorCalls
from protocols.tasks.actors.channels import Channels
from protocols.tasks.actors.cleaning import Cleaning
from protocols.tasks.actors.mailboxes import Mailboxes
from protocols.tasks.actors.turn_steps import TurnSteps
from protocols.tasks.chains.answers import ChainAnswers
from protocols.tasks.chains.cancels import ChainCancels
from protocols.tasks.chains.open_work import OpenWork
from protocols.tasks.handlers.forwarded_submissions import ForwardedSubmissions
from protocols.tasks.handlers.lookup_handlers import LookupHandlers
from protocols.tasks.handlers.partition_handlers import PartitionHandlers
from protocols.tasks.handlers.register_rows import RegisterRows
from protocols.tasks.handlers.survey_handlers import SurveyHandlers
from protocols.tasks.ids import Ids
from protocols.tasks.lifecycle.attempts import Attempts
from protocols.tasks.lifecycle.direct import DirectTasks
from protocols.tasks.lifecycle.dispatcher import Dispatcher
from protocols.tasks.lifecycle.fork_groups import ForkGroups
from protocols.tasks.lifecycle.outcomes import Outcomes
from protocols.tasks.lifecycle.quoted_tasks import QuotedTasks
from protocols.tasks.lifecycle.reclaiming import Reclaiming
from protocols.tasks.lifecycle.result_watchers import ResultWatchers
from protocols.tasks.lifecycle.retry_policy import RetryPolicy
from protocols.tasks.lifecycle.standing_prices import StandingPrices
from protocols.tasks.lifecycle.stopping import Stopping
from protocols.tasks.lifecycle.stray_results import StrayResults
from protocols.tasks.lifecycle.submission import Submissions
from protocols.tasks.lifecycle.task_timers import TaskTimers
from protocols.tasks.lifecycle.worker_liveness import WorkerLiveness
from protocols.tasks.lifecycle.workflow_outcomes import WorkflowOutcomes
from protocols.tasks.limits.budgets import Budgets
from protocols.tasks.limits.cache import Cache
from protocols.tasks.limits.gatekeeper import Gatekeeper
from protocols.tasks.limits.permits import Permits
from protocols.tasks.limits.settlements import UncommittedSettlements
from protocols.tasks.local_store.admission import LocalAdmission
from protocols.tasks.local_store.interrupted import InterruptedCalls
from protocols.tasks.local_store.local_tasks import LocalTasks
from protocols.tasks.local_store.promotion import Promotion
from protocols.tasks.local_store.shelves import Shelves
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
from protocols.tasks.operations.run_requests import RunRequests
from protocols.tasks.operations.signals_and_answers import SignalsAndAnswers
from protocols.tasks.operations.wait_reasons import WaitReasons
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
from protocols.tasks.reactions.reactions import Reactions
from protocols.tasks.reactions.requests import ReactionRequests
from protocols.tasks.routing.leaders import Leaders
from protocols.tasks.routing.registers import Registers
from protocols.tasks.routing.result_watches import ResultWatches
from protocols.tasks.rows.led_partitions import LedPartitions
from protocols.tasks.rows.rows import StandbyHas
from protocols.tasks.schedules.control import ScheduleControl
from protocols.tasks.schedules.firing import ScheduleFiring
from protocols.tasks.search.lists import Lists
from protocols.tasks.search.text_indexer import Indexer
from protocols.tasks.skill_specs import Compile
from protocols.tasks.skills.catalogue import Catalogue
from protocols.tasks.state.commit_outbox import CommitOutbox
from protocols.tasks.state.questions import Questions
from protocols.tasks.state.resident_tasks import ResidentTasks
from protocols.tasks.state.timers import Timers
from protocols.tasks.tokens.expiry import TokenExpiry
from protocols.tasks.tokens.requests import TokenRegistration
from protocols.tasks.topics.deliveries import Deliveries
from protocols.tasks.topics.led_topics import LedTopics
from protocols.tasks.topics.requests import TopicRequests
from protocols.tasks.topics.retention import Retention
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
    """The tasks of the partitions that this peer leads, and those of its local store."""

    def __init__(
        self,
        keyring: Keyring,
        trust: Trust,
        boot: int,
        parameters: TaskParameters,
        catalogue: Catalogue,
        leaders: Leaders,
        watches: ResultWatches,
        cache: Cache,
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
        shelves = Shelves(parameters)
        self.store = store = ResidentTasks(parameters, outbox.changed, version, shelves)
        self.questions = Questions(store, outbox)
        self.partitions = partitions = LedPartitions(leaders, store, self.questions, outbox)
        self.backlog = Backlog(parameters, store, partitions)
        self.watchers = ResultWatchers(partitions, outbox)
        self.promotion = promotion = Promotion(
            leaders, store, partitions, self.questions, outbox, standby_has
        )
        self.interrupted = InterruptedCalls(me, leaders, store, promotion)
        self.local = local = LocalTasks(
            me, leaders, store, shelves, self.questions, partitions, promotion, self.interrupted,
            self.watchers, outbox,
        )  # fmt: skip
        self.timers = timers = Timers()
        self.breakers = breakers = Breakers()
        self.pools = pools = Pools(me, parameters, outbox, breakers, catalogue, rng, version)
        self.exclusion = exclusion = Exclusion(me, boot, drawn, pools.dirty, outbox, store)
        self.gate = gate = Gate(
            exclusion, self.backlog, pools.dirty, outbox, local, store, catalogue, leaders,
            partitions,
        )  # fmt: skip
        self.outcomes = outcomes = Outcomes(
            parameters, store, exclusion, gate, catalogue, breakers, timers, outbox, rng
        )
        direct = DirectTasks(parameters, catalogue, store, pools, self.backlog, outcomes)
        self.versions = Versions(catalogue, pools, gate, outbox, version)
        self.strays = StrayResults(watches, store.adoptions, outbox)
        workflow_outcomes = WorkflowOutcomes(store, outcomes, self.versions, outbox)
        self.records = AgentRecords(me, catalogue, board, outbox, version)
        self.attempts = Attempts(
            parameters, store, partitions, pools, breakers, exclusion, gate, outcomes,
            workflow_outcomes, catalogue, timers, leaders,
            local, self.strays, outbox, self.records,
        )  # fmt: skip
        self.reclaiming = Reclaiming(store, catalogue, gate.pauses, outbox)
        ids = Ids(me, boot, drawn)
        self.submissions = Submissions(
            parameters, ids, leaders, store, partitions, pools, gate, outcomes, local,
            timers, catalogue, outbox, may_submit, version,
        )  # fmt: skip
        self.fork_groups = fork_groups = ForkGroups(store, partitions, outcomes, version)
        self.replies = replies = StepReplies(self.watchers, gate.pauses, outbox)
        self.open_steps = open_steps = OpenSteps(
            parameters, store, outcomes, self.attempts, self.questions, replies, local, outbox
        )
        self.stopping = Stopping(parameters, store, self.attempts, self.watchers)
        self.task_timers = TaskTimers(
            parameters, store, timers, pools, outcomes, self.attempts, self.stopping, gate.pauses,
            outbox,
        )  # fmt: skip
        self.liveness = WorkerLiveness(parameters, pools, self.attempts, self.reclaiming)
        absent = AbsentHosts(me, boot, catalogue, leaders)
        self.quoted = QuotedTasks(
            catalogue, pools, gate, absent, self.attempts, outcomes, outbox, rng, version,
            self.records,
        )  # fmt: skip
        price_book = PriceBook(catalogue, absent, self.records, outbox)
        self.prices = StandingPrices(price_book, pools, self.attempts, outcomes)
        self.dispatcher = Dispatcher(
            store, timers, breakers, pools, gate, self.attempts, direct, self.quoted,
            self.reclaiming, self.prices, self.stopping, self.task_timers, outbox,
        )  # fmt: skip
        self.channels = Channels(leaders, partitions, outbox)
        self.cleaning = Cleaning(partitions, outbox)
        self.mailboxes = Mailboxes(
            catalogue, store, partitions, pools, gate, self.versions, outcomes, self.attempts,
            self.cleaning, open_steps.end,
        )  # fmt: skip
        turn_steps = TurnSteps(store, partitions, gate, self.mailboxes)
        self.actor_calls = ActorCalls(
            store, partitions, pools, gate, self.versions, outcomes, self.submissions,
            self.channels, self.mailboxes, outbox,
        )  # fmt: skip
        withdrawals = Withdrawals(
            store,
            self.attempts,
            open_steps,
            self.stopping,
            fork_groups,
            outbox,
            self.actor_calls.wind_down,
        )
        self.consequences = Consequences(
            parameters, store, partitions, outcomes, open_steps, self.stopping, withdrawals,
            local, fork_groups, outbox,
        )  # fmt: skip
        self.settlements = UncommittedSettlements(outbox)
        registers = Registers(leaders, rng, outbox)
        firing = ScheduleFiring(
            leaders, store, partitions, gate, registers, self.submissions, outcomes
        )
        self.schedules = ScheduleControl(
            gate, firing, self.submissions.checks, catalogue, outcomes, outbox
        )
        self.topics = LedTopics(catalogue, leaders, partitions)
        self.reactions = Reactions(
            me, catalogue, leaders, store, partitions, pools, gate, self.versions, self.attempts,
            self.submissions, board, outbox,
        )  # fmt: skip
        self.deliveries = Deliveries(
            me, catalogue, leaders, store, partitions, pools, gate, self.versions, self.attempts,
            self.submissions, self.topics, self.reactions, outbox,
        )  # fmt: skip
        self.retention = Retention(partitions, self.topics, outbox)
        self.register_rows = RegisterRows(leaders, partitions, self.retention, outbox)
        self.token_expiry = TokenExpiry(partitions, self.outbox)
        self.budgets = Budgets(
            store, gate, registers, self.settlements, self.attempts, self.submissions,
            self.actor_calls, version,
        )  # fmt: skip
        permits = Permits(me, leaders, catalogue, store, local, partitions, gate, registers, outbox)
        self.gatekeeper = Gatekeeper(
            store, local, pools, gate, outcomes, registers, self.budgets, self.settlements, firing,
            cache, self.versions, self.mailboxes, self.actor_calls, self.deliveries,
            permits, catalogue,
        )  # fmt: skip
        forks = Forks(
            parameters, store, partitions, leaders, self.submissions, catalogue, fork_groups, outbox
        )
        self.run_requests = RunRequests(
            store, partitions, catalogue, self.versions, open_steps, forks, self.deliveries, outbox
        )
        self.shared = SharedChildren(store, outcomes, self.stopping, watches)
        self.claims = KeyClaims(leaders, ids, store, partitions, self.shared, rng, outbox)
        self.admission = LocalAdmission(
            me, leaders, store, partitions, self.submissions, local, promotion, may_submit,
            standby_has,
        )  # fmt: skip
        self.forwarded = ForwardedSubmissions(
            catalogue, leaders, store, partitions, self.admission, self.claims, self.submissions,
            self.watchers, outbox,
        )  # fmt: skip
        self.step_requests = StepRequests(
            parameters,
            store,
            outcomes,
            self.submissions,
            open_steps,
            withdrawals,
            replies,
            self.claims,
            local,
            self.gatekeeper,
            turn_steps,
            fork_groups,
            WorkerVersions(self.attempts, outcomes, self.versions),
            outbox,
        )
        self.resumption = Resumption(
            catalogue, store, gate, outcomes, self.attempts, self.submissions, self.stopping,
            local, open_steps, self.shared,
        )  # fmt: skip
        self.unloading = Unloading(store, self.questions, pools, exclusion, gate, outcomes)
        self.loader = Loader(
            me, parameters, store, self.questions, partitions, self.attempts, local,
            open_steps, self.unloading, self.begin_recovery, outbox,
        )  # fmt: skip
        self.pager = Pager(
            parameters, leaders, store, self.questions, partitions, self.backlog, gate,
            self.stopping, self.unloading, self.loader, outbox,
        )  # fmt: skip
        self.redrives = Redrives(
            me, parameters, catalogue, store, partitions, pools, exclusion, gate, outcomes,
            self.submissions, local, fork_groups, self.resumption, self.pager, outbox,
        )  # fmt: skip
        outages = ProviderOutages(outcomes, self.redrives, RetryPolicy(parameters, rng), version)
        self.erasure = Erasure(
            me, parameters, catalogue, store, partitions, gate, outcomes, local, self.pager, outbox
        )
        self.indexer = Indexer(parameters, catalogue, leaders, partitions, outbox)
        self.lists = Lists(store, partitions, catalogue)
        reasons = WaitReasons(me, catalogue, store, partitions, breakers, gate, self.quoted)
        self.queries = Queries(
            me, store, partitions, self.lists, breakers, reasons, pools.decisions
        )
        self.all_questions = AllQuestions(self.questions, partitions)
        self.answers = SignalsAndAnswers(keyring, trust, store, open_steps, compile_schema, outbox)
        cancels = Cancels(
            keyring, self.attempts, self.stopping, local, self.mailboxes, self.queries,
            gate, outbox,
        )  # fmt: skip
        priorities = Priorities(parameters, store, local, gate, self.versions, outbox)
        feeders = (self.deliveries, self.reactions)
        self.pause_replication = PauseReplication(
            me, parameters, catalogue, leaders, partitions, gate, (self.versions, *feeders),
            outbox, version,
        )  # fmt: skip
        self.lookup_handlers = LookupHandlers(
            leaders, store, partitions, self.actor_calls, self.schedules, self.loader, self.pager,
            self.queries, self.answers, self.run_requests, self.erasure, cancels, priorities,
            Feedback(gate, local, self.records, outbox), outbox,
        )  # fmt: skip
        self.survey_handlers = SurveyHandlers(
            leaders, local, partitions, self.queries, self.all_questions, self.redrives, outbox
        )
        topic_requests = TopicRequests(
            leaders, self.cleaning, self.topics, self.deliveries, self.retention
        )
        token_registration = TokenRegistration(keyring, trust, leaders, self.token_expiry)
        self.open_work = OpenWork(
            store, partitions, gate.lingering, self.channels, reasons, self.reactions, self.topics,
            self.deliveries, catalogue,
        )  # fmt: skip
        chain_cancels = ChainCancels(store, partitions, self.stopping, self.deliveries)
        self.chains = ChainAnswers(
            leaders, partitions, self.cleaning, self.reactions, self.open_work, chain_cancels,
            board, outbox, version,
        )  # fmt: skip
        self.partition_handlers = PartitionHandlers(
            me, catalogue, store, partitions, gate, self.cleaning, topic_requests,
            ReactionRequests(catalogue, self.partitions, self.cleaning, self.reactions),
            token_registration, self.pause_replication, self.chains, outbox,
        )  # fmt: skip

        # The upcalls: these parts call one that is built on top of them.
        partitions.load_family = self.loader.page_in
        self.attempts.actor_memory = turn_steps
        self.attempts.entries = self.reactions.late_reads
        gate.is_up_to_date = self.reactions.late_reads.is_up_to_date
        self.reactions.late_reads.is_quoted = self.quoted.serves
        self.mailboxes.report_wait = self.actor_calls.report_wait
        self.actor_calls.budgets = self.quoted.budgets = self.budgets
        self.unloading.forget_idle = self.pager.forget
        workflow_outcomes.take_outage = outages.take
        workflow_outcomes.drop_stale_reads = outages.drop_stale_reads
        self.pager.is_needed = self.redrives.need

        self.parts: tuple[Part, ...] = (
            absent, self.quoted, price_book, self.prices, self.records,
            self.task_timers, open_steps, self.step_requests, self.register_rows, fork_groups,
            self.liveness, store, local, direct, breakers, pools, self.pager, self.loader,
            self.redrives, forks, self.indexer, self.mailboxes, self.cleaning, self.versions,
            self.topics, *feeders, self.retention, self.token_expiry, exclusion,
            self.stopping, promotion, self.interrupted, self.consequences, self.gatekeeper,
            gate.space, self.pause_replication, chain_cancels,
            self.settlements, self.watchers, replies, self.questions, partitions, self.backlog,
            self.dispatcher, self.claims, self.channels, permits, store.adoptions, outbox,
        )  # fmt: skip
        """The parts that are notified, in this order."""

    def begin_recovery(self, now: Now) -> Recovery:
        """Return what restores one batch of tasks."""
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
