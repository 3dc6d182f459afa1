"""The agent state that all peers of a `LocalMesh` share: skills, durations and recordings."""

import inspect
import random
from collections.abc import Callable, Collection, Hashable, Iterable, Mapping
from contextlib import ExitStack
from functools import partial
from typing import Any

import msgspec

from mesh.agent import Agent, Skill
from mesh.agent.context.streaming_steps import GENERATOR
from mesh.definitions.typed_values import decode_plain
from mesh.local.errors import MeshError
from mesh.local.messages import SkillDeclaration
from mesh.local.options import SkillLike, skill_named
from mesh.local.parsing.durations import Duration, optional_seconds, seconds_of
from mesh.local.values.sensitive import is_marked
from mesh.runtime.workers.hosted_skills import (
    SkillConflict,
    excess_in,
    quote_terms,
    refuse_difference,
    skill_spec,
    with_agents,
)
from protocols.quotes import own_group
from protocols.reactions.reactions import excess_of_reactions
from protocols.tasks.commands import HostSkills
from protocols.tasks.skill_specs import SkillSpec, SlotGroup, as_advertised
from simulations.executor.agent_accounts import AgentAccounts
from simulations.executor.foreign_awaits import RefusingLoop
from simulations.executor.probes import Probe
from simulations.executor.queries import EventFiles
from simulations.executor.real_loops import RealLoops
from simulations.executor.recorded_secrets import secrets_in
from simulations.executor.recording import Recording
from simulations.executor.scripts import Script

ASSERTIONS_KEPT = 10

Span = float | tuple[float, float]
"""Virtual seconds, or a minimum and a maximum between which the seed chooses."""
Hosts = Agent | Iterable[Agent] | Mapping[str, Agent | Iterable[Agent]]
"""The agents that every peer runs, or a dict from peer names to the agents of each."""
Takes = Duration | tuple[Duration, Duration] | Mapping[Any, Duration | tuple[Duration, Duration]]
"""How long handlers take: one duration for all, or a dict by a skill's name or function.

The dict may also name functions that workflows run as steps.
"""


class LogLine(msgspec.Struct, frozen=True):
    """One line that a handler logged with `ctx.log` in a `LocalMesh` test.

    Attributes:
        at: The time of the line, in virtual seconds since the mesh was ready.
        peer: The name of the peer that ran the handler.
        task: The id of the handler's task.
        attempt: The number of the attempt at that task, starting at 1.
        level: The log level, such as ``info``.
        text: The logged message.
        fields: The further keyword arguments of `ctx.log`.
    """

    at: float
    peer: str
    task: str
    attempt: int
    level: str
    text: str
    fields: dict[str, Any]


class HandlerSkill:
    """A skill of an agent, as a simulated peer hosts it."""

    def __init__(self, agent: Agent, skill: Skill) -> None:
        """Takes the skill and the agent that it belongs to."""
        self.agent = agent
        self.agent_name = agent.name
        self.agent_labels = tuple(sorted(set(agent.labels)))
        self.skill = skill
        self.declaration: SkillDeclaration = skill.declaration()

    @property
    def name(self) -> str:
        """The name by which callers call the skill, which all its versions share."""
        return self.skill.name

    @property
    def slots(self) -> int:
        """How many attempts may run at once. Simulated handlers take no processor time."""
        return self.skill.most_slots

    @property
    def group(self) -> SlotGroup | None:
        """The group that its agent is by itself, if that quotes."""
        terms, group = quote_terms(self.declaration), own_group(self.agent.name, "")
        if terms is None:
            return None
        return SlotGroup(*self.key[:2], group, self.slots, terms, declared=self.agent_labels)

    @property
    def key(self) -> tuple[str, str, str]:
        """Its name and version, and its agent's name."""
        return self.name, self.skill.version, self.agent.name

    def spec(self) -> SkillSpec:
        """Returns the skill as peers advertise it."""
        declared = self.declaration
        return as_advertised(
            skill_spec(declared), self.agent.name, declared.stated_retries, declared.siblings
        )


