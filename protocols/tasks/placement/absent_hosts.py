"""Tracks the hosts and agents of a skill that are only briefly away, so that its tasks can wait."""

from functools import lru_cache

from protocols.machine import NEVER, SECOND_NS, Now
from protocols.signals import (
    SHARED_ADVERTS_LIMIT,
    AgentAdvert,
    Labels,
    MemberDown,
    MemberUp,
    SkillAdvert,
)
from protocols.tasks.context import LeaderContext
from protocols.tasks.parts import Part

RETURN_NS = 30 * SECOND_NS
"""How long the agents of a peer may take to come back after it, or its workers, have restarted."""
GONE_LIMIT = 4096
"""How many agents that have gone are expected back. The one that went first makes room."""
Skill = tuple[str, str]
Agent = tuple[Skill, str, Labels, bool]
"""A healthy agent: its skill, its name, its labels, and whether it has a quote handler."""


def _agents_in(by_skill: dict[Skill, tuple[AgentAdvert, ...]]) -> tuple[Agent, ...]:
    return tuple(
        (skill, it.name, it.labels, it.quotes)
        for skill, adverts in by_skill.items()
        for it in adverts
        if not it.is_sick
    )


@lru_cache(SHARED_ADVERTS_LIMIT)
def _offered_in(adverts: tuple[SkillAdvert, ...]) -> tuple[frozenset[Skill], tuple[Agent, ...]]:
    by_skill = {it.key: it.agents for it in adverts}
    return frozenset(by_skill), _agents_in(by_skill)


class AbsentHosts(Part):
    """Remembers which skills and agents each peer has hosted lately, to tell which may return."""

    def __init__(self, context: LeaderContext, boot: int) -> None:
        self._me = context.me
        self._boot = boot
        self._catalogue = context.catalogue
        self._leaders = context.leaders
        self._seen: dict[bytes, tuple[int, frozenset[Skill]]] = {}
        """The latest boot and skills of each peer."""
        self._awaited: dict[bytes, tuple[int, frozenset[Skill]]] = {}
        """Until when a peer may still be about to offer these skills again."""
        self._starting_until: int | None = None
        self._agents: dict[bytes, tuple[Agent, ...]] = {}
        self._gone: dict[Agent, int] = {}
        """The agents of each live peer, and until when those that have gone may be back."""

    def member_up(self, member: MemberUp, now: Now) -> None:
        """Record the skills and agents that a member hosts, to notice later which have gone."""
        skills, agents = _offered_in(member.skills)
        self._see(member.peer, member.boot, skills, now)
        self._see_agents(member.peer, agents, now)

    def member_down(self, member: MemberDown, now: Now) -> None:
        """Record that the agents of a member that is down may return within `RETURN_NS`."""
        self._see_agents(member.peer, (), now)

    def specs_changed(self, now: Now) -> None:
        """Record the skills and agents that this peer hosts, to notice later which have gone."""
        own, agents_at = self._catalogue.own_skills(), self._catalogue.agents_at
        self._see(self._me, self._boot, own, now)
        agents = _agents_in({key: agents_at(self._me, key) for key in sorted(own)})
        self._see_agents(self._me, agents, now)

    def _see_agents(self, peer: bytes, agents: tuple[Agent, ...], now: Now) -> None:
        present = frozenset(agents)
        for agent in self._agents.pop(peer, ()):
            if agent not in present:
                self._gone.pop(agent, None)
                self._gone[agent] = now.monotonic_ns + RETURN_NS
        if agents:
            self._agents[peer] = agents
        while self._gone and (
            len(self._gone) > GONE_LIMIT or next(iter(self._gone.values())) <= now.monotonic_ns
        ):
            del self._gone[next(iter(self._gone))]

    def agents_of(self, skill: Skill, now: int) -> list[tuple[str, Labels]]:
        """Return the names and labels of a skill's agents that have just gone, or fallen sick.

        Those with a quote handler are left out.
        """
        gone = [key for key, until in self._gone.items() if key[0] == skill and now < until]
        return [(name, labels) for _, name, labels, quotes in gone if not quotes]

    def gone(self, skill: str, version: str, now: int) -> list[tuple[str, Labels]]:
        """Return the same as `agents_of` for all agents. The version "" stands for any."""
        gone = [key for key, until in self._gone.items() if key[0][0] == skill and now < until]
        return [(name, labels) for key, name, labels, _ in gone if version in ("", key[1])]

    def has_just_restarted(self, now: int) -> bool:
        """Return whether agents that this peer knew before its restart may still be coming back."""
        return now < (self._starting_until or 0)

    def awaits_members(self, now: int) -> bool:
        """Return whether this peer has just restarted, and has not heard from a member yet."""
        return self.has_just_restarted(now) and any(
            not (peer in self._seen or self._leaders.was_drained(peer))
            for peer in self._leaders.away()
        )

    def _see(self, peer: bytes, boot: int, skills: frozenset[Skill], now: Now) -> None:
        mono = now.monotonic_ns
        if self._starting_until is None:
            self._starting_until = mono + RETURN_NS * (self._boot > 1)
        last_boot, before = self._seen.get(peer, (boot, skills))
        self._seen[peer] = (boot, skills)
        if lost := (before - skills if boot == last_boot else before):
            until, earlier = self._awaited.get(peer, (0, lost))
            self._awaited[peer] = (mono + RETURN_NS, lost | earlier if mono < until else lost)

    def forget_peer(self, peer: bytes) -> None:
        """Stop waiting for a peer that gossip has forgotten."""
        self._awaited.pop(peer, None)
        self._seen.pop(peer, None)

    def expected_until(self, skill: Skill, now: int) -> int:
        """Return until when a restarted host may still offer a skill again, or `NEVER` if none."""
        ends = [until for until, skills in self._awaited.values() if skill in skills]
        return max([end for end in (*ends, self._starting_until or 0) if now < end], default=NEVER)

    def of(self, skill: Skill, requires: tuple[str, ...], now: int) -> list[bytes]:
        """Return the peers that may soon offer a skill, or more agents for it.

        These are its unhealthy hosts, and those that are away, have just restarted or have just
        dropped it. A peer that is away and was never seen may host any skill.
        """
        catalogue = self._catalogue
        able = catalogue.able(*skill, requires)
        absent = [peer for peer in catalogue.hosts(*skill, requires) if peer not in able]
        away = [peer for peer in self._leaders.away() if not self._leaders.was_drained(peer)]
        absent += [peer for peer in away if peer not in self._seen or skill in self._seen[peer][1]]
        absent += [
            peer
            for peer, (until, skills) in self._awaited.items()
            if skill in skills and (now < until or peer in away)
        ]
        absent += [self._me] * (now < (self._starting_until or 0))
        return list(dict.fromkeys(absent))
