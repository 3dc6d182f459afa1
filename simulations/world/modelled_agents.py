"""Modelled agents: skills that call nobody, and only take time, fail, hang or lie.

Skills that call others have real handlers: see `simulations.handlers`.
"""

import random
from collections import deque
from collections.abc import Callable
from typing import Annotated, Any

import msgspec

from protocols.machine import MICROSECOND_NS, MILLISECOND_NS
from protocols.tasks.commands import JobsEnded
from protocols.tasks.events import ReturnJobs, RunJob, RunJobs, StopJobs
from protocols.tasks.messages import RETURNED, Outcome
from protocols.tasks.skill_specs import SkillSpec, SlotGroup
from simulations.schedule import Share
from simulations.workloads.limits import CRUNCH, FETCH, SETTLE
from simulations.workloads.programs import RUN_SKILLS
from simulations.world.hosted_skills import Key
from simulations.world.observations import JobFinished, JobHanded, WrongAnswer
from simulations.world.peer import SimulatedPeer, Surroundings

ANY_SCHEMA = b"{}"
INDEXED_SCHEMA = b'{"x-mesh": {"index_text": true}}'
OUTPUT_SCHEMA = b'{"type":"object","properties":{"index":{"type":"integer"}},"required":["index"]}'
WRONG = {"index": -1}
GARBLED = {"index": "garbled"}
"""Breaks the schema."""
SURE = 1_000_000
UNSURE = 200_000
NOTHING = msgspec.Raw(b"")
POISON = "poison"
"""In the input of a task that ends the process that runs it."""


