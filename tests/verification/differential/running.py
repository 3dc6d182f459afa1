"""Runs generated programs in a `LocalMesh`, and plays everybody around them.

People answer questions, send messages, cancel runs, end outages and redrive. Faults strike right
after an effect or a request as often as at any other moment, because that is when a step is not yet
on record.
"""

import random
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from unittest import mock

from mesh import Refused, TaskFailed
from mesh.testing import LocalMesh
from protocols.tasks.lifecycle.redrive_plan import ADVICE
from tests.verification.differential.interpreter import (
    BLOCKS,
    FAILURE,
    HOLDERS,
    RUNS,
    agent,
    described,
    labelled,
    workflow_for,
)
from tests.verification.differential.outside import Outside

PATIENCE_S = 900
SPLIT_S = (15, 20)
REJOIN_S = 3
"""How long a peer that was paused may take to be back among the others."""
PASSING = (
    "Unreachable",
    "Unavailable",
    "UnknownQuestion",
    "Ended",
    "QuestionEnded",
    "AnsweredAlready",
    "Busy",
)
"""Refusals that people meet while a peer is away, or when they come too late."""


@dataclass(frozen=True)
class Conditions:
    """What the programs of one mesh suffer."""

    seed: int = 0
    peers: int = 1
    suspends: bool = False
    stumbles: bool = False
    kills: int = 0
    outages: int = 0
    """How often a peer is paused or cut off, so that two attempts may run at once."""
    cancels: bool = False
    redrives: bool = False
    splits: bool = False
    """One of the outages cuts every peer off, for longer than a peer waits for a leader."""


def run_with_faults(programs, conditions):
    runs = [
        Outside(each, suspends=conditions.suspends, stumbles=conditions.stumbles)
        for each in programs
    ]
    return Driver(runs, conditions).drive()


def run_without_faults(programs, choices):
    runs = [Outside(each, steering) for each, steering in zip(programs, choices, strict=True)]
    return Driver(runs, Conditions()).drive()


