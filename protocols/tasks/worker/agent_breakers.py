"""Withholds new tasks from a peer's agents that are at a usage limit, or that keep failing.

The host judges, because only it knows which of its agents has run an attempt, and it sees the
attempts of all leaders. Gossip spreads the verdict with the agent's advert. For each skill, an
agent is in one of these states:

| State | It enters when | It gets |
|---|---|---|
| none | an attempt succeeds | any task |
| paused | it reports a usage limit | no task until the pause ends, and then one at a time |
| avoided | it keeps failing, and a rival does not | the same, except tasks that name its peer |
| failing | it keeps failing, and so do its rivals | any task |

An agent *keeps failing* after five failures in a row, of at least three tasks, and a second
without a success. A *rival* is another healthy agent with the skill and the labels that the task
requires. If the inputs are at fault, the rivals fail too, so nobody stays shut out.

The failure of a task that was placed by a bid does not count here. The agent's record weighs it
against the prices of its rivals, which may abstain or be far dearer, and only a leader knows those.

Nothing here is stored. A peer that restarts, or an agent that registers anew, is simply tried.

Invariants:
    agents-return: an agent is paused or avoided only until a time that is set.
"""

from dataclasses import dataclass, field

from msgspec.structs import replace

from mesh.definitions.limits import VOTER_PRINCIPAL
from protocols.machine import MILLISECOND_NS, NEVER, SECOND_NS, Now
from protocols.quotes import agent_of
from protocols.signals import AVOIDED, FAILING, PAUSED, Group
from protocols.tasks.commands import HostSkills
from protocols.tasks.events import AgentsJudged
from protocols.tasks.messages import DISOWNED, USAGE_LIMIT, Outcome
from protocols.tasks.outbox import TaskOutbox
from protocols.tasks.parameters import CLOCK_LOOK_NS
from protocols.tasks.parts import TimedPart
from protocols.tasks.skill_specs import PlainAgent, agent_id, name_in
from protocols.tasks.skills.adverts import agents_in, eligible
from protocols.tasks.skills.catalogue import Catalogue
from protocols.tasks.worker.jobs import HeldJob
from protocols.wire import fitted

FAILURES_LEAST, TASKS_LEAST, UNSUCCESSFUL_NS = 5, 3, SECOND_NS
AVOIDED_FIRST_NS, AVOIDED_MOST_NS = SECOND_NS, 60 * SECOND_NS
"""For how long an agent is avoided. That doubles with each probe that fails."""
PAUSED_FIRST_NS, PAUSED_MOST_NS = 60 * SECOND_NS, 1800 * SECOND_NS
"""The same for a usage limit whose end is not known."""

Key = tuple[str, str, Group, str]
"""A skill, its version, a group of slots, and the `PlainAgent.id` of an agent in it."""


@dataclass(slots=True)
class _Breaker:
    """One agent's troubles with one skill.

    Attributes:
        until_wall: When its pause ends. It ends at `until` if the wall clock is set back.
        trips: How many pauses it has had in a row.
        is_probing: Its pause is over, and no attempt has ended since.
        tasks: Some of the tasks that it has failed since its last success.
    """

    state: str = ""
    until_wall: int = 0
    until: int = NEVER
    trips: int = 0
    is_probing: bool = False
    failures: int = 0
    tasks: set[str] = field(default_factory=set)

    @property
    def most_slots(self) -> int:
        """How many of its slots may be used."""
        if self.state not in (PAUSED, AVOIDED):
            return NEVER
        return int(self.is_probing)

    @property
    def shown(self) -> tuple[str, int]:
        """Its state and the end of its pause, as in `AgentAdvert`."""
        if self.is_probing:
            return self.state if self.state == AVOIDED else "", 0
        return self.state, self.until_wall // MILLISECOND_NS


