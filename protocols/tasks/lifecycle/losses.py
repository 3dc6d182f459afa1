"""Takes the heartbeats of attempts, and gives up those that are silent, late or at a lost peer.

An attempt that a remote worker may be running is not lost with its peer, but *adrift* for a few
seconds. It stays current, and moves to the peer at which a fitting worker turns up with it.
After that it is lost, but `readoption.py` may still take it back.

The worker enforces an attempt's timeout. The leader has a slightly longer one, for workers that
send heartbeats but never finish.
"""

from collections.abc import Collection, Iterable

import msgspec

from mesh.definitions.panel_labels import host_labels
from protocols.machine import MILLISECOND_NS, SECOND_NS, Now
from protocols.quotes import QUOTED
from protocols.sources import UNKNOWN, of_peers
from protocols.tasks.context import LeaderContext
from protocols.tasks.lifecycle.adoption import Adoption
from protocols.tasks.lifecycle.attempts import Attempts, assigned_lot, has_result, timeout_ms_of
from protocols.tasks.lifecycle.outcomes import (
    Outcomes,
    must_compensate,
)
from protocols.tasks.messages import (
    ANY_PARTITION,
    BATCH_LIMIT,
    NIL,
    UNDO,
    Assign,
    Beat,
    CancelJobs,
    Job,
    JobKey,
    JobMoved,
    MoveJobs,
)
from protocols.tasks.parameters import (
    NEVER,
    WIND_DOWN_NS,
)
from protocols.tasks.placement import transitions
from protocols.tasks.placement.exclusive import Exclusion
from protocols.tasks.placement.gate import Gate
from protocols.tasks.placement.pools import Pools
from protocols.tasks.placement.scheduler import Pool, pool_of
from protocols.tasks.skills.remote_skills import RECONNECT_NS, SILENT_RECONNECT_NS
from protocols.tasks.state.steps import is_undo
from protocols.tasks.state.task import (
    FINISHED,
    TAKER,
    Attempt,
    Task,
    steps_of,
)
from protocols.tasks.state.unrepeatable import runs_once


