"""Whatever the network, crashes and agents do, every accepted task ends once, and none is lost."""

from typing import Any

import msgspec
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule

from protocols.errors import Refused
from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.tasks import commands, events
from protocols.tasks.messages import Outcome
from protocols.tasks.parameters import TaskParameters
from protocols.tasks.records import TasksRecorded
from protocols.tasks.state.task import FINISHED
from tests.support.tasks.mesh import RECORD_DECODER, Mesh, Peer, skill, spec

LEADERS = ("a", "b")
WORKERS = ("u", "v", "w")
NAMES = LEADERS + WORKERS
LIMIT_NS = 900 * SECOND_NS

PARAMETERS = TaskParameters(losses=1000, retry_most_ns=SECOND_NS)


class Agents:
    """Agents that answer, fail, hang and park, as they are told."""

    def __init__(self, mesh: Mesh) -> None:
        self.mesh = mesh
        self.is_calm = False

    def __call__(self, peer: Peer, job: events.RunJob) -> tuple[int, Outcome] | None:
        draw = 0.5 if self.is_calm else self.mesh.rng.random()
        duration = int(self.mesh.rng.expovariate(1 / (20 * MILLISECOND_NS))) + 1
        if draw < 0.05:
            return None
        if draw < 0.2:
            nothing = msgspec.Raw(b"")
            status = self.mesh.rng.choice(("failed", "crashed", "rejected", "timeout"))
            return duration, Outcome(job.task, job.attempt, status, nothing, 1, "Oops", "")
        if draw < 0.35:
            self.mesh.after(duration, lambda: self.park(peer, job, peer.machine))
            return None
        return duration, self.answer(job)

    def answer(self, job: events.RunJob) -> Outcome:
        return Outcome(job.task, job.attempt, "ok", job.input, 20_000)

    def park(self, peer: Peer, job: events.RunJob, machine: object) -> None:
        key = (job.leader, job.task, job.attempt)
        if peer.machine is not machine or key not in peer.running:
            return
        peer.command(commands.JobParked(*key, True))
        self.mesh.after(5 * MILLISECOND_NS, lambda: self.come_back(peer, job, machine))

    def come_back(self, peer: Peer, job: events.RunJob, machine: object) -> None:
        key = (job.leader, job.task, job.attempt)
        if peer.machine is not machine or key not in peer.running:
            return
        peer.command(commands.JobParked(*key, False))
        self.mesh.after(5 * MILLISECOND_NS, lambda: self.finish(peer, job, machine))

    def finish(self, peer: Peer, job: events.RunJob, machine: object) -> None:
        key = (job.leader, job.task, job.attempt)
        if peer.machine is not machine or key not in peer.running:
            return
        if key in peer.resumed:
            peer.end(key, self.answer(job))
        else:
            self.mesh.after(5 * MILLISECOND_NS, lambda: self.finish(peer, job, machine))


