"""Sends a task's last attempt to another agent, if a single agent has failed all the others.

An agent that fails at once is always free, so it would get every retry while a healthy one is busy.
The last attempt therefore goes to a host of another agent. It takes no slot of a lot, and waits in
that host's queue, where it holds up nobody. Its lot names the agent that it shuns, so a new leader
knows all that this one does.

The wait ends when the failed agent has succeeded at another task, which shows that it works. The
host ends it when the other agents finish nothing within the task's timeout, or when half of the
time until its deadline has passed (`worker/agent_choice.py`). The attempt then goes anywhere.

If no other agent takes tasks just now, the task waits at its leader for one that has only just
gone, or whose pause ends within those limits. A restart would otherwise end all that waited there.

Tasks that are placed by quotes need none of this, because the ranking puts the agents that have
failed last, and a task waits in its winner's line. `_is_exempt` lists the other exceptions.
"""

from mesh.definitions.limits import AMOUNT_LIMIT, VOTER_PRINCIPAL
from protocols.machine import MILLISECOND_NS, SECOND_NS, Now
from protocols.tasks.awards import claim_of
from protocols.tasks.bounds import SECONDS
from protocols.tasks.context import LeaderContext
from protocols.tasks.lifecycle.attempts import Attempts
from protocols.tasks.lifecycle.fallbacks import has_limited_tries
from protocols.tasks.lifecycle.outcomes import Outcomes
from protocols.tasks.messages import LIMITED, WAITED, other_than
from protocols.tasks.options import QUEUE
from protocols.tasks.parameters import LAST_ATTEMPT_NS
from protocols.tasks.placement.absent_hosts import AbsentHosts
from protocols.tasks.placement.breakers import OPEN, Breakers
from protocols.tasks.placement.gate import Gate
from protocols.tasks.placement.scheduler import Pool, pool_of
from protocols.tasks.skills.adverts import eligible
from protocols.tasks.state.failures import failed_attempts
from protocols.tasks.state.task import REFUSED, Attempt, Task

LOOK_NS = 2 * SECOND_NS
"""How often a task checks whether an agent that has gone is back."""


class LastAttempts:
    """Keeps a task's last attempt away from the agent that has failed all its earlier ones."""

    def __init__(
        self,
        context: LeaderContext,
        breakers: Breakers,
        gate: Gate,
        attempts: Attempts,
        outcomes: Outcomes,
        absent: AbsentHosts,
    ) -> None:
        self._absent = absent
        self._store = context.store
        self._catalogue = context.catalogue
        self._breakers = breakers
        self._gate = gate
        self._attempts = attempts
        self._outcomes = outcomes

    def divert(self, pool: Pool, now: Now) -> None:
        """Send each queued last retry away from the agent that failed all the earlier attempts.

        It goes to the least loaded host of another agent, or is delayed if one is about to return.
        """
        retried, pool.retried = pool.retried, {}
        for task in [task for task in retried if task in pool.queue]:
            task.waits_for = ""
            if not (agent := self._failed_agent(task)):
                continue
            if hosts := self._hosts_of_others(task, agent):
                self._send(task, agent, min(hosts, key=self._catalogue.load_of), now)
            elif pause_ns := self._pause_for_other(task, agent, now):
                self._outcomes.hold_back(task, pause_ns, now)
                why = f"{agent} has failed all its attempts but the last"
                task.waits_for = f"another agent to return, because {why}"

    def _send(self, task: Task, agent: str, peer: bytes, now: Now) -> None:
        pool_of(task).queue.remove(task)
        if not self._attempts.readoption.precedes(task, peer, now) and self._gate.may_run(
            task, now
        ):
            self._attempts.send_to(task, peer, other_than(agent), now)

    def _pause_for_other(self, task: Task, agent: str, now: Now) -> int:
        """Return how long to wait for another agent that is expected back in time, or 0."""
        skill, requires = pool_of(task).key[:2], task.pool.requires
        pauses = [
            LOOK_NS
            for name, labels in self._absent.agents_of(skill, now.monotonic_ns)
            if name != agent and set(requires).issubset(labels)
        ]
        pauses += [
            max(other.until_ms * MILLISECOND_NS - now.wall_ns, 0) + LOOK_NS // 8
            for peer in self._catalogue.hosts(*skill, requires)
            for other in eligible(self._catalogue.agents_at(peer, skill), requires)
            if other.name != agent and other.until_ms and not other.quotes
        ]
        since = next(it for it in reversed(task.history) if it.status != LIMITED).ended_wall
        patience_ns = task.envelope.timeout_ms * MILLISECOND_NS or LAST_ATTEMPT_NS
        if task.expires_wall:
            patience_ns = min(patience_ns, (task.expires_wall - since) // 2)
        pause_ns = min(pauses, default=0)
        return pause_ns if since <= now.wall_ns <= since + patience_ns - pause_ns else 0

    def should_move(self, task: Task, attempt: Attempt) -> bool:
        """Return whether to take back a task's last retry from the worker in whose queue it waits.

        That is so if it need not avoid the agent that failed it any more, or if another suitable
        host is idle.
        """
        if not (agent := self._failed_agent(task)):
            return True
        others = [peer for peer in self._hosts_of_others(task, agent) if peer != attempt.peer]
        return any(not self._catalogue.load_of(peer) for peer in others)

    def _failed_agent(self, task: Task) -> str:
        """Return the agent that must not have a task's next attempt, or ""."""
        if task.failures != task.envelope.retries:
            return ""
        failed = list(failed_attempts(task))
        if len({attempt.agent for attempt in failed}) != 1 or self._is_exempt(task, failed):
            return ""
        last = failed[0]
        later = [it for it in task.history if it.number > last.number and it.status == REFUSED]
        has_succeeded = pool_of(task).succeeded.get(last.agent, 0) > last.ended_wall
        return "" if has_succeeded or any(it.message == WAITED for it in later) else last.agent

    def _is_exempt(self, task: Task, failed: list[Attempt]) -> bool:
        pool, envelope = pool_of(task), task.envelope
        if pool.to or pool.placing == QUEUE or envelope.principal == VOTER_PRINCIPAL:
            return True
        if envelope.is_workflow and task.steps:
            return True  # Another agent's code may not replay its steps.
        if any(attempt.paused_until for attempt in failed):
            return True  # The agent has asked to be tried again.
        if task.bid_limits is not None or any(
            it.limits[SECONDS] < AMOUNT_LIMIT for it in task.bounds.budgets
        ):
            return True  # The other agent may be too dear, and a wait at a host counts as work.
        has_bid = claim_of(failed[0].award, "") is not None
        if has_bid and not has_limited_tries(task, self._outcomes.states_retries(task)):
            return True  # Every bidder gets a try anyway (`fallbacks.py`).
        return self._may_be_blocked_by_ancestor(task, failed[0].agent)

    def _may_be_blocked_by_ancestor(self, task: Task, failed_agent: str) -> bool:
        return any(
            above.current is not None
            and not above.current.is_parked
            and above.current.agent != failed_agent
            for above in self._store.lineage(task)
            if above is not task and above.envelope.skill == task.envelope.skill
        )

    def _hosts_of_others(self, task: Task, agent: str) -> list[bytes]:
        skill, requires = pool_of(task).key[:2], task.pool.requires
        return [
            peer
            for peer in self._catalogue.able(*skill, requires)
            if self._breakers.state_of((*skill, peer)) != OPEN
            if any(
                it.name != agent and not (it.is_sick or it.quotes or it.until_ms)
                for it in eligible(self._catalogue.agents_at(peer, skill), requires)
            )
        ]
