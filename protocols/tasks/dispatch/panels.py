"""Lists the agents for `ctx.consult_all`, and ends the calls whose agent stays away.

See docs/design/market.md#panels. `quoted_tasks.py` places these calls, whether their agents quote
or not, so each answer has a bid in whose agent's record a score can count.

An agent that has only just gone is still listed, because a restart must not make a panel smaller
without a trace. Its call waits for it, and fails if it does not come back.
"""

from mesh.definitions.panel_labels import AGENT_AWAY, host_labels, named_agent
from protocols.errors import Refused
from protocols.machine import NEVER, SECOND_NS, Now
from protocols.signals import Labels
from protocols.tasks.context import LeaderContext
from protocols.tasks.lifecycle.outcomes import Outcomes
from protocols.tasks.lifecycle.readoption import is_expected_back
from protocols.tasks.parts import Part, WorkLists
from protocols.tasks.placement.absent_hosts import RETURN_NS, AbsentHosts
from protocols.tasks.placement.gate import Gate
from protocols.tasks.placement.pools import Pools
from protocols.tasks.placement.scheduler import Pool
from protocols.tasks.skills.adverts import eligible
from protocols.tasks.state.task import FAILED, Task

LOOK_NS = SECOND_NS
"""How soon a leader looks again at the calls that it could not give up."""


class Panels(Part):
    """Knows which agents have a skill, and how long a call waits for the one that it names."""

    def __init__(
        self,
        context: LeaderContext,
        pools: Pools,
        gate: Gate,
        absent: AbsentHosts,
        outcomes: Outcomes,
    ) -> None:
        self._catalogue = context.catalogue
        self._pools = pools
        self._gate = gate
        self._absent = absent
        self._outcomes = outcomes
        self._due: dict[Pool, int] = {}
        """When to give up the queued tasks of each pool that has no healthy host."""

    def agents(self, skill: str, version: str, requires: Labels, now: Now) -> dict[str, Labels]:
        """Return the agents that have a skill and these labels, each with all its labels.

        The version "" stands for any that a call by name could get.

        Raises:
            Refused: This peer cannot know them yet.
        """
        catalogue, mono = self._catalogue, now.monotonic_ns
        if catalogue.is_cut_off() or self._absent.awaits_members(mono):
            refused = Refused("Unavailable", "this peer has yet to hear from the other members")
            refused.retry_after_ns = LOOK_NS // 4
            raise refused
        version, wanted = version or catalogue.current.get(skill, ""), host_labels(requires)
        versions = [it.rpartition("@")[2] for it in catalogue.versions(skill)]
        found = [
            (agent.name, agent.labels)
            for each in ([version] if version else versions)
            for peer in catalogue.hosts(skill, each, requires)
            for agent in eligible(catalogue.agents_at(peer, (skill, each)), requires)
        ]
        found += [it for it in self._absent.gone(skill, version, mono) if wanted.issubset(it[1])]
        labels: dict[str, set[str]] = {}
        for name, own in found:
            labels.setdefault(name, set()).update(own)
        return {name: tuple(sorted(labels[name])) for name in sorted(labels) if name}

    def tend(self, pool: Pool, has_host: bool, now: Now) -> None:
        """Start or stop the timeout of a panel's queued tasks."""
        if has_host or not len(pool.queue):
            self._due.pop(pool, None)
        else:
            self._due.setdefault(pool, now.monotonic_ns + RETURN_NS)

    def may_give_up(self, task: Task, now: Now) -> bool:
        """Return whether a task may end for lack of its agent.

        A workflow that has begun waits for its agent, as any other does.
        """
        has_begun = bool(task.envelope.is_workflow and task.steps) or task.ending is not None
        is_paused = self._gate.pauses.of(task) is not None
        return not (has_begun or is_paused or is_expected_back(task, self._catalogue, now))

    def give_up(self, task: Task, now: Now) -> None:
        """End a task whose agent has stayed away."""
        name, skill = named_agent(task.envelope.requires), task.envelope.skill
        text = (
            f"{f'the agent {name}' if name else 'every agent'} has been away, unhealthy or paused "
            f"for {RETURN_NS // SECOND_NS} s: `mesh agents {skill}` shows who has the skill"
        )
        self._outcomes.end(task, FAILED, AGENT_AWAY, text, now, None)

    def wake(self, now: Now) -> None:
        """End the queued tasks that have had no host for too long."""
        for pool in [pool for pool, due in self._due.items() if due <= now.monotonic_ns]:
            self._due[pool] = now.monotonic_ns + LOOK_NS
            self._pools.touch(pool)
            if not self._catalogue.able(pool.skill, pool.version, pool.requires):
                for task in [it for it in pool.queue.upcoming() if self.may_give_up(it, now)]:
                    self.give_up(task, now)

    def work_lists(self) -> WorkLists:
        """Return the pools whose agent is awaited."""
        return (self._due,)

    def deadline(self) -> int:
        """Return when the next wait for an agent times out, or `NEVER`."""
        return min(self._due.values(), default=NEVER)