class TasksMachine(RuleBasedStateMachine):
    """Two leaders and three workers, of which the leaders work too."""

    @initialize(
        seed=st.integers(0, 2**32),
        loss=st.sampled_from((0.0, 0.05, 0.3)),
        duplication=st.sampled_from((0.0, 0.2)),
    )
    def begin(self, seed: int, loss: float, duplication: float) -> None:
        self.mesh = Mesh(*NAMES, founders="abu", partitions=2, parameters=PARAMETERS, seed=seed)
        self.agents = Agents(self.mesh)
        self.offered: dict[int, tuple[commands.TaskSpec, ...]] = {}
        self.ends: dict[str, tuple[str, bytes]] = {}
        self.count = 0
        for name in NAMES:
            hosted = (skill(timeout_ms=2_000, retries=3), 1 if name != "u" else 2)
            self.mesh.start(name, *((hosted,) if name != "a" else ()), run=self.agents)
        self.mesh.lead_one_each("ab")
        self.mesh.loss, self.mesh.duplication = loss, duplication

    @rule(name=st.sampled_from(LEADERS), tasks=st.integers(1, 30), options=st.data())
    def submit(self, name: str, tasks: int, options: st.DataObject) -> None:
        peer = self.mesh[name]
        if peer.machine is None:
            return
        fields: dict[str, Any] = options.draw(
            st.fixed_dictionaries(
                {},
                optional={
                    "priority": st.integers(-1, 1),
                    "weight_us": st.integers(0, 50_000),
                    "retries": st.integers(0, 3),
                    "deadline_ms": st.sampled_from((50, 5_000)),
                    "timeout_ms": st.sampled_from((100, 3_000)),
                },
            )
        )
        self.count += 1
        values = [f"{self.count}/{index}" for index in range(tasks)]
        if options.draw(st.booleans()):
            submitted = [spec(value=value, key=value, **fields) for value in values]
        else:
            submitted = [spec(value=value, **fields) for value in values]
        self.try_to_submit(peer, *submitted)

    def try_to_submit(self, peer: Peer, *submitted: commands.TaskSpec) -> None:
        """The only refusal here is that nobody hosts the skill."""
        try:
            self.offered[self.mesh.offer(peer.name, *submitted)] = submitted
        except Refused as refused:
            if refused.kind != "UnknownSkill":
                raise

    def acknowledged(self) -> dict[str, commands.TaskSpec]:
        """Return the tasks that a client was told of, by id."""
        return {
            task: given
            for name in LEADERS
            for event in self.mesh[name].seen((events.TasksAccepted, events.ChildrenAccepted))
            if event.request in self.offered
            for task, given in zip(event.tasks, self.offered[event.request], strict=True)
        }

    @rule(ms=st.integers(1, 5_000))
    def time_passes(self, ms: int) -> None:
        self.mesh.run(ms * MILLISECOND_NS)
        self.note_ends()

    @rule(name=st.sampled_from(NAMES), is_noticed=st.booleans())
    def crash(self, name: str, is_noticed: bool) -> None:
        if self.mesh[name].machine is not None:
            self.note_ends()
            self.mesh.crash(name, is_noticed)

    @rule(name=st.sampled_from(NAMES))
    def restart(self, name: str) -> None:
        if self.mesh[name].machine is None:
            self.mesh.start(name)

    @rule(name=st.sampled_from(LEADERS))
    def checkpoint(self, name: str) -> None:
        peer = self.mesh[name]
        if peer.machine is not None:
            peer.records = [msgspec.msgpack.encode(record) for record in peer.tasks.snapshot()]

    @rule(name=st.sampled_from(LEADERS), index=st.integers(0, 10_000))
    def cancel(self, name: str, index: int) -> None:
        peer = self.mesh[name]
        if peer.machine is not None and peer.accepted:
            task = peer.accepted[index % len(peer.accepted)]
            peer.command(commands.CancelTasks(1, task))

    @rule(name=st.sampled_from(LEADERS), index=st.integers(0, 10_000))
    def submit_again(self, name: str, index: int) -> None:
        keyed = [given.key for given in self.acknowledged().values() if given.key]
        peer = self.mesh[name]
        if peer.machine is None or not keyed:
            return
        value = keyed[index % len(keyed)]
        self.try_to_submit(peer, spec(value=value, key=str(value)))

    @invariant()
    def nobody_honest_is_blamed(self) -> None:
        if hasattr(self, "mesh"):
            assert self.mesh.blamed == []

    def note_ends(self) -> None:
        """A task that was told to have ended never ends in another way."""
        acknowledged = self.acknowledged()
        for name in NAMES:
            for event in self.mesh[name].seen((events.TasksSettled, events.ChildrenSettled)):
                for settled in event.settled:
                    end = (settled.state, bytes(settled.value))
                    before = self.ends.setdefault(settled.task, end)
                    assert before == end, f"{settled.task} ended as {before} and as {end}"
                    if settled.state == "done":
                        expected = acknowledged.get(settled.task)
                        assert expected is None or settled.value == expected.input

    def teardown(self) -> None:
        """Faults stop, messages flow: everything comes to its end."""
        if not hasattr(self, "mesh"):
            return
        self.note_ends()
        self.mesh.loss = self.mesh.duplication = 0.0
        self.agents.is_calm = True
        for name in NAMES:
            if self.mesh[name].machine is None:
                self.mesh.start(name)
        self.mesh.elect()
        self.mesh.run(PARAMETERS.unavailable_ns)
        self.mesh.settle(LIMIT_NS)
        self.mesh.run(20 * SECOND_NS)
        self.note_ends()
        tasks = set(self.acknowledged())
        for name in LEADERS:
            peer = self.mesh[name]
            recorded = {
                entry.task
                for record in map(RECORD_DECODER.decode, peer.records)
                if isinstance(record, TasksRecorded)
                for _, entries in record.groups
                for entry in entries
            }
            tasks |= {*peer.accepted, *recorded}
        # A client whose peer has restarted attaches again.
        self.mesh.send("w", commands.AttachTasks, tuple(sorted(tasks)))
        self.mesh.run()
        self.note_ends()
        for task in sorted(tasks):
            assert task in self.ends, f"nobody was told how {task} ended"
            assert self.mesh.view(task).state in FINISHED, f"{task} was accepted and has not ended"
        for peer in self.mesh.up():
            assert peer.running == {}, f"{peer.name} runs what nobody waits for"
        assert not self.mesh.lots, "slots are held for nothing"
        self.mesh.outlast_retention()
        for peer in self.mesh.up():
            assert peer.tasks.deadline() is None, f"{peer.name} does not come to rest"


TestTasksMachine = TasksMachine.TestCase
TestTasksMachine.settings = settings(max_examples=25, stateful_step_count=25, deadline=None)
