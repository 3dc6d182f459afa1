"""Chooses which of a peer's agents runs a job, where several have its skill.

Agents without a quote handler share one group of slots, so leaders and the auction do not tell them
apart. The host does. A job waits in its group's queue until one of these has a free slot:

- an agent that declares the labels which the job requires, if any of the peer's agents does;
- the agent that the job names, if it is a call of `ctx.consult_all`;
- the agent whose slots were leased, if the job was placed by standing prices or by scores;
- the agent that was chosen for it, if it is a voter's (`voter_agents.py`);
- any agent but the one at which it has failed, if it is a last attempt (`last_attempts.py`).

Jobs that the free agents may not run are overtaken.
"""

from collections.abc import Sequence

from mesh.definitions.panel_labels import admits_agent, host_labels, named_agent
from protocols.machine import MILLISECOND_NS
from protocols.quotes import agent_of, is_own
from protocols.signals import Labels
from protocols.tasks.commands import HostSkills
from protocols.tasks.messages import other_than
from protocols.tasks.parameters import LAST_ATTEMPT_NS
from protocols.tasks.skill_specs import PlainAgent
from protocols.tasks.skills.adverts import agents_in
from protocols.tasks.worker.jobs import QUEUED, HeldJob, Hosted, HostedKey
from protocols.wire import fitted

LAST_ATTEMPTS_LIMIT = 128
"""How many last attempts may wait in one group. Their leaders offer further ones again."""


class LocalAgents:
    """A peer's agents, indexed by the group of slots that each serves."""

    def __init__(self, command: HostSkills) -> None:
        self.by_group: dict[HostedKey, tuple[PlainAgent, ...]] = {}
        for agent in agents_in(command):
            key = (agent.skill, agent.version, agent.group)
            self.by_group[key] = (*self.by_group.get(key, ()), agent)
        self.labelled = {key[:2] for key, all_ in self.by_group.items() for it in all_ if it.lacks}
        """The skills whose own agents differ in their labels."""

    def needed(self, skill: tuple[str, str], requires: Labels) -> frozenset[str]:
        """Return the required labels that an agent itself must declare in order to run a job.

        That is none of them if no own agent has them all, because then the peer's labels count.
        """
        wanted = host_labels(requires)
        own = [all_ for key, all_ in self.by_group.items() if key[:2] == skill and is_own(key[2])]
        has_one = any(wanted.isdisjoint(it.lacks) for all_ in own for it in _named(all_, requires))
        return wanted if has_one else frozenset()

    def fits(self, key: HostedKey, requires: Labels) -> bool:
        """Return whether a group of slots has an agent that itself declares the required labels.

        The caller has checked that the group as a whole has them.
        """
        is_labelled = requires and key[:2] in self.labelled and key in self.by_group
        return not (is_labelled or named_agent(requires)) or bool(self.fitting(key, requires))

    def fitting(self, key: HostedKey, requires: Labels) -> list[PlainAgent]:
        """Return the agents of a group of slots that may run the jobs with these labels."""
        needed = self.needed(key[:2], requires)
        agents = _named(self.by_group.get(key, ()), requires)
        return [agent for agent in agents if needed.isdisjoint(agent.lacks)]


def _named(agents: Sequence[PlainAgent], requires: Labels) -> Sequence[PlainAgent]:
    """Return the agents that have the name which some labels ask for, or else all."""
    return [it for it in agents if admits_agent(requires, fitted(it.name))] if requires else agents


def has_other_agent(hosted: Hosted, shunned: str) -> bool:
    """Return whether a non-quoting group has an agent with slots other than the shunned one.

    `shunned` is the lot of a last attempt, which names the agent at which its task has failed.
    """
    others = [it for it in hosted.agents if it.slots and other_than(fitted(it.name)) != shunned]
    return bool(others) and not agent_of(hosted.group)


def allowed(hosted: Hosted, job: HeldJob) -> list[PlainAgent]:
    """Return the agents of a group that may run a job, now or once they have a free slot."""
    seller = job.seller
    sold = [it for it in hosted.agents if seller and seller in (*it.sellers, it.unpriced_seller)]
    return [
        agent
        for agent in _named(sold or hosted.agents, job.requires)
        if agent.slots and job.needs.isdisjoint(agent.lacks) and job.only_agent in ("", agent.id)
        if not job.shuns or job.shuns != other_than(fitted(agent.name))
    ]


def next_shared_job(hosted: Hosted) -> HeldJob | None:
    """Return the first job that can start in slots that several agents share, or None.

    The agent that is to run the job is chosen too, and is stored in it.
    """
    if not hosted.queue.size or hosted.is_changing:
        return None
    first = hosted.next_job()
    if first is not None and first.state != QUEUED:
        return first
    for job in hosted.queue if first is not None else ():
        if job.state != QUEUED:
            continue
        agents = sorted(allowed(hosted, job), key=lambda agent: _preference(hosted, agent))
        if not agents:
            continue
        # An agent that is quick is handed jobs ahead, as the only one of a group would be.
        is_free = hosted.running_at.get(agents[0].id, 0) < agents[0].slots
        quick = [it for it in agents if it.id in hosted.quick and not job.shuns]
        if chosen := agents[0] if is_free else next(iter(quick), None):
            job.agent = chosen.id
            job.agents = (chosen.id, *[it.id for it in agents if it is not chosen])
            return job
    return None


def _preference(hosted: Hosted, agent: PlainAgent) -> tuple[bool, bool, float]:
    load = hosted.running_at.get(agent.id, 0) / agent.slots
    return load >= 1, agent.id in hosted.failed_last, load


def has_waited_enough(job: HeldJob, now: int) -> bool:
    """Return whether a task's last retry should stop avoiding the agent that has failed it.

    It should once the other agents have finished nothing for as long as its timeout, or once half
    of the time until its deadline has passed.
    """
    assert job.job is not None, "held-once: a job that has ended waits"
    hosted = job.hosted
    finished = [hosted.succeeded_at.get(agent.id, 0) for agent in allowed(hosted, job)]
    since = max(job.taken_at, *finished, 0)
    is_stuck = now - since >= (job.job.timeout_ms * MILLISECOND_NS or LAST_ATTEMPT_NS)
    return is_stuck or now - job.taken_at >= (job.deadline - job.taken_at) // 2
