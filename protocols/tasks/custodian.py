"""The custodian: the leader's side of tasks, from acceptance to their end.

This module wires up its parts, cancels tasks, tracks members, and closes steps. A task
passes through these folders:

    topics/       creates it, if it delivers an event
    lifecycle/    accepts it, sends attempts, and ends or retries it
    limits/       enforces its budgets, rate limits and start times
    actors/       lets it wait for its actor's key, if it has one
    placement/    chooses the slot that runs it
    workflows/    records what its handler calls and waits for
    replication/  stores what has changed as rows of its partition
    paging/       takes it out of memory while it only waits, and after its end

All of them work on what `state/` holds.
"""

import random
from collections.abc import Callable
from itertools import islice

from protocols.identity import Keyring
from protocols.machine import Now
from protocols.signals import MemberDown, MemberUp, PeerBarred
from protocols.tasks.actors.calls import ActorCalls
from protocols.tasks.actors.cleaning import Cleaning
from protocols.tasks.actors.mailboxes import Mailboxes
from protocols.tasks.actors.turn_steps import TurnSteps
from protocols.tasks.answering import Answering
from protocols.tasks.cancelling import Cancels
from protocols.tasks.catalogue import Catalogue
from protocols.tasks.events import BreakerChanged
from protocols.tasks.following import Following
from protocols.tasks.forwarded import Forwarded
from protocols.tasks.ids import Ids
from protocols.tasks.leader_answers import PartitionHandlers
from protocols.tasks.leaders import Leaders
from protocols.tasks.lifecycle.attempts import Attempts
from protocols.tasks.lifecycle.direct import DirectTasks
from protocols.tasks.lifecycle.erasure import Erasure
from protocols.tasks.lifecycle.followers import Followers
from protocols.tasks.lifecycle.fork_groups import ForkGroups
from protocols.tasks.lifecycle.lists import Lists
from protocols.tasks.lifecycle.outcomes import Outcomes
from protocols.tasks.lifecycle.queries import Queries
from protocols.tasks.lifecycle.reclaiming import Reclaiming
from protocols.tasks.lifecycle.redrive import Redrives
from protocols.tasks.lifecycle.stopping import Stopping
from protocols.tasks.lifecycle.stray_results import StrayResults
from protocols.tasks.lifecycle.submission import Submissions
from protocols.tasks.lifecycle.workflow_outcomes import WorkflowOutcomes
from protocols.tasks.limits.budgets import Budgets
from protocols.tasks.limits.cache import Cache
from protocols.tasks.limits.gatekeeper import Gatekeeper
from protocols.tasks.limits.register_rows import RegisterRows
from protocols.tasks.limits.registers import Registers
from protocols.tasks.limits.schedule_control import ScheduleControl
from protocols.tasks.limits.schedule_firing import ScheduleFiring
from protocols.tasks.limits.settlements import UncommittedSettlements
from protocols.tasks.local_store.interrupted import InterruptedCalls
from protocols.tasks.local_store.promotion import Promotion
from protocols.tasks.messages import (
    Beat,
)
from protocols.tasks.paging.backlog import Backlog
from protocols.tasks.paging.loading import Loader
from protocols.tasks.paging.pager import Pager
from protocols.tasks.paging.resumption import Resumption
from protocols.tasks.paging.text_indexer import Indexer
from protocols.tasks.paging.unloading import Unloading
from protocols.tasks.parameters import (
    LATE_NS,
    MEMBERS_LIMIT,
    NEVER,
    TaskParameters,
)
from protocols.tasks.placement.breakers import OPEN, Breakers
from protocols.tasks.placement.exclusive import Exclusion, waits_for
from protocols.tasks.placement.gate import Gate
from protocols.tasks.placement.pools import Pools
from protocols.tasks.placement.versions import Versions
from protocols.tasks.recovery import Recovery
from protocols.tasks.replication.channels import Channels
from protocols.tasks.replication.led_partitions import LedPartitions
from protocols.tasks.replication.rows import StandbyHas
from protocols.tasks.skills import Compile
from protocols.tasks.state.commit_outbox import CustodianOutbox
from protocols.tasks.state.questions import Questions
from protocols.tasks.state.store import TaskStore
from protocols.tasks.state.task import (
    EXPIRED,
    RUNNING,
    WAITING,
    Task,
)
from protocols.tasks.state.timers import CLAIM, RETRY, Timers
from protocols.tasks.state.waiting import awaits
from protocols.tasks.survey_handlers import SurveyHandlers
from protocols.tasks.tokens.expiry import TokenExpiry
from protocols.tasks.tokens.requests import TokenRegistration
from protocols.tasks.topics.deliveries import Deliveries
from protocols.tasks.topics.led_topics import LedTopics
from protocols.tasks.topics.requests import TopicRequests
from protocols.tasks.topics.retention import Retention
from protocols.tasks.workflows.all_questions import AllQuestions
from protocols.tasks.workflows.answers import Answers
from protocols.tasks.workflows.consequences import Consequences
from protocols.tasks.workflows.forks import Forks
from protocols.tasks.workflows.key_claims import KeyClaims
from protocols.tasks.workflows.open_steps import OpenSteps
from protocols.tasks.workflows.run_requests import RunRequests
from protocols.tasks.workflows.shared_children import SharedChildren
from protocols.tasks.workflows.step_replies import StepReplies
from protocols.tasks.workflows.step_requests import UNREPLICATED, StepRequests
from protocols.tasks.workflows.withdrawals import Withdrawals
from protocols.tasks.workflows.worker_versions import WorkerVersions
from protocols.trust import Trust
from protocols.versions import ActiveVersion


