"""A leader that is restarted at any moment has the runs that it had: from its journal, cut
after each record, from a snapshot, and from the rows of its partition."""

import copy
import random

import msgspec
import pytest

from protocols.machine import MILLISECOND_NS, Now
from protocols.tasks import commands
from protocols.tasks.messages import ANEW, AWAY, Outcome
from protocols.tasks.state.task import UNFINISHED
from protocols.tasks.tasks import Tasks
from tests.support.tasks.handlers import Handler, ask, call, note, timed, workflow
from tests.support.tasks.mesh import (
    RECORD_DECODER,
    Mesh,
    hanging,
    raw,
    skill,
    spec,
)
from tests.support.tasks.stores import in_local_store


def durable(machine: Tasks) -> dict[str, object]:
    """What a leader must not lose of its tasks."""
    found: dict[str, object] = {}
    for task in machine._leader.store.tasks.values():  # noqa: SLF001
        steps = task.steps
        kept: object = None
        if steps is not None and task.state in UNFINISHED:
            kept = (
                [
                    (step.place, step.kind, step.label, step.state, step.value, step.child,
                     step.error_kind, step.error_message, step.attempts)
                    for step in steps.history(0)
                ],
                sorted((each.place, each.value) for each in steps.mail.values()),
                sorted(steps.taken), steps.state, steps.awaited,
            )  # fmt: skip
            if kept == ([], [], [], raw(None), ()):
                kept = None
        counts = (task.failures, task.losses, task.refusals) if task.state in UNFINISHED else ()
        found[task.id] = (
            task.state, task.value, task.error_kind, counts, task.tries, task.attempts, kept,
        )  # fmt: skip
    return found


class Life:
    """Things that may happen to runs, drawn."""

    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)
        self.made = made = Mesh("a", "b", "c", seed=seed)
        made.start("a")
        for name in ("b", "c"):
            made.start(name, (skill(), 40), (workflow(), 40), run=hanging)
        made.run(10 * MILLISECOND_NS)
        self.leader = made["a"]
        self.states: list[tuple[int, Now, dict[str, object]]] = []
        self.number = 0

    def live(self, steps: int) -> None:
        for _ in range(steps):
            self.draw()
            self.made.run(self.rng.choice((0, 1, 5, 40)) * MILLISECOND_NS)
            state = durable(self.leader.tasks)
            self.states.append((len(self.leader.records), self.made.clock(), state))

    def key(self) -> str:
        """Return one of a few callers' keys. Only a partition accepts those."""
        return f"k{self.rng.randrange(3)}" if self.made.founders else ""

    def running(self) -> list[Handler]:
        tasks = self.leader.tasks._leader.store.tasks.values()  # noqa: SLF001
        return [
            Handler(self.made, self.leader, task.id) for task in tasks if task.state == "running"
        ]

    def draw(self) -> None:
        rng = self.rng
        self.number += 1
        handlers = self.running()
        if not handlers or rng.random() < 0.1:
            name = rng.choice(("echo", "flow"))
            key = self.key() if name == "echo" and rng.random() < 0.3 else ""
            self.leader.submit(spec(name, 1, key=key, retries=2))
            return
        handler = rng.choice(handlers)
        view = self.leader.view(handler.task)
        is_workflow = view.skill == "flow"
        what = rng.random()
        if what < 0.5:
            self.keep(handler)
        elif what < 0.85:
            self.end(handler, is_workflow)
        elif what < 0.9:
            self.leader.command(commands.CancelTasks(1, handler.task))
        elif what < 0.95:
            self.leader.command(commands.RedriveTasks(1))
        else:
            machine = self.leader.tasks
            open_steps = machine._leader.open_steps  # noqa: SLF001
            open_steps.mail(
                handler.task, f"m{rng.randrange(9)}", "news", raw(rng.random()),
                now=self.made.clock(),
            )  # fmt: skip
            self.made.absorb(self.leader, machine.wake(self.made.clock()))

    def keep(self, handler: Handler) -> None:
        rng = self.rng
        places = [str(rng.randrange(8)) for _ in range(rng.randint(1, 3))]
        made = []
        for place in dict.fromkeys(places):
            kind = int(place) % 5
            key = self.key() if rng.random() < 0.3 else ""
            made.append(
                [
                    call(place, 1, key=key),
                    note(place, rng.random()),
                    timed(place, "sleep", rng.choice((1, 50, 100_000)), "nap"),
                    ask(place, timeout_ms=rng.choice((0, 60))),
                    timed(place, "receive", rng.choice((0, 50)), "news"),
                ][kind]
            )
        handler.keep(*made)

    def end(self, handler: Handler, is_workflow: bool) -> None:
        status = self.rng.choice(
            ("ok", "ok", "failed", "cancelled", "timeout", "spent", AWAY, ANEW)
        )
        if status in (AWAY, ANEW) and not is_workflow:
            status = "ok"
        value: object = 7
        if status == AWAY:
            store = self.leader.tasks._leader.store  # noqa: SLF001
            steps = store.tasks[handler.task].steps
            value = [
                *(steps.open if steps is not None else ()),
                *(steps.ended[:1] if steps and self.rng.random() < 0.2 else ()),
            ]
        attempt = handler.attempt
        key = (self.leader.id, handler.task, attempt.attempt)
        outcome = Outcome(handler.task, attempt.attempt, status, raw(value), 10, "Oops", "it broke")
        handler.peer.end(key, outcome)


def restored(life: Life, records: list[bytes], now: Now) -> Tasks:
    machine = life.made.machine_of(life.leader)
    machine.restore([RECORD_DECODER.decode(record) for record in records], now)
    machine.check()
    return machine


@pytest.mark.parametrize("seed", range(15))
@pytest.mark.sweep(3)
@in_local_store
def test_a_leader_that_is_restarted_at_any_moment_has_the_runs_that_it_had(seed: int) -> None:
    life = Life(seed)
    life.live(60)
    records = life.leader.records
    for count, now, state in life.states:
        machine = restored(life, records[:count], now)
        snapshot = [msgspec.msgpack.encode(record) for record in machine.snapshot()]
        for known in (durable(machine), durable(restored(life, snapshot, now))):
            for task, expected in state.items():
                assert known[task] == expected, f"{task} after {count} records"
            assert len(known) == len(state)
    # A machine's step is written as one; but no cut, wherever it is, is beyond repair.
    for count in range(len(records)):
        restored(life, records[:count], life.made.clock())


@pytest.mark.parametrize("seed", range(15))
@pytest.mark.sweep(3)
def test_a_leader_that_loses_power_at_any_moment_has_the_runs_that_it_had(seed: int) -> None:
    life = Life(seed)
    for moment in range(60):
        life.live(1)
        twin = Mesh("a")
        twin.now, twin["a"].boot = life.made.now, life.leader.boot
        twin["a"].records = list(life.leader.records)
        twin["a"].store = copy.deepcopy(life.leader.store)
        twin["a"].store.lose_power()
        assert durable(twin.start("a").tasks) == durable(life.leader.tasks), moment