class HostedAgents:
    """The agents that the peers of a `LocalMesh` run, and the test state that they share.

    Attributes:
        labels: The labels that each peer gets from its agents, by the peer's name.
        clock: A function that returns the virtual time in seconds.
        loop: The stand-in that asyncio sees as the running loop while a handler runs.
        accounts: What each agent has won and spent.
        logs: The lines that handlers have logged with `ctx.log`.
        calls: For each task that a handler submitted, which call of that handler it is.
        questions: The ids of all questions that people have been asked.
        scripts: The handler executions that have not ended, including those of dead peers.
        record: The recording to which results are added, or None.
        replay: The recording from which results are taken, or None.
        verdict: An error from a step that must fail the test, even if the handler catches it.
        assertions: The first assertions that have failed in handlers, each with its skill.
        probe: What watches the effects of handlers, or None.
        closing: What is undone once all handlers have been unwound.
        loops: The real event loops for handlers that are being recorded.
        files: The peers' event files, for queries. It is None if the mesh `is_bare`, which means
            that its peers serve only tasks, steps and questions to people.
    """

    def __init__(
        self,
        peers: Collection[str],
        hosts: Hosts,
        takes: Takes,
        clock: Callable[[], float],
        record: Recording | None,
        replay: Recording | None,
        recorded: Collection[SkillLike] | None,
        *,
        is_bare: bool = False,
    ) -> None:
        self.skills: dict[str, tuple[HandlerSkill, ...]] = {}
        self.labels: dict[str, set[str]] = {}
        for name, agents in _by_peer(peers, hosts):
            self.add_peer(name, agents)
        by_what = takes if isinstance(takes, Mapping) else {}
        self._takes = {what: _span(each) for what, each in by_what.items()}
        self._takes_by_default = 0.0 if isinstance(takes, Mapping) else _span(takes)
        self._named = {_named(what): duration for what, duration in self._takes.items()}
        self._recorded = None if recorded is None else {_named(what): None for what in recorded}
        hosted = [skill for each in self.skills.values() for skill in each]
        known = {each.name for each in hosted}
        workflows = {each.name for each in hosted if each.skill.is_workflow}
        for named in [*self._named, *(self._recorded or ())]:
            if isinstance(named, str) and named not in known:
                raise ValueError(f"no agent of this mesh has a skill {named!r}")
            if self._recorded and named in workflows and named in self._recorded:
                raise ValueError(
                    f"{named} is a workflow, which cannot be recorded as a whole: in recorded=, "
                    "name the functions that are its steps, and the skills that it calls"
                )
        self.clock = clock
        self.loop = RefusingLoop(clock)
        self.accounts = AgentAccounts()
        self.logs: list[LogLine] = []
        self.calls: dict[str, Hashable] = {}
        self.questions: dict[str, None] = {}
        self.scripts: dict[Script, None] = {}
        self.record = record
        self.replay = replay
        self.verdict: MeshError | None = None
        self.assertions: dict[AssertionError, str] = {}
        self.probe: Probe | None = None
        self.closing = ExitStack()
        self.loops = RealLoops()
        self.files = None if is_bare else EventFiles()

    def add_peer(self, name: str, hosts: Agent | Iterable[Agent]) -> None:
        """Notes which agents a peer runs.

        Raises:
            TypeError, ValueError: They are no agents, or one peer cannot run them all.
        """
        agents = _agents(hosts)
        self.skills[name] = tuple(_skills(agents))
        self.labels[name] = {label for agent in agents for label in agent.labels}

    def takes(self, skill: Skill, rng: random.Random) -> float | None:
        """Returns the virtual seconds that the test sets for a skill's handler, or None."""
        duration = self._named.get(skill.name)
        return _drawn(self._takes_by_default or None if duration is None else duration, rng)

    def step_takes(self, function: Callable[..., Any], rng: random.Random) -> float | None:
        """Returns the virtual seconds that the test sets for a step's function, or None."""
        return _drawn(self._named.get(plain_function(function)), rng)

    def must_record(self, skill: Skill) -> bool:
        """Returns whether every outcome of this skill is recorded."""
        return self.record is not None and skill.name in (self._recorded or ())

    def may_record(self, skill: Skill) -> bool:
        """Returns whether this skill's outcome is recorded if its handler awaits real I/O."""
        # Of a workflow the steps are recorded, and not the whole.
        is_asked = self.record is not None and self._recorded is None
        return is_asked and skill.is_async and not skill.is_workflow

    def must_record_step(self, function: Callable[..., Any]) -> bool:
        """Returns whether every outcome of this function is recorded when it runs as a step."""
        return self.record is not None and plain_function(function) in (self._recorded or ())

    def may_record_step(self, function: Callable[..., Any]) -> bool:
        """Returns whether this step function's outcome is recorded if it awaits real I/O."""
        is_asked = self.record is not None and self._recorded is None
        return is_asked and inspect.iscoroutinefunction(function)

    def replays(self, skill: Skill) -> bool:
        """Returns whether this skill's answers come from a recording."""
        return self.replay is not None and self.replay.holds(skill.name)

    def call(self, task: str) -> Hashable:
        """Returns the identity of a task's call in recordings. A client's is its task id."""
        return self.calls.get(task, task)

    @property
    def has_recording(self) -> bool:
        """Whether answers are recorded, or come from a recording."""
        return self.record is not None or self.replay is not None

    def note_secrets(self, schema: str, encoded: Callable[[], msgspec.Raw]) -> None:
        """Tells the recording, if there is one, about the secrets in a value with this schema."""
        if (recording := self.record or self.replay) is not None and is_marked(schema):
            recording.note_secrets(secrets_in(schema, decode_plain(encoded())))

    def accepted(self, task: str, skill: str, inputs: msgspec.Raw, parent: str, place: str) -> None:
        """Registers an accepted task as a call, made by a client or at a position in a handler."""
        if place:
            self.calls.setdefault(task, (self.call(parent), place))
        for recording in (self.record, self.replay):
            if recording is not None:
                recording.accepted(skill, decode_plain(inputs), self.call(task))

    def raised(self, skill: Skill, error: BaseException) -> None:
        """Notes the failed assertions in the error of a handler or of one of its steps."""
        errors = [error]
        for each in errors:
            if isinstance(each, AssertionError) and len(self.assertions) < ASSERTIONS_KEPT:
                self.assertions.setdefault(each, skill.name)
            members = each.exceptions if isinstance(each, BaseExceptionGroup) else ()
            errors.extend(e for e in (*members, each.__cause__) if e and e not in errors)

    def check(self) -> None:
        """Raises the error in `verdict`, if a step has set one, in order to fail the test.

        Raises:
            MeshError: The error that the step has set.
        """
        verdict, self.verdict = self.verdict, None
        if verdict is not None:
            raise verdict

    def close(self) -> None:
        """Unwinds the handlers that have not ended, and closes the event loops and files."""
        scripts, self.scripts = self.scripts, {}
        with self.closing:
            for script in reversed(scripts):
                script.close()
        self.loops.close()
        if self.files is not None:
            self.files.close()