class AgentBreakers(TimedPart):
    """The circuit breakers of one peer's agents. Only an agent that fails or is paused has one."""

    def __init__(self, catalogue: Catalogue, outbox: TaskOutbox) -> None:
        self._catalogue = catalogue
        self._outbox = outbox
        self.by_agent: dict[Key, _Breaker] = {}
        self.due = NEVER

    def ended(self, job: HeldJob, outcome: Outcome, now: Now) -> None:
        """Update the breaker of a job's agent with the outcome of its attempt."""
        key = (*job.hosted.key, job.agent)
        breaker = self.by_agent.get(key) or _Breaker()
        before = (breaker.shown, breaker.most_slots)
        if outcome.error_kind == USAGE_LIMIT:
            self._limited(breaker, outcome.retry_after_ms * MILLISECOND_NS, now)
        elif breaker.state == PAUSED:
            if breaker.is_probing and outcome.status not in ("cancelled", "lost"):
                breaker = _Breaker()
        elif outcome.status in ("ok", "away", "anew"):
            breaker = _Breaker()
        elif _speaks_against_agent(job, outcome):
            self._failed(breaker, job, now)
        if breaker.state or breaker.failures:
            self.by_agent[key] = breaker
        else:
            self.by_agent.pop(key, None)
        if (breaker.shown, breaker.most_slots) != before:
            job.hosted.is_changing = bool(job.hosted.slots)
            self._outbox.emit(AgentsJudged())
            self._time(now)

    def _limited(self, breaker: _Breaker, asked_ns: int, now: Now) -> None:
        if breaker.state == PAUSED and not breaker.is_probing:  # It began before the pause.
            if now.wall_ns + asked_ns > breaker.until_wall + SECOND_NS:
                _pause(breaker, PAUSED, asked_ns, now)
            return
        breaker.trips = breaker.trips + 1 if breaker.state == PAUSED else 1
        # These attempts use no retry, so only the pause keeps them from repeating without a break.
        least_ns = _grown(AVOIDED_FIRST_NS, AVOIDED_MOST_NS, breaker.trips)
        usual_ns = _grown(PAUSED_FIRST_NS, PAUSED_MOST_NS, breaker.trips)
        _pause(breaker, PAUSED, max(asked_ns or usual_ns, least_ns), now)

    def _failed(self, breaker: _Breaker, job: HeldJob, now: Now) -> None:
        if breaker.state == AVOIDED and not breaker.is_probing:
            return
        breaker.failures += 1
        if len(breaker.tasks) < TASKS_LEAST:
            breaker.tasks.add(job.key[0])
        since_ns = now.monotonic_ns - job.hosted.succeeded_at.get(job.agent, -NEVER)
        is_spent = breaker.failures >= FAILURES_LEAST and len(breaker.tasks) >= TASKS_LEAST
        if not is_spent or since_ns < UNSUCCESSFUL_NS:
            return
        if any(works := self._rivals_work(job)):
            breaker.trips += 1
            _pause(breaker, AVOIDED, _grown(AVOIDED_FIRST_NS, AVOIDED_MOST_NS, breaker.trips), now)
        else:
            breaker.state = FAILING if works else ""
            breaker.is_probing, breaker.trips, breaker.until_wall = False, 0, 0

    def _rivals_work(self, job: HeldJob) -> list[bool]:
        """Return for each other agent that could have had a job whether it seems to work."""
        skill, own = job.hosted.key[:2], fitted(name_in(job.agent))
        failing = {name_in(key[3]) for key in self.by_agent if key[:2] == skill}
        return [
            not (agent.is_sick or agent.state or agent.name in failing)
            for peer in self._catalogue.hosts(*skill, job.requires)
            for agent in eligible(self._catalogue.agents_at(peer, skill), job.requires)
            if agent.name != own
        ]

    def wake(self, now: Now) -> None:
        """Let one task through to each agent whose pause is over."""
        if now.monotonic_ns < self.due:
            return
        for breaker in self.by_agent.values():
            has_passed = breaker.until <= now.monotonic_ns or breaker.until_wall <= now.wall_ns
            if breaker.until < NEVER and has_passed:
                breaker.is_probing, breaker.until = True, NEVER
                self._outbox.emit(AgentsJudged())
        self._time(now)

    def _time(self, now: Now) -> None:
        # The monotonic clock stands still while a machine sleeps, and a provider's does not.
        mono = now.monotonic_ns
        ends = [
            min(each.until, mono + min(each.until_wall - now.wall_ns, CLOCK_LOOK_NS))
            for each in self.by_agent.values()
            if each.until < NEVER
        ]
        self.due = min(ends, default=NEVER)

    def applied_to(self, command: HostSkills) -> HostSkills:
        """Return a peer's `HostSkills` without the slots of its paused and avoided agents.

        The breakers of agents that are no longer in `command` are dropped.
        """
        if not self.by_agent:
            return command
        every = {(it.skill, it.version, it.group, it.id): it for it in agents_in(command)}
        self.by_agent = {key: it for key, it in self.by_agent.items() if key in every}
        judged, withheld = dict(every), dict[tuple[str, str, Group], int]()
        unnamed = only_avoided([self._judged(key, agent) for key, agent in every.items()])
        for key, breaker in self.by_agent.items():
            judged[key] = agent = self._judged(key, every[key])
            if key[:2] in unnamed and breaker.state == AVOIDED:
                judged[key] = replace(agent, slots=every[key].slots)
            withheld[key[:3]] = withheld.get(key[:3], 0) + every[key].slots - judged[key].slots
        skills, sick, groups = [], list(command.sick), []
        for spec, slots in command.skills:
            left = slots - withheld.get((spec.name, spec.version, None), 0)
            skills.append((spec, left or slots))
            sick += [(spec.name, spec.version)] if slots and not left else []
        for group in command.groups:
            less = withheld.get(at := (group.skill, group.version, group.labels), 0)
            own = judged.get((*at, agent_id(agent_of(group.labels), group.declared)), group)
            groups.append(
                replace(group, slots=group.slots - less, state=own.state, until_ms=own.until_ms)
            )
        agents = [judged[it.skill, it.version, it.group, it.id] for it in command.agents if it.name]
        return replace(
            command, skills=tuple(skills), sick=tuple(dict.fromkeys(sick)), groups=tuple(groups),
            agents=tuple(agents), left_to_others=unnamed,
        )  # fmt: skip

    def _judged(self, key: Key, agent: PlainAgent) -> PlainAgent:
        if (breaker := self.by_agent.get(key)) is None:
            return agent
        (state, until_ms), slots = breaker.shown, min(agent.slots, breaker.most_slots)
        return replace(agent, slots=slots, state=state, until_ms=until_ms)

    def check(self) -> None:
        """Assert that each paused or avoided agent has a time at which it is tried again."""
        for breaker in self.by_agent.values():
            is_timed = max(breaker.until, self.due) < NEVER
            assert breaker.most_slots or is_timed, "agents-return: its pause has no end"


