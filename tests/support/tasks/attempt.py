"""A running attempt that a test drives by hand, through the commands that agents give."""

from typing import Any

import msgspec

from protocols.machine import MILLISECOND_NS
from protocols.tasks import commands, events
from protocols.tasks.messages import NIL, Outcome, Step, StepTold
from tests.support.protocols.chains import make_chain
from tests.support.tasks.keys import MESH, KeyOf
from tests.support.tasks.mesh import Mesh, raw, spec


class Attempt:
    """The attempt at a task that runs now or next. Its handler has to be `hanging`."""

    def __init__(self, mesh: Mesh, task: str) -> None:
        self.mesh = mesh
        self.task = task
        self.peer, self.job = mesh.running(task)
        self.key = (self.job.leader, task, self.job.attempt)

    @property
    def is_running(self) -> bool:
        return any(job.task == self.task for job in self.peer.running.values())

    def begin(self, step: Step) -> int:
        """Ask for a step, and give the leader a moment to commit it."""
        name, attempt = self.peer.name, self.job.attempt
        request = self.mesh.send(name, commands.KeepStep, self.task, attempt, step)
        self.mesh.run(40 * MILLISECOND_NS)
        return request

    def call(self, place: str, value: object = 1, **fields: Any) -> int:
        """Call a child, and give the leader a moment to commit it."""
        request = self.peer.call(self.job, spec(value=value, place=place, **fields))
        self.mesh.run(40 * MILLISECOND_NS)
        return request

    def result(self, request: int) -> Any:
        """Wait for the end of the child of a call, which has to succeed, and return its value."""
        (child,) = self.mesh.answer(self.peer.name, request).tasks
        self.mesh.run_until(lambda: child in self.peer.settled)
        assert self.peer.settled[child].state == "done"
        return msgspec.msgpack.decode(self.peer.settled[child].value)

    def has_ended(self, request: int) -> bool:
        return bool(self.mesh.answers(self.peer.name, request, events.StepAnswered))

    def value(self, request: int) -> Any:
        """Wait for the end of a step, which has to succeed, and return its value."""
        told = self.mesh.answer(self.peer.name, request, events.StepAnswered)
        assert told.step is not None, told
        assert told.step.state == "done", told
        return msgspec.msgpack.decode(told.step.value)

    def history(self) -> dict[str, StepTold]:
        request = self.mesh.send(self.peer.name, commands.RecallSteps, self.task, self.job.attempt)
        told = self.mesh.answer(self.peer.name, request, events.StepsRecalled)
        return {step.place: step for step in told.steps}

    def end(self, status: str = "ok", value: object = None, **fields: Any) -> None:
        encoded = NIL if value is None else raw(value)
        self.peer.end(self.key, Outcome(*self.key[1:], status, encoded, 1000, **fields))
        self.mesh.run(40 * MILLISECOND_NS)


def questions(mesh: Mesh, name: str) -> events.QuestionsListed:
    return mesh.answer(name, mesh.send(name, commands.ListQuestions), events.QuestionsListed)


def give_answer(mesh: Mesh, name: str, question: str, value: object) -> int:
    """Answer a question at a peer, and return the number of the request."""
    credential = make_chain(MESH, KeyOf(MESH), mesh[name].id)
    return mesh.send(name, commands.AnswerQuestion, question, raw(value), "ana", credential)


def answer_the_question(mesh: Mesh, name: str, value: object) -> None:
    """Answer the only open question of the mesh."""
    (question,) = questions(mesh, name).questions
    request = give_answer(mesh, name, question.id, value)
    assert mesh.answer(name, request, events.GivenAnswered).refusal == ""