def plain_function(function: Callable[..., Any]) -> Callable[..., Any]:
    """Unwraps `functools.partial` objects and streaming steps, and returns the function."""
    while isinstance(function, partial):
        function = function.func
    found: Callable[..., Any] = getattr(function, GENERATOR, function)
    return found


def _named(what: Any) -> Hashable:
    """Returns a skill's name, also for a function that is a workflow's step."""
    if callable(what) and not hasattr(what, "__mesh_skill__"):
        return plain_function(what)
    return skill_named(what)[0]


def _span(given: Duration | tuple[Duration, Duration] | None) -> Span | None:
    if isinstance(given, tuple):
        least, most = given
        return seconds_of(least, "takes"), seconds_of(most, "takes")
    return optional_seconds("takes", given)


def _drawn(duration: Span | None, rng: random.Random) -> float | None:
    return rng.uniform(*duration) if isinstance(duration, tuple) else duration


def _by_peer(peers: Collection[str], hosts: Hosts) -> list[tuple[str, list[Agent]]]:
    if isinstance(hosts, Mapping):
        strangers = [name for name in hosts if name not in peers]
        if strangers:
            raise ValueError(f"there is no {strangers[0]!r}; the peers are {', '.join(peers)}")
        return [(name, _agents(hosts.get(name, ()))) for name in peers]
    agents = _agents(hosts)
    return [(name, agents) for name in peers]


def _agents(agents: Agent | Iterable[Agent]) -> list[Agent]:
    if isinstance(agents, Agent):
        return [agents]
    if isinstance(agents, set | frozenset):
        # A set has no order of its own, and the order of agents must be the same in every run.
        agents = sorted(agents, key=lambda agent: agent.name)
    listed = list(agents)
    for each in listed:
        if not isinstance(each, Agent):
            raise TypeError(f"a peer runs an Agent or a list of them, not {each!r}")
    return listed


def _require_alike(first: HandlerSkill, second: HandlerSkill) -> None:
    one, other = first.agent.name, second.agent.name
    try:
        refuse_difference(one, skill_spec(first.declaration), other, skill_spec(second.declaration))
    except SkillConflict as error:
        raise ValueError(f"one peer cannot run both {one} and {other}: {error}") from None


def _skills(agents: list[Agent]) -> list[HandlerSkill]:
    found: dict[tuple[str, str, str], HandlerSkill] = {}
    firsts: dict[tuple[str, str], HandlerSkill] = {}
    plain: dict[tuple[str, str], list[HandlerSkill]] = {}
    for agent in agents:
        for skill in agent.skills.values():
            hosted = HandlerSkill(agent, skill)
            # A simulated peer has one standing price for a skill, so it cannot have two sellers.
            rivals = [] if skill.quote else plain.setdefault(hosted.key[:2], [])
            clash = [it for it in rivals if it.agent.bidding or agent.bidding]
            if (key := hosted.key) in found or clash:
                raise ValueError(
                    f"two agents of one peer have a skill {key[0]}@{key[1]}: "
                    f"{(clash or [found[key]])[0].agent.name} and {agent.name}"
                )
            found[key] = hosted
            rivals.append(hosted)
            if (first := firsts.setdefault(key[:2], hosted)) is not hosted:
                _require_alike(first, hosted)
    offers = [(each.agent.name, [each.declaration]) for each in found.values()]
    labels = tuple(sorted({label for agent in agents for label in agent.labels}))
    whole = with_agents(HostSkills((), labels=labels), offers)
    if excess := excess_in(whole):
        raise ValueError(f"{excess}: run some of these agents at another peer")
    if excess := excess_of_reactions(whole):
        raise ValueError(excess)
    return list(found.values())