class Custodian:
    """The tasks of the partitions that this peer leads, and those of its local store."""

    def __init__(
        self,
        keyring: Keyring,
        trust: Trust,
        boot: int,
        parameters: TaskParameters,
        catalogue: Catalogue,
        leaders: Leaders,
        following: Following,
        cache: Cache,
        compile_schema: Compile,
        rng: random.Random,
        may_submit: Callable[[str], bool],
        outbox: CustodianOutbox,
        standby_has: StandbyHas,
        version: ActiveVersion,
    ) -> None:
        """`may_submit` says whether tasks are accepted from a handler, or from a client ("")."""
        self.peer = me = keyring.peer
        self._parameters = parameters
        self.outbox = self._outbox = outbox
        self._boots: dict[bytes, int] = {}
        self._sweep_at = NEVER
        self._timers_left = parameters.portion_tasks
        """How many more timers of tasks may run before the next wake."""
        drawn = rng.getrandbits(64)
        self.store = store = TaskStore(parameters, outbox.changed, version)
        self.questions = Questions(store, outbox)
        self.partitions = partitions = LedPartitions(leaders, store, self.questions, outbox)
        self.backlog = Backlog(parameters, store, partitions)
        self.followers = Followers(store, partitions, outbox)
        self.timers = timers = Timers()
        self.breakers = breakers = Breakers()
        self.pools = pools = Pools(me, parameters, outbox, breakers, catalogue, rng)
        self.exclusion = exclusion = Exclusion(me, boot, drawn, pools.dirty, outbox, store)
        self.gate = gate = Gate(
            exclusion, self.backlog, pools.dirty, outbox, leaders.partition_of, store
        )
        self.outcomes = outcomes = Outcomes(
            parameters, store, exclusion, gate, catalogue, breakers, timers, outbox, rng
        )
        self.promotion = promotion = Promotion(
            leaders, store, partitions, self.questions, outbox, standby_has
        )
        self.interrupted = InterruptedCalls(me, leaders, store, gate, promotion)
        self._direct = DirectTasks(parameters, catalogue, store, pools, self.backlog, outcomes)
        self.versions = Versions(catalogue, pools, gate, outbox, version)
        self._strays = StrayResults(following, store.adoptions, outbox)
        self.attempts = Attempts(
            parameters, store, partitions, pools, breakers, exclusion, gate, outcomes,
            WorkflowOutcomes(store, outcomes, self.versions, outbox), catalogue, timers, leaders,
            promotion, self._strays, outbox,
        )  # fmt: skip
        self.reclaiming = Reclaiming(store, catalogue, outbox)
        ids = Ids(me, boot, drawn)
        self.submissions = Submissions(
            me, parameters, ids, leaders, store, partitions, pools, gate, outcomes, promotion,
            timers, catalogue, outbox, may_submit, version,
        )  # fmt: skip
        self.fork_groups = fork_groups = ForkGroups(store, partitions, outcomes, version)
        self.replies = replies = StepReplies(self.followers, promotion, outbox)
        self.open_steps = open_steps = OpenSteps(
            parameters, store, outcomes, self.attempts, self.questions, replies, promotion, outbox
        )
        self.stopping = Stopping(parameters, store, self.attempts, self.followers)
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
            promotion, fork_groups, outbox,
        )  # fmt: skip
        self.register_rows = RegisterRows(leaders, partitions, outbox)
        self.settlements = UncommittedSettlements(outbox)
        registers = Registers(leaders, rng, outbox)
        firing = ScheduleFiring(
            leaders, store, partitions, gate, registers, self.submissions, outcomes
        )
        self.schedules = ScheduleControl(
            gate, firing, self.submissions.checks, catalogue, outcomes, outbox
        )
        self.topics = LedTopics(catalogue, leaders, partitions)
        self.deliveries = Deliveries(
            me, catalogue, leaders, store, partitions, pools, gate, self.versions, self.attempts,
            self.submissions, self.topics, outbox,
        )  # fmt: skip
        self.retention = Retention(partitions, self.topics, outbox)
        self.token_expiry = TokenExpiry(partitions, self.outbox)
        self.budgets = Budgets(
            store, gate, registers, self.settlements, self.attempts, self.submissions,
            self.actor_calls, version,
        )  # fmt: skip
        self.gatekeeper = Gatekeeper(
            store, pools, gate, outcomes, registers, self.budgets, firing, cache, self.versions,
            self.mailboxes, self.actor_calls, self.deliveries,
        )  # fmt: skip
        self._forks = forks = Forks(
            parameters, store, partitions, leaders, self.submissions, catalogue, fork_groups, outbox
        )
        self.run_requests = RunRequests(
            store, partitions, catalogue, self.versions, open_steps, forks, self.deliveries, outbox
        )
        self.shared = SharedChildren(store, outcomes, self.stopping, following)
        self.claims = KeyClaims(leaders, ids, store, partitions, self.shared, rng, outbox)
        self.forwarded = Forwarded(
            catalogue, leaders, store, partitions, promotion, self.claims, self.submissions,
            self.followers, outbox, may_submit,
        )  # fmt: skip
        self.step_requests = StepRequests(
            parameters,
            store,
            outcomes,
            self.submissions,
            open_steps,
            withdrawals,
            replies,
            leaders,
            self.claims,
            promotion,
            self.gatekeeper,
            turn_steps,
            fork_groups,
            WorkerVersions(self.attempts, outcomes, self.versions),
            outbox,
        )
        self.resumption = Resumption(
            catalogue, store, gate, outcomes, self.attempts, self.submissions, self.stopping,
            promotion, open_steps, self.shared,
        )  # fmt: skip
        self.unloading = Unloading(store, self.questions, pools, exclusion, gate, outcomes)
        self.loader = Loader(
            me, parameters, store, self.questions, partitions, self.attempts, self.followers,
            open_steps, self.unloading, self.begin_recovery, outbox,
        )  # fmt: skip
        self.pager = Pager(
            parameters, leaders, store, self.questions, partitions, self.backlog, gate,
            self.stopping, self.unloading, self.loader, outbox,
        )  # fmt: skip
        self.redrives = Redrives(
            parameters, catalogue, store, partitions, pools, exclusion, gate, outcomes,
            self.submissions, promotion, fork_groups, self.resumption, self.pager, outbox,
        )  # fmt: skip
        self.erasure = Erasure(
            me, parameters, catalogue, store, partitions, gate, outcomes, self.pager, outbox
        )
        self.indexer = Indexer(parameters, catalogue, leaders, partitions, outbox)
        self.lists = Lists(store, partitions, catalogue)
        self.queries = Queries(
            me, store, partitions, self.lists, breakers, catalogue, pools.decisions
        )
        self.all_questions = AllQuestions(self.questions, partitions)
        self.answers = Answers(keyring, trust, store, open_steps, compile_schema, outbox)
        cancels = Cancels(
            keyring, self.attempts, self.stopping, self.interrupted, self.mailboxes, self.queries,
            outbox,
        )  # fmt: skip
        self.answering = Answering(
            leaders, store, partitions, self.actor_calls, self.schedules, self.loader, self.pager,
            self.queries, self.answers, self.run_requests, self.erasure, cancels, outbox,
        )  # fmt: skip
        self.survey_handlers = SurveyHandlers(
            leaders, store, partitions, self.queries, self.all_questions, self.redrives, outbox
        )
        topic_requests = TopicRequests(
            leaders, self.cleaning, self.topics, self.deliveries, self.retention
        )
        token_registration = TokenRegistration(keyring, trust, leaders, self.token_expiry)
        self.partition_handlers = PartitionHandlers(
            me, catalogue, store, partitions, gate, self.cleaning, topic_requests,
            token_registration, outbox,
        )  # fmt: skip

        # The upcalls: these parts call one that is built on top of them.
        partitions.load_family = self.loader.page_in
        self.attempts.actor_memory = turn_steps
        self.mailboxes.report_wait = self.actor_calls.report_wait
        self.actor_calls.budgets = self.budgets
        self.unloading.forget_idle = self.pager.forget
        self.pager.is_needed = self.redrives.need

    def begin_recovery(self, now: Now) -> Recovery:
        """Return what restores one batch of tasks."""
        return Recovery(
            self.peer,
            self.store,
            self.questions,
            self.pools,
            self.exclusion,
            self.versions,
            self.outcomes,
            self.resumption,
            now,
        )

    # Members.

    def peer_up(self, member: MemberUp, now: Now) -> None:
        """Note that a member is up. A higher boot number means that its old process is gone."""
        before = self._boots.get(member.peer)
        self._boots[member.peer] = member.boot
        if len(self._boots) > 2 * MEMBERS_LIMIT:
            del self._boots[next(iter(self._boots))]
        if before is not None and member.boot > before:
            self.pools.peer_down(member.peer)
            self.attempts.peer_lost(member.peer, "its peer was started again", True, now)
        self.touch_spread()
        self.versions.follow_hosts(now)
        self.deliveries.hosts_changed()

    def peer_down(self, command: MemberDown, now: Now) -> None:
        """Note that a member or its process is gone, and retry its attempts elsewhere."""
        self.pools.peer_down(command.peer)
        why = f"its peer is gone: {command.reason}"
        self.attempts.peer_lost(command.peer, why, command.has_ended, now)
        self.versions.follow_hosts(now)
        self.deliveries.hosts_changed()
        self.touch_spread()

    def forget_peer(self, peer: bytes) -> None:
        """Drop what is known about a peer that gossip has forgotten. Its attempts are long lost."""
        self._boots.pop(peer, None)
        self.breakers.forget_peer(peer)
        self.pools.forget_absent()

    def beat(self, link: bytes, message: Beat, now: Now) -> None:
        """Handle a worker's heartbeat."""
        self.attempts.beat(link, message, now)
        self.reclaiming.beat(link, message, now)

    # Steps.

    def touch_spread(self) -> None:
        """Mark the pools that use no auction, because their eligible peers may have changed."""
        for pool in self.pools.spread():
            self.pools.touch(pool)

    def wake(self, now: Now) -> None:
        """Run the timers that are due."""
        mono = now.monotonic_ns
        self.store.allowance = self._timers_left = self._parameters.portion_tasks
        self._run_task_timers(now)
        self.open_steps.wake(now)
        self.step_requests.wake(now)
        self.register_rows.sweep(now)
        self.fork_groups.sweep(now)
        self.attempts.wake_leases(now)
        if mono - self._sweep_at > LATE_NS:
            # After a pause the heartbeats are still unread, so no worker counts as silent.
            self._sweep_at = mono + self._parameters.beat_ns
        elif self._sweep_at <= mono:
            self._sweep_at = NEVER
            self.attempts.sweep(now)
        self.store.forget_old(mono)
        self.store.adoptions.wake(mono)
        self._direct.wake(now)
        self.breakers.wake(mono)
        self.pools.wake(mono)
        self.pager.wake()
        self.loader.wake(now)
        self.redrives.wake(now)
        self._forks.wake(mono)
        self.indexer.wake(mono)
        self.mailboxes.wake(mono)
        self.cleaning.wake(now)
        self.deliveries.wake(mono)
        self.retention.wake(now)
        self.token_expiry.wake(now)

    def _run_task_timers(self, now: Now) -> None:
        mono = now.monotonic_ns
        is_late = mono - self.timers.next() > LATE_NS
        for what, task in islice(self.timers.due(mono), self._timers_left):
            self._timers_left -= 1
            self.pools.touch(task.pool)
            if what == RETRY:
                self.outcomes.due(task)
            elif what == CLAIM and is_late:
                # This process was paused, so the attempts' requests may still be unread.
                self.attempts.await_claims(task, now)
            elif what == CLAIM:
                self.stopping.claimed(task, now)
            else:
                why = f"its deadline passed {_meanwhile(task, self._outbox)}"
                self.attempts.stop(task, EXPIRED, "Expired", why, now)

    def end_step(self, now: Now) -> bool:
        """Close a step and commit its changes. Return whether imports or probes may be due."""
        mono, has_frozen, probed = now.monotonic_ns, False, self.promotion.to_probe
        self.interrupted.end_step(mono)
        is_paging = self.pager.is_due(now)
        if is_paging:
            self.pager.page_in(now)
        self._settle(now)
        written: list[Task] = []
        frozen = self.promotion.move(now)
        while self.promotion.has_moved:
            has_frozen = has_frozen or bool(frozen)
            self.unloading.leave(frozen)
            self.step_requests.keys_changed((UNREPLICATED,), now)
            self._settle(now)
            written += self.partitions.write()
            self.partitions.commit()
            self.promotion.written()
            frozen = self.promotion.move(now)
        self.claims.end_step(mono)
        if self.channels.due <= mono:
            self.channels.send(mono)
        if is_paging or written or self.partitions.has_changes or self.backlog.turned_away:
            self.pager.page_out(written + self.partitions.write(), now)
            self.partitions.commit()
        self.settlements.written()
        if self._sweep_at == NEVER:
            self._sweep_at = self.attempts.sweep_at(mono)
        return has_frozen or self.promotion.to_probe != probed

    def _settle(self, now: Now) -> None:
        """Record and report the tasks that have ended, and assign waiting tasks to slots."""
        mono = now.monotonic_ns
        attempts = self.attempts
        if self.timers.next() <= mono:
            # After a takeover or a pause, tasks would be placed before `wake` has expired them.
            self._run_task_timers(now)
        if self.claims.news:
            news, self.claims.news = self.claims.news, set()
            self.step_requests.keys_changed(news, now)
        self._strays.end_step()
        self.shared.end_step(now)
        self.consequences.follow(now)
        if self.deliveries.is_due:
            self.deliveries.follow(now)
        if self.gate.touched or self.settlements.ready or self.gatekeeper.due <= mono:
            self._hold_to_bounds(now)
        self.open_steps.looked(now)
        self.replies.end_step()
        if self.outcomes.has_ended:
            self._tell_ended()
        if self.breakers.changed:
            self._tell_breakers(mono)
        dirty = self.pools.dirty
        self.gate.is_stopping = self._is_stopping(mono)
        if self.gate.doomed and not self.gate.is_stopping:
            self.gate.release_doomed()
        while dirty:
            looked_at = tuple(dirty)
            dirty.clear()
            for pool in looked_at:
                has_host = not pool.to or self._direct.tend(pool, mono)
                if has_host and len(pool.queue):
                    attempts.fill(pool, now)
                self.reclaiming.sent_ahead(pool, now)
                self.pools.settle_demand(pool, mono)
        if attempts.vacated:
            for slots, count in attempts.vacated.items():
                self.pools.vacate(slots, count, mono)
            attempts.vacated.clear()
        self.exclusion.end_step(now)

    def _is_stopping(self, now: int) -> bool:
        """Return whether tasks may be left that a later portion is going to cancel or expire."""
        is_behind = not self._timers_left and self.timers.next() <= now
        return is_behind or bool(self.store.unwinding or self.stopping.queue)

    def _hold_to_bounds(self, now: Now) -> None:
        """Enforce limits until nothing changes: a task's end can bring others to the gate."""
        while True:
            self.gatekeeper.follow(now)
            self.consequences.follow(now)
            if self.deliveries.is_due:
                self.deliveries.follow(now)
            if not self.gate.touched:
                break
        self.gatekeeper.end_step(now)

    def _tell_ended(self) -> None:
        self.outcomes.has_ended = False
        mark = self._outbox.mark()
        self.followers.ended(self.outcomes.flush(is_local=True))
        self._outbox.local_since(mark)
        self.followers.ended(self.outcomes.flush(is_local=False))

    def _tell_breakers(self, now: int) -> None:
        changed = tuple(self.breakers.changed)
        self.touch_spread()
        self.breakers.changed.clear()
        for breaker in changed:
            skill, version, peer = breaker.key
            state, is_barred = breaker.told
            breaker.told = (breaker.state, breaker.is_barred)
            if breaker.is_barred != is_barred:
                self._outbox.emit(PeerBarred(skill, version, peer, breaker.is_barred))
            if breaker.state != state:
                self._outbox.emit(
                    BreakerChanged(
                        peer, skill, version, breaker.state,
                        *self.breakers.faults(breaker, now), max(0, breaker.until - now)
                        if breaker.state == OPEN else 0,
                    )
                )  # fmt: skip
            if breaker.state == OPEN:
                for pool in self.pools.shut(breaker.key):
                    self.pools.touch(pool)

    def deadline(self) -> int:
        """Return when to call `wake`."""
        least = min(
            self._sweep_at, self.timers.next(), self.pools.deadline(),
            self.breakers.deadline(), self.exclusion.due, self.claims.deadline(),
            self.open_steps.deadline(), self.stopping.deadline(), self.step_requests.deadline(),
            self.promotion.deadline(), self.register_rows.due, self.channels.due,
            self.mailboxes.deadline(), self.cleaning.deadline(),
            self.loader.deadline(), self.consequences.deadline(), self.redrives.deadline(),
            self._outbox.due, self.interrupted.due, self.store.adoptions.due,
            self.deliveries.deadline(), self.retention.due, self.token_expiry.due,
            0 if self.gate.touched or self.settlements.ready else self.gatekeeper.due,
        )  # fmt: skip
        return min(least, self._direct.deadline(), self.pager.deadline(), self.indexer.deadline())

    def check(self) -> None:
        """Check the invariants of all parts."""
        self.store.check()
        self.followers.check()
        self.breakers.check()
        self.exclusion.check()
        self.gatekeeper.check()
        self.replies.check()
        self.mailboxes.check()
        self.deliveries.check()
        self.open_steps.check()
        self.stopping.check()
        self.step_requests.check()
        self.questions.check()
        self._outbox.check()
        self.promotion.check()
        self.partitions.check()
        self.backlog.check(self.store.tasks.values())
        self.pools.check(self.store.tasks.values())


def _meanwhile(task: Task, outbox: CustodianOutbox) -> str:
    """Describe what an undecided task is doing, for the message of its expiry."""
    if task.waits_for:
        return f"while it waited for {task.waits_for}"
    if task.current is not None and outbox.is_held(task.current.ticket):
        return "while its attempt waited to be replicated"
    if task.state == RUNNING:
        return "with an attempt under way"
    if task.state == WAITING:
        awaited = awaits(task)
        return f"while it waited for {awaited}" if awaited else "before the next attempt was due"
    return f"while it waited for {waits_for(task) or 'a free slot'}"
