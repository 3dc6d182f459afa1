"""Ten thousand open questions at one leader: processor time to ask, list, answer, and restart.

    python -m tests.benchmarks.questions

One peer in memory that is asked by itself; records and messages are encoded as in production.
It reaches no partition, so the questions are in its local store.
"""

import random
import time
from collections import deque
from collections.abc import Callable

import msgspec

from mesh.definitions.limits import PEOPLE
from protocols.effects import Effect, Emit, Persist, Send
from protocols.features import attach_features
from protocols.machine import SECOND_NS, Now
from protocols.tasks.commands import AnswerQuestion, ListQuestions, SubmitTasks, TaskSpec
from protocols.tasks.events import QuestionOpened
from protocols.tasks.parameters import TaskParameters
from protocols.tasks.rows.rows import leads_nothing
from protocols.tasks.tasks import Tasks
from protocols.trust import Trust
from tests.support.tasks.keys import MESH, KeyOf
from tests.support.tasks.mesh import RECORD_DECODER, compile_schema, raw

QUESTIONS = 10_000
ME = b"a" * 32


class Bench:
    """One machine, its disk, and what it opened."""

    def __init__(self) -> None:
        self.records: list[bytes] = []
        self.opened: list[str] = []
        self.machine = self._machine()

    def _machine(self) -> Tasks:
        rng = random.Random(1)
        return Tasks(
            KeyOf(ME),
            1,
            TaskParameters(),
            rng,
            compile_schema,
            Trust(MESH),
            leads_nothing,
            attach_features,
        )

    def now(self) -> Now:
        mono = time.monotonic_ns()
        return Now(mono, 1_700_000_000 * SECOND_NS + mono)

    def give(self, command: msgspec.Struct) -> None:
        """A command, and all that the machine says to itself on account of it."""
        messages: deque[msgspec.Struct] = deque()
        self._absorb(self.machine.submit(command, self.now()), messages)
        while messages:
            effects = self.machine.receive(ME, ME, messages.popleft(), self.now())
            self._absorb(effects, messages)
        self.machine.deadline()

    def _absorb(self, effects: tuple[Effect, ...], messages: deque[msgspec.Struct]) -> None:
        for effect in effects:
            match effect:
                case Persist(record):
                    self.records.append(msgspec.msgpack.encode(record))
                case Emit(QuestionOpened(id=question)):
                    self.opened.append(question)
                case Send(_, message):
                    messages.append(message)

    def ask(self) -> None:
        for number in range(QUESTIONS):
            question = raw({"text": f"Number {number}?", "options": ["yes", "no"]})
            self.give(SubmitTasks(number, (TaskSpec(PEOPLE, question),), is_local=True))

    def restart(self) -> None:
        self.machine = self._machine()
        self.machine.restore(map(RECORD_DECODER.decode, self.records), self.now())
        self.machine.wake(self.now())

    def answer(self) -> None:
        for number, question in enumerate(self.opened):
            self.give(AnswerQuestion(number, question, raw("yes"), "ana", b""))


def timed(what: str, act: Callable[[], object], count: int) -> None:
    begin = time.process_time()
    act()
    took = time.process_time() - begin
    print(f"{what}: {took:.2f} s, {1e6 * took / count:.0f} us each")


def main() -> None:
    bench = Bench()
    timed(f"ask {QUESTIONS:,}", bench.ask, QUESTIONS)
    timed("list the oldest 1,000", lambda: bench.give(ListQuestions(1)), 1)
    timed("restart with all of them", bench.restart, QUESTIONS)
    timed("answer all", bench.answer, QUESTIONS)


if __name__ == "__main__":
    main()
