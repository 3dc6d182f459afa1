"""Gives the voters of a ballot different agents, where their electors have several for its skill.

An elector sorts its agents by name, and takes the one at its own place among the voters, counting
round. So electors with the same agents use each of them about equally often, whatever they bid.

Its own agents take part, or its remote workers' if it has none. One that is unhealthy, or that
makes no bid for this task, is left out. The chosen one keeps the task for its retries, because a
stand-in would give an opinion that another voter has given already.

Nothing is stored. After a restart, the ballot names the voter's place again.
"""

from collections import OrderedDict
from collections.abc import Collection, Iterable
from dataclasses import dataclass

from protocols.quotes import agent_of, is_own
from protocols.signals import Group
from protocols.tasks.skill_specs import PlainAgent
from protocols.tasks.worker.jobs import Hosted

VOTERS_LIMIT = 1024
"""How many voters are remembered, which is four times as many as can have an open ballot."""


@dataclass(slots=True)
class _Voter:
    """A voter's place, the agent that was chosen among several, and the name of the last to run."""

    place: int
    chosen: PlainAgent | None = None
    ran: str = ""


class VoterAgents:
    """Chooses and remembers the agent for each task by which this peer answers a ballot."""

    def __init__(self) -> None:
        self._voters: OrderedDict[str, _Voter] = OrderedDict()

    def seat(self, task: str, place: int) -> None:
        """Record the place of a task's voter among those of its ballot."""
        self._voters.setdefault(task, _Voter(place))
        if len(self._voters) > VOTERS_LIMIT:
            self._voters.popitem(last=False)

    def choose(
        self, task: str, groups: Iterable[Hosted], bidding: Collection[Group] | None = None
    ) -> PlainAgent | None:
        """Return the agent that is to run a voter's task, or None if there is nothing to choose.

        Args:
            task: Any task.
            groups: The groups of slots that could run it now.
            bidding: Those among them that have bid for it, if they have just been asked.
        """
        if (voter := self._voters.get(task)) is None:
            return None
        agents = [agent for hosted in groups for agent in hosted.agents if agent.slots]
        if bidding is not None:
            agents = [it for it in agents if it.group in bidding]
        if voter.chosen is not None and any(it.id == voter.chosen.id for it in agents):
            return voter.chosen
        if bidding is None and any(agent_of(it.group) for it in agents):
            return None  # Its lot has had only one bidder.
        own = [it for it in agents if is_own(it.group)]
        distinct = sorted({it.id: it for it in own or agents}.items()) if agents[1:] else []
        voter.chosen = distinct[voter.place % len(distinct)][1] if distinct[1:] else None
        return voter.chosen

    def is_waiting(self, task: str, groups: Iterable[Hosted]) -> bool:
        """Return whether a voter's task has a chosen agent, and all slots of that are taken."""
        voter = self._voters.get(task)
        if voter is None or voter.chosen is None:
            return False
        wanted = voter.chosen.id
        return not any(
            hosted.running_at.get(wanted, 0) < agent.slots
            for hosted in groups
            for agent in hosted.agents
            if agent.id == wanted
        )

    def ran(self, task: str, agent: str) -> None:
        """Record the name of the agent that has ended an attempt at a voter's task."""
        if agent and (voter := self._voters.get(task)) is not None:
            voter.ran = agent

    def name_for(self, task: str) -> str:
        """Return the name of the agent that ran a voter's task last or is to run it, or ""."""
        voter = self._voters.get(task)
        return "" if voter is None else voter.ran or (voter.chosen.name if voter.chosen else "")


def has_agent(hosted: Hosted, agent: PlainAgent) -> bool:
    """Return whether a group of slots has an agent of that name, with those labels."""
    return any(it.id == agent.id for it in hosted.agents)
