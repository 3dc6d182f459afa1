"""Values that all custodians share: keys of the ordered log, changed by compare-and-swap.

A custodian has one swap under way for a key, with all that it wants of it. Where another was
first, the answer has the new value, and it proposes again. Time is the log's, so that the clock of
one custodian moves nothing for the others.

Invariants:
    one-swap: at most one swap of a key waits for its answer here.
"""

import random
from abc import ABC, abstractmethod
from typing import TypeVar

import msgspec

from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.signals import SwapAnswered, SwapAsked
from protocols.tasks.commit_outbox import CustodianOutbox
from protocols.tasks.parameters import NEVER

ANSWER_NS = 10 * SECOND_NS
"""After so long without an answer nobody knows what came of a swap."""
AGAIN_NS = 500 * MILLISECOND_NS
REST_MOST_NS = 50 * MILLISECOND_NS
"""After its swap a custodian rests one to three times as long as that took, or as this: else the
same one would win each block."""
IDLE_NS = 5 * SECOND_NS
"""So long a key is remembered that nothing waits for."""

T = TypeVar("T")
R = TypeVar("R", bound="Register")


class Register(ABC):
    """One key, as far as this custodian knows it.

    Attributes:
        value: what it held at `time_ms` of the log, which was told at `told_at`; None for nothing.
        due: when a swap is wanted; none is made before `rests_until`.
        request: the swap under way since `asked_at`; 0 for none.
    """

    def __init__(self, key: str) -> None:
        self.key = key
        self.value: bytes | None = None
        self.time_ms = self.told_at = self.asked_at = self.rests_until = self.request = 0
        self.due = NEVER

    def time_at(self, now: int) -> int:
        """The log's time, by what has passed here since it was told."""
        return self.time_ms + (now - self.told_at) // MILLISECOND_NS

    def read(self, kind: type[T], empty: T) -> T:
        """Its value; any member may have written there, and nonsense counts as nothing."""
        try:
            return empty if self.value is None else msgspec.msgpack.decode(self.value, type=kind)
        except (msgspec.MsgspecError, RecursionError, UnicodeDecodeError):
            return empty

    @abstractmethod
    def propose(self, time_ms: int) -> bytes | None:
        """What it should hold in place of `value`."""

    @abstractmethod
    def agreed(self, now: int) -> None:
        """It holds what was proposed last."""

    @abstractmethod
    def stalled(self, why: str, may_have_changed: bool) -> None:
        """The log does not answer, or refuses; the swap is tried again."""


class Registers:
    """The shared keys that one custodian uses."""

    def __init__(self, rng: random.Random, outbox: CustodianOutbox) -> None:
        self._counter = 0
        self._rng = rng
        self._outbox = outbox
        self._all: dict[str, Register] = {}
        self._asked: dict[int, Register] = {}
        self.due = NEVER

    def __len__(self) -> int:
        return len(self._all)

    def find(self, key: str, kind: type[R]) -> R | None:
        """A key that is in use."""
        found = self._all.get(key)
        return found if isinstance(found, kind) else None

    def want(self, register: Register, at: int = 0) -> None:
        """A key has something to propose: now, or then."""
        self._all[register.key] = register
        register.due = min(register.due, at)
        self.due = min(self.due, _next(register))

    def follow(self, now: int) -> None:
        """Makes the swaps that are due."""
        if self.due > now:
            return
        for register in [each for each in self._all.values() if _next(each) <= now]:
            if register.request:
                self.told(SwapAnswered(register.request, "unknown", text="they are silent"), now)
            elif register.due == NEVER:
                del self._all[register.key]
            else:
                self._ask(register, now)
        self.due = min(map(_next, self._all.values()), default=NEVER)

    def _ask(self, register: Register, now: int) -> None:
        register.due, wanted = NEVER, register.value
        if register.time_ms:  # else it is read first
            wanted = register.propose(register.time_at(now))
        self._counter += 1
        register.request, register.asked_at = self._counter, now
        self._asked[self._counter] = register
        self._outbox.emit(SwapAsked(self._counter, register.key, register.value, wanted))

    def told(self, answer: SwapAnswered, now: int) -> None:
        """The log's answer."""
        register = self._asked.pop(answer.request, None)
        if register is None:
            return
        register.request = self.due = 0
        if answer.reason not in ("", "changed"):
            why = f"the electors: {answer.text or f'the ordered log says {answer.reason!r}'}"
            register.stalled(why, answer.reason == "unknown")
            register.due, register.rests_until = 0, now + AGAIN_NS
            return
        has_proposed = register.time_ms > 0
        register.value, register.time_ms, register.told_at = answer.value, answer.time_ms, now
        if answer.reason or not has_proposed:
            register.due = 0
            return
        took = min(now - register.asked_at, REST_MOST_NS)
        register.rests_until = now + int(took * self._rng.uniform(1, 3))
        register.agreed(now)

    def check(self) -> None:
        """Asserts what is said on top."""
        for request, register in self._asked.items():
            assert self._all[register.key].request == request, "one-swap: there are two"


def _next(register: Register) -> int:
    """When a key is to be looked at."""
    if register.request:
        return register.asked_at + ANSWER_NS
    if register.due == NEVER:
        return register.told_at + IDLE_NS
    return max(register.due, register.rests_until)