class Losses:
    """Decides which of a leader's attempts are still alive, have moved, or are lost."""

    def __init__(
        self,
        context: LeaderContext,
        pools: Pools,
        exclusion: Exclusion,
        gate: Gate,
        outcomes: Outcomes,
        attempts: Attempts,
        adoption: Adoption,
    ) -> None:
        self._parameters = context.parameters
        self._store, self._partitions = context.store, context.partitions
        self._catalogue = context.catalogue
        self._outbox = context.outbox
        self._dirty = pools.dirty
        self._exclusion = exclusion
        self._gate, self._lingering = gate, gate.lingering
        self._outcomes = outcomes
        self._attempts, self._readoption = attempts, attempts.readoption
        self._suspected = attempts.suspected
        self._adoption = adoption

    def beat(self, link: bytes, message: Beat, now: Now) -> None:
        """Handle a heartbeat, which lists all attempts that a worker holds for this leader.

        Attempts at tasks that have ended are cancelled, because one that was given up while its
        peer was silent may not even have started yet.
        """
        self._suspected.pop(link, None)
        tasks = self._store.tasks
        unwanted: dict[int, list[JobKey]] = {}
        waiting = {(key.task, key.attempt) for key in message.waiting}
        self._exclusion.still_held(link, message)
        self._lingering.beat(link, message, now.monotonic_ns)
        for keys in (message.running, message.parked):
            for key in keys:
                task = tasks.get(key.task)
                if task is None:
                    if (led := self._partitions.paged_out_as_ended(key.task)) is not None:
                        unwanted.setdefault(led.number, []).append(key)
                    continue
                if task.losses:
                    self._readoption.reported(link, key.task, key.attempt, now)
                attempt = task.current
                if attempt is None or attempt.number != key.attempt:
                    self._attempts.tell_if_replaced(task, key.attempt, link)
                if attempt is None:
                    if task.state in FINISHED:
                        unwanted.setdefault(task.partition, []).append(key)
                elif attempt.number == key.attempt and attempt.peer == link:
                    attempt.seen = now.monotonic_ns
                    attempt.is_heard = True
                    # A heartbeat can arrive after the report that its attempt has left.
                    is_kept = attempt.adrift_until and not attempt.is_disowned
                    if is_kept and self._catalogue.is_here(link):
                        attempt.adrift_until = 0
                    if (key.task, key.attempt) in waiting:
                        attempt.queued_at = now.monotonic_ns
        for partition, jobs in unwanted.items():
            for at in range(0, len(jobs), BATCH_LIMIT):
                cancel = CancelJobs(tuple(jobs[at : at + BATCH_LIMIT]))
                self._outbox.send_for(partition, link, cancel)

    # Attempts that outlive their peer.

    def move(self, link: bytes, message: MoveJobs, now: Now) -> None:
        """Let attempts continue at the sending peer, to which their workers have reconnected.

        No peer can take over an attempt that its present peer still reports.
        """
        if link in self._catalogue.limits:
            return
        for asked in message.jobs:
            key, task = JobKey(asked.task, asked.attempt), self._store.tasks.get(asked.task)
            if task is None:
                if (led := self._partitions.paged_out_as_ended(key.task)) is not None:
                    self._outbox.send_for(led.number, link, JobMoved(key, None))
                else:  # If it is queued on disk, the next request finds it.
                    self._partitions.page_in(key.task, ANY_PARTITION, now, can_wait=True)
                continue
            attempt, pool = task.current, pool_of(task)
            fits = (asked.skill, asked.version) == (pool.skill, pool.version)
            fits = fits and host_labels(pool.requires) <= {*asked.labels} and pool.to in (b"", link)
            if fits and (lost := self._readoption.candidate(task, key.attempt)) is not None:
                if not self._readoption.take_back(task, lost, now):
                    continue
                attempt = lost
            if attempt is None or attempt.number != key.attempt:
                self._outbox.send_about(task, link, JobMoved(key, None))
                continue
            if task.lease is not None and not task.lease.ends_ms:
                continue  # A new leader learns the end of a lease from its first renewal.
            is_loose = attempt.adrift_until or attempt.losses
            is_free = is_loose or (attempt.has_moved and attempt.peer == link)
            if fits and is_free and not has_result(task):
                if is_loose:
                    # Its last peer has not said what the attempt was told there.
                    self._outcomes.rely(task, (UNKNOWN, *of_peers(attempt.peer)), now)
                    self._move(task, attempt, link, now.monotonic_ns)
                job = self._attempts.job_for(task, attempt, now.wall_ns)
                job = msgspec.structs.replace(job, input=NIL, state=NIL, sensitive=b"")
                self._outbox.send_about(task, link, JobMoved(key, job))

    def _move(self, task: Task, attempt: Attempt, peer: bytes, now: int) -> None:
        if attempt.is_parked:  # Its worker says so again if it still is.
            self._attempts.set_parked(task, attempt, False, now)
        transitions.move(self._store, task, attempt, peer)
        attempt.seen, attempt.adrift_until = now, 0
        attempt.has_moved = attempt.is_heard = True
        attempt.is_disowned = False
        self._readoption.confirm(task, attempt)
        if attempt.lot.startswith(QUOTED):
            self._gate.touch(task)
        self._dirty[pool_of(task)] = None
        self._outbox.touch(task)

    # Losses.

    def suspect(self, peer: bytes, now: Now) -> None:
        """Mark a peer that gossip suspects, so its silent attempts are given up, not resent."""
        flights = self._store.flights.get(peer)
        if flights:
            self._suspected[peer] = None
            self._sweep_peer(peer, tuple(flights), now)

    def cleared(self, peer: bytes) -> None:
        """Stop suspecting a peer that gossip considers alive again.

        Where needed, the peer is asked to report its attempts to this leader (to *adopt* them).
        """
        self._suspected.pop(peer, None)
        self._adoption.adopt_given_up(peer)
        self._adoption.adopt(peer, self._store.flights.get(peer, ()))

    def peer_lost(self, peer: bytes, why: str, has_ended: bool, now: Now) -> None:
        """Give up the attempts at a lost peer. `has_ended` means that its process has exited.

        An attempt stays if its result has arrived, or if its remote worker may yet reconnect.
        """
        self._suspected.pop(peer, None)
        self.lost(self._store.flights.get(peer, ()), peer, why, has_ended, now)

    def lost(
        self, flights: Collection[Task], peer: bytes, why: str, has_ended: bool, now: Now
    ) -> None:
        """Give up the attempts that these tasks have at a lost peer.

        An attempt stays if its result has arrived, or if its remote worker may yet reconnect.
        """
        wait_ns = RECONNECT_NS if has_ended else SILENT_RECONNECT_NS
        for task in flights if has_ended else ():
            assert task.current is not None, "one-attempt-out: in flight without an attempt"
            task.current.is_disowned = True
        tasks = tuple(
            task
            for task in flights
            if not (has_result(task) or self._attempts.awaits_worker(task, wait_ns, now))
        )
        for task in tasks:
            self._dirty[pool_of(task)] = None
        self._outcomes.peer_lost(tasks, peer, why, has_ended, now)

    def sweep(self, now: Now) -> None:
        """Give up the attempts whose heartbeats have stopped, and those that have timed out."""
        for peer in [peer for peer in self._store.flights if peer != TAKER]:
            self._sweep_peer(peer, tuple(self._store.flights[peer]), now)
            self._adoption.adopt(peer, self._store.flights.get(peer, ()))
        for peer in [peer for peer in self._suspected if peer not in self._store.flights]:
            del self._suspected[peer]
        silence = self._parameters.beat_ns * self._parameters.silent_beats
        for task, warning in self._lingering.sweep(now.monotonic_ns, silence):
            if task.state not in FINISHED and (task.ending is not None or must_compensate(task)):
                self._outcomes.warn(task, (warning,), now)

    def _sweep_peer(self, peer: bytes, tasks: Iterable[Task], now: Now) -> None:
        lag_ns = self._outbox.lags.of(peer, now.monotonic_ns)  # of an input, or of a result
        silence = self._parameters.beat_ns * self._parameters.silent_beats + lag_ns
        is_suspected = peer in self._suspected
        again: dict[tuple[Pool, str], list[Job]] = {}
        for task in tasks:
            attempt = task.current
            assert attempt is not None, "one-attempt-out: in flight without an attempt"
            if has_result(task):
                continue
            if self._outbox.is_held(attempt.ticket):
                # The assignment or its repeat has not left yet, so its timeouts have not started.
                attempt.started = attempt.seen = now.monotonic_ns
                continue
            if task.ending is not None and _delays_undo_steps(task, attempt):
                self._limit_wind_down(task, attempt, now.monotonic_ns)
            if lag_ns and not attempt.is_heard:
                # Its timeout starts when its input has arrived.
                attempt.queued_at = min(now.monotonic_ns, attempt.started + lag_ns)
            # A suspect peer answers nobody, so its silence is measured from the first send.
            is_unheard = is_suspected and not attempt.is_heard
            last = attempt.started if is_unheard else attempt.seen
            if attempt.adrift_until or now.monotonic_ns - last >= silence:
                # A peer that has restarted meanwhile would take a repeat for a new attempt.
                may_repeat = not (attempt.is_heard or attempt.is_resent or runs_once(task.envelope))
                if attempt.adrift_until or is_suspected or not may_repeat:
                    self._give_up_silent(task, now)
                else:
                    attempt.is_resent = True
                    attempt.seen = now.monotonic_ns
                    attempt.ticket = self._outbox.latest_ticket(task.partition)
                    job = self._attempts.job_for(task, attempt, now.wall_ns)
                    again.setdefault((pool_of(task), attempt.lot), []).append(job)
            elif task.envelope.timeout_ms:
                # The worker's timeout starts with the job, which may be queued behind others.
                patience = timeout_ms_of(task) * MILLISECOND_NS * attempt.patience
                began = max(attempt.started, attempt.queued_at)
                if now.monotonic_ns - began >= patience + self._parameters.grace_ns + lag_ns:
                    self._dirty[pool_of(task)] = None
                    self._attempts.cancel(task, attempt)
                    self._lingering.add(task, attempt, now)
                    message = (
                        "the attempt did not answer within its timeout of "
                        f"{timeout_ms_of(task)} ms, or in the grace period after it"
                    )
                    self._outcomes.failed(task, "timeout", "Timeout", message, now)
        for (pool, lot), jobs in again.items():
            shown = assigned_lot(pool, lot)
            for job in jobs:
                assign = Assign(shown, pool.skill, pool.version, (job,), pool.requires)
                self._outbox.send_about(self._store.tasks[job.task], peer, assign)

    def _give_up_silent(self, task: Task, now: Now) -> None:
        if not self._attempts.awaits_worker(task, SILENT_RECONNECT_NS, now):
            self._dirty[pool_of(task)] = None
            self._outcomes.silent(task, now)

    def _limit_wind_down(self, task: Task, attempt: Attempt, now: int) -> None:
        """Cancel an attempt that does not suspend, as happens when its event loop is blocked.

        It stays current until its worker reports its end, so the undo steps do not overtake it.
        """
        attempt.wind_down_by = attempt.wind_down_by or now + WIND_DOWN_NS
        if now >= attempt.wind_down_by:
            self._attempts.cancel(task, attempt)

    def sweep_at(self, now: int) -> int:
        """Return when to next check the attempts for missing heartbeats and timeouts.

        Return `NEVER` if no worker has an attempt, not even one that was told to stop.
        """
        flights = self._store.flights
        is_needed = (flights and (TAKER not in flights or len(flights) > 1)) or (
            self._lingering.attempts
        )
        return now + min(self._parameters.beat_ns, SECOND_NS) if is_needed else NEVER


def _delays_undo_steps(task: Task, attempt: Attempt) -> bool:
    """Return whether an attempt is from before the undo steps were due, and does not run them."""
    steps = steps_of(task).by_place
    if attempt.number == steps_of(task).status.undo_attempt or UNDO not in steps:
        return False
    return attempt.started_wall < steps[UNDO].ended_wall_ns and not any(map(is_undo, steps))