class Driver:
    def __init__(self, runs, conditions):
        self.runs = runs
        self.conditions = conditions
        self.rng = random.Random(conditions.seed)
        hosts = {f"peer-{number}": [agent] for number in range(1, conditions.peers + 1)}
        hosts[f"peer-{conditions.peers}"].append(labelled)
        self.mesh = LocalMesh(peers=conditions.peers, agents=hosts, seed=conditions.seed)
        self.handles = {}
        self.tasks = {}
        self.paused_until = 0.0
        self.faults = ["kill"] * conditions.kills + ["outage"] * conditions.outages
        if conditions.splits:
            self.faults[self.faults.index("outage")] = "split"
        self.rng.shuffle(self.faults)
        self.cancels = {
            number: self.rng.randrange(1, 12)
            for number in range(len(runs))
            if conditions.cancels and self.rng.random() < 0.5
        }
        """After how many operations a run is cancelled."""

    def drive(self):
        RUNS.clear()
        BLOCKS.clear()
        HOLDERS.clear()
        RUNS.update(enumerate(self.runs))
        with ExitStack() as stack:
            if self.conditions.suspends:
                stack.enter_context(mock.patch("mesh.agent.context.steps.SHORT_SLEEP_S", 0))
                stack.enter_context(mock.patch("mesh.agent.workflow.step_runner.SHORT_SLEEP_S", 0))
                stack.enter_context(mock.patch("mesh.agent.workflow.scheduler.AWAY_S", 0))
            mesh = stack.enter_context(self.mesh)
            for number, run in RUNS.items():
                client = mesh.client.options(key=f"run {number}", budget={"tokens": 10**6})
                self.handles[number] = client.submit(
                    workflow_for(run.program), run=number, name=str(number)
                )
            while self.handles:
                assert mesh.now < PATIENCE_S, f"the runs {list(self.handles)} do not end"
                self.go_on()
            mesh.run(max(0, self.paused_until - mesh.now))  # It may hold a blob.
            mesh.run_until(self.has_delivered_all, PATIENCE_S)
            for number, run in RUNS.items():
                self.check_cancels(run)
                if run.steering is None:
                    run.history = mesh.client.export(self.tasks[number], sensitive=True)
        return self.runs

    def go_on(self):
        mesh, rng = self.mesh, self.rng
        enough = self.effects() + rng.randrange(1, 6)
        with suppress(TimeoutError):
            mesh.run_until(lambda: self.effects() >= enough, timeout=rng.uniform(0.01, 0.6))
        if self.faults and rng.random() < 0.4:
            mesh.run(rng.choice((0, 0.0001, 0.0005, 0.002)))
            self.strike(self.faults.pop(), rng.choice(mesh.running() or mesh.peers))
        try:
            self.answer()
            for number in list(self.handles):
                self.send(self.runs[number])
                self.cancel(number)
                if self.handles[number].state != "accepted":
                    self.ended(number)
        except Refused as refused:
            if refused.kind not in PASSING:
                raise

    def has_delivered_all(self):
        return [row["lag"] for row in self.mesh.client.topics()] == [0]

    def effects(self):
        return sum(len(run.effects) + len(run.requests) for run in self.runs)

    def check_cancels(self, run):
        """What a run has cancelled must have ended. A child that lost its handle is ended here."""
        for task in sorted(run.lingering | run.cancelled.keys()):
            # A redrive may bring a child back, and the run may then take another way.
            if run.cancelled.get(task) != run.redrives:
                self.mesh.client.cancel(task)
            elif (state := self.mesh.client.task(task)["state"]) != "cancelled":
                run.faults.append(f"the child {task} was cancelled, and is {state}")

    def strike(self, fault, peer):
        mesh = self.mesh
        seconds = self.rng.choice((0.1, 0.1, 12)) if len(mesh.peers) > 1 else 0.1
        if fault == "kill":
            mesh.kill(peer)
            mesh.run(seconds)
            mesh.restart(peer)
        elif fault == "split":
            mesh.partition(*[[each] for each in mesh.peers])
            mesh.run(self.rng.uniform(*SPLIT_S))
            mesh.heal()
        elif self.rng.random() < 0.5:
            mesh.pause(peer, seconds)
            self.paused_until = max(self.paused_until, mesh.now + seconds + REJOIN_S)
        else:
            mesh.partition([peer], [other for other in mesh.peers if other != peer])
            mesh.run(seconds)
            mesh.heal()

    def answer(self):
        for question in self.mesh.questions():
            if question["question"].startswith("Repeat ") and self.rng.random() < 0.7:
                self.mesh.client.answer(
                    question["id"], question["question"].removeprefix("Repeat ")
                )

    def send(self, run):
        for (task, name), values in list(run.expected_messages.items()):
            if values and self.rng.random() < 0.6:
                try:
                    self.mesh.client.options(key=values[0]).send(task, name, values[0])
                except Refused as refused:
                    if refused.kind not in PASSING:
                        raise
                else:
                    values.pop(0)

    def cancel(self, number):
        run = self.runs[number]
        if number in self.cancels and len(run.shown) >= self.cancels[number]:
            run.is_cancelled = True
            with suppress(TimeoutError):  # Its peer is paused, so it is asked again later.
                if self.mesh.client.cancel(self.handles[number].id):
                    del self.cancels[number]

    def ended(self, number):
        run, handle = self.runs[number], self.handles[number]
        if self.resume_undo_steps(run, handle.id):
            self.handles[number] = self.mesh.client.handle(handle.id)
            return
        try:
            run.ending = ("done", handle.result())
        except Refused as refused:
            raise AssertionError(f"the handle of an acknowledged run says: {refused}") from None
        except TaskFailed as failure:
            run.ending = (failure.state, *described(failure)[1:])
            if not (FAILURE.search(str(failure)) or "Unanswered" in str(failure)):
                run.ending += (failure.message,)
            if failure.state != "cancelled" and self.redrive(run, handle.id, failure):
                self.handles[number] = self.mesh.client.handle(handle.id)
                return
        self.tasks[number] = handle.id
        del self.handles[number]

    def resume_undo_steps(self, run, task):
        """Redrive a run whose undo steps were stopped by a poison verdict, as its error advises."""
        error = self.mesh.client.task(task)["error"]
        if error is None or "a redrive runs the rest" not in error["message"]:
            return False
        run.resumptions += 1
        while not self.mesh.client.redrive(task)["redriven"]:
            assert self.mesh.now < PATIENCE_S, f"the undo steps of {task} cannot be redriven"
            self.mesh.run(1)
        return True

    def redrive(self, run, task, failure):
        """End the outage that ended a run, and redrive it. Any other failure is redriven once."""
        found = FAILURE.search(str(failure))
        is_outage = found is not None and found[1] == "outage"
        if not self.conditions.redrives or (run.redrives and not is_outage):
            return False
        if is_outage and found[2] in run.repaired:
            run.faults.append(f"the redrive did not retry {found[0]}")
            return False
        run.repaired |= {found[2]} if is_outage else set()
        run.redrives += 1
        while True:
            answer = self.mesh.client.redrive(task)
            refusal = "".join(each["reason"] for each in answer["refused"])
            if answer["redriven"] or ADVICE in refusal:
                run.refusal = refusal
                return not refusal
            assert self.mesh.now < PATIENCE_S, answer
            self.mesh.run(1)