def only_avoided(agents: list[PlainAgent]) -> tuple[tuple[str, str], ...]:
    """Return the skills whose only working agents here are avoided because they keep failing.

    Those agents still take the tasks that name this peer with ``to``.
    """
    served = {(it.skill, it.version) for it in agents if it.slots}
    avoided = [(it.skill, it.version) for it in agents if it.state == AVOIDED and not it.is_sick]
    return tuple(dict.fromkeys([skill for skill in avoided if skill not in served]))


def _speaks_against_agent(job: HeldJob, outcome: Outcome) -> bool:
    """Return whether an attempt has failed for a reason that another agent might not have."""
    sent, usual_ms = job.job, job.hosted.spec.timeout_ms
    if sent is None or sent.principal == VOTER_PRINCIPAL or outcome.retry_after_ms:
        return False
    if job.has_bid:
        return False
    if not (job.may_move or job.hosted.is_shared):
        return False  # Its task may have named this peer, and then no rival could have it.
    if outcome.status == "timeout":
        return 0 < usual_ms <= sent.timeout_ms and not sent.deadline_ms
    is_outage = outcome.workflow is not None and outcome.workflow.outage is not None
    has_failed = outcome.status in ("failed", "crashed") and outcome.error_kind != DISOWNED
    return has_failed and not is_outage


def _pause(breaker: _Breaker, state: str, pause_ns: int, now: Now) -> None:
    breaker.state, breaker.is_probing = state, False
    breaker.until_wall, breaker.until = now.wall_ns + pause_ns, now.monotonic_ns + pause_ns


def _grown(first_ns: int, most_ns: int, trips: int) -> int:
    return min(first_ns << min(trips - 1, 32), most_ns)
