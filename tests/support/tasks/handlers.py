"""Handlers that have steps kept, as their leader sees them: what the peers that run them say."""

from typing import Any

import msgspec

from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.tasks import events
from protocols.tasks.messages import (
    CALL,
    NIL,
    NOTE,
    Annotation,
    HistoryWanted,
    Noted,
    Outcome,
    Question,
    Step,
    StepsTold,
    StepsWanted,
    StepTold,
)
from protocols.tasks.options import Call
from protocols.tasks.skill_specs import SkillSpec
from tests.support.tasks.mesh import Mesh, Peer, hanging, raw, skill, spec

WORKFLOW = b'{"x-mesh": {"workflow": true}}'


def workflow(name: str = "flow", **fields: Any) -> SkillSpec:
    return skill(name, input_schema=WORKFLOW, **fields)


def call(place: str, value: object = 1, name: str = "echo", **fields: Any) -> Step:
    return Step(place, CALL, name, raw(Call(name, raw(value), **fields)))


def note(place: str, value: object = 1, label: str = "judge", state: str = "done") -> Step:
    return Step(place, NOTE, label, raw(Noted(state, raw(value))))


def annotated(place: str, *messages: bytes) -> Step:
    return Step(place, NOTE, "ask", raw(Noted("done", annotation=Annotation(b"summary", messages))))


def ask(place: str, text: str = "Publish this?", **fields: Any) -> Step:
    return Step(place, "ask", text, raw(Question(text, **fields)))


def timed(place: str, kind: str, milliseconds: int, label: str = "") -> Step:
    return Step(place, kind, label, raw(milliseconds))


class Handler:
    """The current attempt at one task of `leader`, run by another peer."""

    def __init__(self, mesh: Mesh, leader: Peer, task: str) -> None:
        self.mesh = mesh
        self.leader = leader
        self.task = task
        self.number = 0
        self.worker_version: int | None = None

    @property
    def attempt(self) -> events.AttemptView:
        return self.leader.view(self.task).history[-1]

    @property
    def peer(self) -> Peer:
        return self.mesh.by_id[self.attempt.peer]

    def keep(self, *steps: Step, attempt: int = 0, peer: Peer | None = None) -> StepsTold:
        """Has steps kept, and gives the answer."""
        self.number += 1
        number = attempt or self.attempt.attempt
        wanted = StepsWanted(self.task, number, self.number, steps, self.worker_version)
        return self._answer((peer or self.peer), wanted)

    def recall(self, after: int = 0) -> StepsTold:
        self.number += 1
        wanted = HistoryWanted(
            self.task, self.attempt.attempt, self.number, after, False, self.worker_version
        )
        return self._answer(self.peer, wanted)

    def _answer(self, peer: Peer, wanted: msgspec.Struct) -> StepsTold:
        before = len(self.mesh.sent)
        self.leader.receive(peer, wanted)
        answers = [m for _, _, m in self.mesh.sent[before:] if isinstance(m, StepsTold)]
        (answer,) = [each for each in answers if each.number == self.number]
        return answer

    @property
    def told(self) -> dict[str, StepTold]:
        """What its peer was told unasked, by place."""
        return {
            step.place: step
            for _, _, message in self.mesh.sent
            if isinstance(message, StepsTold) and message.task == self.task and not message.number
            for step in message.steps
        }

    def end(self, status: str = "ok", value: object = None, **fields: Any) -> None:
        attempt = self.attempt
        key = (self.leader.id, self.task, attempt.attempt)
        encoded = NIL if value is None else raw(value)
        outcome = Outcome(self.task, attempt.attempt, status, encoded, 1000, **fields)
        self.peer.end(key, outcome)
        self.mesh.run(5 * MILLISECOND_NS)

    def again(self) -> None:
        """Waits until an attempt runs again."""
        self.mesh.run_until(lambda: self.is_running, 60 * SECOND_NS)

    @property
    def is_running(self) -> bool:
        if self.leader.view(self.task).state != "running":
            return False
        return (self.leader.id, self.task, self.attempt.attempt) in self.peer.running


def begin(
    *skills: SkillSpec, names: str = "abc", slots: int = 100, **fields: Any
) -> tuple[Mesh, Handler]:
    """A leader `a` with one task of the first skill, which another peer runs by now."""
    made = Mesh(*names, **fields)
    hosted = [(one, slots) for one in (*skills, skill())]
    made.start("a")
    for name in names[1:]:
        made.start(name, *hosted, run=hanging)
    made.run(10 * MILLISECOND_NS)
    (task,) = made["a"].submit(spec(skills[0].name if skills else "echo"))
    handler = Handler(made, made["a"], task)
    handler.again()
    return made, handler
