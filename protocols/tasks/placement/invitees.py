"""Chooses the hosts that are asked to quote for a task.

Agents compete, and hosts only serve them. So a lot has a host of every distinct agent, by name and
labels, however many hosts that takes. Further hosts fill it up, which spreads an agent's work.
"""

import random
from collections.abc import Collection

from mesh.definitions.panel_labels import host_labels
from protocols.signals import AgentAdvert
from protocols.tasks.placement.scheduler import Pool
from protocols.tasks.skills.catalogue import Catalogue

FILLED_LIMIT = 16
"""A lot has more hosts than this only if its agents need them."""
_NAMELESS = (AgentAdvert(""),)
"""The hosts that name no agents count as hosts of the same one."""


class Invitees:
    """Picks the hosts that are asked for quotes, so that each distinct agent is represented.

    Attributes:
        most_agents: The most agents that one host has.
    """

    def __init__(self, catalogue: Catalogue, pool: Pool, hosts: list[bytes]) -> None:
        self._hosts = hosts
        self.most_agents = 1
        wanted, by_agent = host_labels(pool.requires), dict[object, dict[bytes, None]]()
        for peer in hosts:
            agents = catalogue.agents_at(peer, (pool.skill, pool.version)) or _NAMELESS
            self.most_agents = max(self.most_agents, len(agents))
            for agent in agents:
                if not agent.name or (not agent.is_sick and wanted.issubset(agent.labels)):
                    by_agent.setdefault((agent.name, agent.labels, agent.quotes), {})[peer] = None
        self._sets = sorted(dict.fromkeys(map(tuple, by_agent.values())), key=len)
        """The hosts of each agent. Those with few come first, as they may cover the others too."""

    def choose(self, invited: Collection[bytes], rng: random.Random) -> list[bytes]:
        """Return the hosts to ask for quotes, with one for each distinct agent if they are many.

        Hosts that were `invited` before are passed over, unless there are no others.
        """
        skipped = frozenset(invited)
        left = [peer for peer in self._hosts if peer not in skipped] or self._hosts
        if len(left) <= FILLED_LIMIT:
            return left
        free, chosen = frozenset(left), dict[bytes, None]()
        for hosts in self._sets:
            if chosen.keys().isdisjoint(hosts) and (fit := [it for it in hosts if it in free]):
                chosen[rng.choice(fit)] = None
        others = [peer for peer in left if peer not in chosen]
        return [*chosen, *rng.sample(others, max(0, FILLED_LIMIT - len(chosen)))]

    def lacks_agent(self, invited: Collection[bytes], answered: Collection[bytes]) -> bool:
        """Return whether some agent has not answered a request for quotes, but has another host.

        That host has not been `invited` yet, and so could still be asked.
        """
        heard, tried = frozenset(answered), frozenset(invited)
        return any(heard.isdisjoint(each) and not tried.issuperset(each) for each in self._sets)
