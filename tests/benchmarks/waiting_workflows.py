"""What ten thousand workflows that wait for a person cost their leader: memory, and a restart.

    python -m tests.benchmarks.waiting_workflows

Each asked one question and was put away. One tasks machine, alone in its process; its records
are encoded as in production, and read back from a list. It reaches no partition, so the workflows
are in its local store.
"""

import functools
import gc
import operator
import random
import sys
import time
from typing import Any

import msgspec
import psutil

from protocols.effects import Effect, Persist, Send
from protocols.features import attach_features
from protocols.machine import MICROSECOND_NS, MILLISECOND_NS, SECOND_NS, Now
from protocols.signals import SlotsWon
from protocols.tasks import commands, messages
from protocols.tasks.messages import ASK, AWAY, NOTE, Noted, Question, Step
from protocols.tasks.parameters import TaskParameters
from protocols.tasks.records import RECORDS
from protocols.tasks.rows.rows import leads_nothing
from protocols.tasks.skill_specs import SkillSpec
from protocols.tasks.tasks import Tasks
from protocols.trust import Trust
from protocols.wire import encode
from tests.support.protocols.members import up
from tests.support.tasks.keys import MESH, KeyOf

WORKFLOWS = 10_000
NOTES = 10_000
SLOTS = 100
LEADER, WORKER = b"c" * 32, b"w" * 32
SPEC = SkillSpec("research", "1", b'{"x-mesh":{"workflow":true}}', b"{}")
DECODER: Any = msgspec.msgpack.Decoder(functools.reduce(operator.or_, RECORDS))
QUESTION = Question("Publish this report?", ("yes", "no"))


class Bench:
    """A leader, whose worker is played here."""

    def __init__(self) -> None:
        self.machine = machine(1)
        self.records: list[bytes] = []
        self.started: list[messages.Job] = []
        self.now = time.monotonic_ns()
        self.absorb(self.machine.submit(commands.HostSkills(((SPEC, 1),)), self.clock()))
        advert = ((SPEC.name, SPEC.version, SPEC.digest()),)
        self.absorb(self.machine.submit(up(WORKER, 1, advert, name="w"), self.clock()))
        won = SlotsWon("lot", SPEC.name, "1", WORKER, SLOTS, 0)
        self.absorb(self.machine.submit(won, self.clock()))

    def clock(self) -> Now:
        """A millisecond passes with every step."""
        self.now += MILLISECOND_NS
        return Now(self.now, 1_700_000_000 * SECOND_NS + self.now)

    def absorb(self, effects: tuple[Effect, ...]) -> None:
        """Keeps records, and the jobs that are sent."""
        for effect in effects:
            match effect:
                case Persist(record):
                    self.records.append(encode(record))
                case Send(_, messages.Assign() as assign):
                    self.started += assign.jobs

    def receive(self, message: msgspec.Struct) -> None:
        """Something that the worker's peer says."""
        kind = type(message)
        received = msgspec.msgpack.decode(encode(message), type=kind)
        self.absorb(self.machine.receive(WORKER, WORKER, received, self.clock()))

    def put_away(self, count: int) -> None:
        """Workflows that ask, and wait."""
        value = msgspec.Raw(encode({"topic": "the weather of a town, and what to do about it"}))
        done = 0
        while done < count:
            specs = tuple(commands.TaskSpec(SPEC.name, value) for _ in range(SLOTS))
            self.absorb(
                self.machine.submit(commands.SubmitTasks(1, specs, is_local=True), self.clock())
            )
            while self.started:
                job = self.started.pop()
                step = Step("1", ASK, QUESTION.text, msgspec.Raw(encode(QUESTION)))
                self.receive(messages.StepsWanted(job.task, job.attempt, 1, (step,)))
                away = messages.Outcome(
                    job.task, job.attempt, AWAY, msgspec.Raw(encode(["1"])), 1000
                )
                self.receive(messages.Results(done, (away,)))
                done += 1

    def note(self, count: int) -> float:
        """Microseconds that one kept value takes."""
        value = msgspec.Raw(encode({"score": 0.7, "why": "it says what it is about" * 4}))
        self.absorb(
            self.machine.submit(
                commands.SubmitTasks(1, (commands.TaskSpec(SPEC.name, value),), is_local=True),
                self.clock(),
            )
        )
        job = self.started.pop()
        body = msgspec.Raw(encode(Noted("done", value)))
        begin = time.thread_time_ns()
        for number in range(count):
            step = Step(str(number), NOTE, "judge", body)
            self.receive(messages.StepsWanted(job.task, job.attempt, number + 1, (step,)))
        return (time.thread_time_ns() - begin) / count / MICROSECOND_NS


def machine(boot: int) -> Tasks:
    """The leader, as it starts."""
    return Tasks(
        KeyOf(LEADER),
        boot,
        TaskParameters(),
        random.Random(1),
        _no_schema,
        Trust(MESH),
        leads_nothing,
        attach_features,
    )


def _no_schema(schema: bytes) -> Any:
    return lambda value: None


def _memory() -> float:
    gc.collect()
    return psutil.Process().memory_info().rss / 2**20


def main() -> None:
    """Prints megabytes, seconds and microseconds."""
    bench = Bench()
    bench.put_away(SLOTS)
    before = _memory()
    size = sum(map(len, bench.records))
    bench.put_away(WORKFLOWS)
    records, bench.records = bench.records, []
    journal = sum(map(len, records)) - size
    held = _memory() - before - journal / 2**20 - sys.getsizeof(records) / 2**20
    print(f"{WORKFLOWS:,} workflows that wait: {held:.0f} MiB, {journal / 2**20:.1f} MiB on disk")
    again = machine(2)
    begin = time.perf_counter()
    again.restore([DECODER.decode(record) for record in records], bench.clock())
    print(f"restored from {len(records):,} records in {time.perf_counter() - begin:.2f} s")
    again.check()
    begin = time.perf_counter()
    snapshot = [encode(record) for record in again.snapshot()]
    taken = time.perf_counter() - begin
    third = machine(3)
    begin = time.perf_counter()
    third.restore([DECODER.decode(record) for record in snapshot], bench.clock())
    print(
        f"snapshot in {taken:.2f} s, {sum(map(len, snapshot)) / 2**20:.1f} MiB; "
        f"restored from it in {time.perf_counter() - begin:.2f} s"
    )
    print(f"a kept value: {Bench().note(NOTES):.0f} us of the custodian")


if __name__ == "__main__":
    main()