class Behaviour(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """How a modelled skill behaves. Probabilities from 0 to 1."""

    duration_ms: Annotated[float, msgspec.Meta(ge=0)] = 5
    spread: Share = 0.5
    """Durations are drawn between duration*(1-spread) and duration*(1+spread)."""
    failing: Share = 0.0
    hanging: Share = 0.0
    crashing: Share = 0.0
    slow: Share = 0.0
    """These take `slow_factor` times as long."""
    slow_factor: float = 10.0
    garbled: Share = 0.0
    """These give an output that breaks the skill's schema."""
    wrong: Share = 0.0
    """These give a wrong answer, of little confidence."""
    sure: Share = 0.0
    """These give a wrong answer, as confident as can be."""

    @property
    def duration_ns(self) -> int:
        """How long a handler takes, by and large."""
        return round(self.duration_ms * MILLISECOND_NS)


class ModelledSkill(msgspec.Struct, frozen=True):
    """A skill that a simulated peer hosts."""

    name: str
    slots: int = 4
    retries: int = 5
    timeout_ms: int = 2_000
    behaviour: Behaviour = Behaviour()
    is_indexed: bool = False

    @property
    def agent_name(self) -> str:
        """A modelled skill belongs to no agent."""
        return ""

    @property
    def agent_labels(self) -> tuple[str, ...]:
        """None, for the same reason."""
        return ()

    @property
    def group(self) -> SlotGroup | None:
        """None, because modelled agents do not quote."""
        return None

    def spec(self) -> SkillSpec:
        """The skill as peers advertise it."""
        output = OUTPUT_SCHEMA if self.behaviour.garbled else ANY_SCHEMA
        given = INDEXED_SCHEMA if self.is_indexed else ANY_SCHEMA
        return SkillSpec(self.name, "1", given, output, self.timeout_ms, self.retries)


LARGE, LARGE_MARK = "large", b"large value "
"""A skill that returns its input, and how the bytes in that input begin."""


def answer(skill: str, value: dict[str, int]) -> object:
    """What a handler computes from its input; None where that is never the same."""
    if skill == LARGE:
        return value
    if skill in RUN_SKILLS or skill in (CRUNCH, SETTLE, FETCH):
        return None
    if "depth" in value:
        return {"index": value["index"], "levels": value["depth"]}
    return {"index": value["index"], "by": skill}


class Handling:
    """One attempt that is with the agents."""

    __slots__ = ("begun", "busy", "job", "outcome")

    def __init__(self, job: RunJob) -> None:
        self.job = job
        self.begun = 0
        self.busy = False
        self.outcome = ""

    @property
    def key(self) -> Key:
        """Its name: leader, task and attempt."""
        return self.job.leader, self.job.task, self.job.attempt


class Workers:
    """The agents of one running peer. They end with its process."""

    def __init__(self, world: Surroundings, peer: SimulatedPeer, rng: random.Random) -> None:
        """Takes where they live, and the randomness of what they do."""
        self._world = world
        self._peer = peer
        self._core = peer.core
        self._skills = {s.name: s for s in peer.skills if isinstance(s, ModelledSkill)}
        self._rng = rng
        self.labels: tuple[str, ...] | None = None
        """The labels of a remote worker. A peer's own agents have those of the peer."""
        self.handlings: dict[Key, Handling] = {}
        self._waiting: dict[str, deque[Handling]] = {}
        self._busy: dict[str, int] = {}

    def execute(self, job: Any) -> None:
        """Takes what the core wants performed."""
        match job:
            case RunJobs():
                for run in job.jobs:
                    self._take(run)
            case StopJobs():
                for key in job.jobs:
                    self._stop(key, "timeout" if job.reason == "timeout" else "cancelled")
            case ReturnJobs():
                for key in job.jobs:
                    self._give_back(key)

    def hear(self, event: msgspec.Struct) -> None:
        """Modelled handlers call nobody, so they wait for no event."""

    def hosts(self, skill: str) -> bool:
        """Whether a skill is one of the modelled ones."""
        return skill in self._skills

    # One handling after the other, as many at once as the skill has slots.

    def _take(self, job: RunJob, is_brought: bool = False) -> None:
        handling = Handling(job)
        self.handlings[handling.key] = handling
        handed = JobHanded(
            *handling.key,
            job.skill,
            job.fencing_token,
            job.deadline_ms > 0,
            self.labels,
            is_brought,
        )
        self._world.observe(self._peer, handed)
        self._waiting.setdefault(job.skill, deque()).append(handling)
        self._start(job.skill)

    def _start(self, skill: str) -> None:
        waiting = self._waiting.get(skill)
        slots = self._skills[skill].slots
        while waiting and self._busy.get(skill, 0) < slots:
            handling = waiting.popleft()
            self._occupy(handling)
            handling.begun = self._world.now
            self._begin(handling)

    def _occupy(self, handling: Handling) -> None:
        skill = handling.job.skill
        handling.busy = True
        self._busy[skill] = self._busy.get(skill, 0) + 1

    def _vacate(self, handling: Handling) -> None:
        if handling.busy:
            handling.busy = False
            self._busy[handling.job.skill] -= 1
            self._start(handling.job.skill)

    def _begin(self, handling: Handling) -> None:
        job, rng = handling.job, self._rng
        behaviour = self._skills[job.skill].behaviour
        factor = 1 + behaviour.spread * (2 * rng.random() - 1)
        duration = max(1, int(behaviour.duration_ns * factor / self._peer.speed))
        draw = rng.random()
        if draw < behaviour.hanging:
            self._world.coverage["a handler hangs"] += 1
            return
        draw -= behaviour.hanging
        handling.outcome = "ok"
        for outcome, share in (
            ("crashed", behaviour.crashing),
            ("failed", behaviour.failing),
            ("garbled", behaviour.garbled),
            ("wrong", behaviour.wrong),
            ("sure", behaviour.sure),
        ):
            if draw < share:
                handling.outcome = outcome
                break
            draw -= share
        if behaviour.slow and rng.random() < behaviour.slow:
            self._world.coverage["a handler is slow"] += 1
            duration = int(duration * behaviour.slow_factor)
        value = msgspec.msgpack.decode(job.input)
        if POISON in value:
            self.later(duration, handling, self._all_end)
            return
        self.later(duration, handling, lambda: self._end(handling))

    def later(self, delay: int, handling: Handling, action: Callable[[], None]) -> None:
        """Does something after a while, if the attempt still runs then."""
        world, peer = self._world, self._peer

        def due() -> None:
            if peer.core is not self._core or self.handlings.get(handling.key) is not handling:
                return
            if peer.paused_until > world.now:
                world.at(peer.paused_until, due)
                return
            action()

        world.after(delay, due)

    def _end(self, handling: Handling) -> None:
        job, status = handling.job, handling.outcome
        del self.handlings[handling.key]
        self._vacate(handling)
        if status in ("ok", "garbled", "wrong", "sure"):
            value = answer(job.skill, msgspec.msgpack.decode(job.input))
            if status != "ok":
                self._world.coverage[f"an answer is {status}"] += 1
                value = GARBLED if status == "garbled" else WRONG
            raw = msgspec.Raw(msgspec.msgpack.encode(value))
            if status in ("wrong", "sure"):
                self._world.observe(self._peer, WrongAnswer(*handling.key))
            confidence = {"wrong": UNSURE, "sure": SURE}.get(status, -1)
            self._tell(handling, "ok", raw, "", "", confidence)
        else:
            kind = "WorkerCrashed" if status == "crashed" else "Modelled"
            self._tell(handling, status, NOTHING, kind, status)

    def _all_end(self, status: str = "crashed") -> None:
        """The worker process ends, and all that it runs with it."""
        ended, self.handlings = list(self.handlings.values()), {}
        self._waiting.clear()
        self._busy.clear()
        ends = []
        for handling in ended:
            job = handling.job
            handling.busy = False
            self._world.observe(self._peer, JobFinished(*handling.key, status))
            text = "the worker process ended"
            end = Outcome(job.task, job.attempt, status, NOTHING, 0, "WorkerCrashed", text)
            ends.append((job.leader, end))
        self._say(JobsEnded(tuple(ends)))

    def _tell(
        self,
        handling: Handling,
        status: str,
        value: msgspec.Raw,
        kind: str,
        message: str,
        confidence: int = -1,
    ) -> None:
        job = handling.job
        self._world.observe(self._peer, JobFinished(*handling.key, status))
        elapsed_us = (self._world.now - handling.begun) // 1000 if handling.begun else 0
        end = Outcome(job.task, job.attempt, status, value, elapsed_us, kind, message, confidence)
        self._say(JobsEnded(((job.leader, end),)))

    def _say(self, command: msgspec.Struct) -> None:
        """Tells the core, unless its process has just died."""
        if self._peer.core is self._core:
            self._peer.submit(command)

    def _give_back(self, key: Key) -> None:
        """What has not begun is its leader's again."""
        handling = self.handlings.get(key)
        waiting = self._waiting.get(handling.job.skill) if handling is not None else None
        if handling is not None and waiting and handling in waiting:
            waiting.remove(handling)
            del self.handlings[key]
            self._world.coverage["a job that has not begun is given back"] += 1
            self._world.after(
                MICROSECOND_NS, lambda: self._tell(handling, RETURNED, NOTHING, "", "")
            )

    def _stop(self, key: Key, reason: str) -> None:
        handling = self.handlings.pop(key, None)
        if handling is None:
            return
        waiting = self._waiting.get(handling.job.skill)
        if waiting and handling in waiting:
            waiting.remove(handling)

        def told() -> None:
            if self._peer.core is self._core:
                self._vacate(handling)
                self._tell(handling, reason, NOTHING, reason.capitalize(), reason)

        self._world.coverage[f"a handler is stopped: {reason}"] += 1
        self._world.after(MICROSECOND_NS, told)
