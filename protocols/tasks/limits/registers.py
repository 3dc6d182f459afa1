"""Registers: values that all peers share, which they change by compare-and-swap.

A register is a row of its key's partition (`register_rows.py`). A peer has one swap under way for
a key, with all that it wants of it. If another peer was first, the answer has the new value, and
this one proposes again. Time is the partition's, so a requester's clock moves nothing for others.

A swap is sent again until it is answered, also to the next leader, which knows from its receipt
whether it was made. Only after receipts may have been deleted is the outcome unknown.

Invariants:
    one-swap: at most one swap of a register waits for its answer here.
"""

import random
from abc import ABC, abstractmethod
from typing import Any, TypeVar

import msgspec

from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.tasks.commands import SwapRegister
from protocols.tasks.events import RegisterSwapped
from protocols.tasks.ids import LOCAL, partition_of_name
from protocols.tasks.leaders import Leaders
from protocols.tasks.messages import SwapAnswer, SwapWanted
from protocols.tasks.outbox import TaskOutbox
from protocols.tasks.parameters import NEVER

RECEIPT_NS = 120 * SECOND_NS
"""A partition keeps the receipt of a swap for at least this long."""
CERTAIN_NS = 100 * SECOND_NS
"""An older swap that is answered as not made may have been made, and its receipt deleted."""
PATIENCE_NS = 10 * SECOND_NS
"""How long a swap that a client has asked for waits for its answer."""
AGAIN_LEAST_NS, AGAIN_MOST_NS = 200 * MILLISECOND_NS, SECOND_NS
"""A swap without an answer is sent again after half its age, within these limits."""
REST_MOST_NS = 50 * MILLISECOND_NS
"""After its swap a peer rests for one to three times as long as that took, or as this. Otherwise
the peer that is nearest to the leader would always win."""
IDLE_NS = 5 * SECOND_NS
"""A register that nothing waits for is remembered for this long."""

T = TypeVar("T")
R = TypeVar("R", bound="Register")


def decoded(value: bytes | None, kind: Any, empty: T) -> T:
    """Return what a row holds. Any member may have written it, so nonsense counts as nothing."""
    try:
        return empty if value is None else msgspec.msgpack.decode(value, type=kind)
    except (msgspec.MsgspecError, RecursionError, UnicodeDecodeError):
        return empty


def partition_of_register(key: str, leaders: Leaders) -> int:
    """Return the partition of a register, or `LOCAL` while no partitions are known."""
    return partition_of_name(key, leaders.count) if leaders.count else LOCAL


class Register(ABC):
    """One register, as far as this peer knows it.

    Attributes:
        value: What it held at its partition's `time_ms`, which was told at `told_at`, or None.
        due: When a swap is wanted. None is made before `rests_until`.
        writer: Drawn for this object. Its swaps are numbered, and `number` is the last one.
    """

    def __init__(self, key: str) -> None:
        self.key = key
        self.value: bytes | None = None
        self.time_ms = self.told_at = self.rests_until = self.writer = self.number = 0
        self.due = NEVER

    def time_at(self, now: int) -> int:
        """Return the partition's time, by what has passed here since it was told."""
        return self.time_ms + (now - self.told_at) // MILLISECOND_NS

    @abstractmethod
    def propose(self, time_ms: int) -> bytes | None:
        """Return what it should hold in place of `value`."""

    @abstractmethod
    def agreed(self, now: int) -> None:
        """Take note that it holds what was proposed last."""

    @abstractmethod
    def doubted(self) -> None:
        """Take note that nobody can say whether the last proposal took effect."""

    @abstractmethod
    def stalled(self, why: str) -> None:
        """Tell those who wait what for. The last proposal may still be under way."""


class _Swap(msgspec.Struct):
    """A swap that waits for its answer, for a register or for the request of a client."""

    message: SwapWanted
    asker: Register | int
    asked_at: int
    due: int = 0
    is_sent: bool = False


class Registers:
    """The registers that one peer uses.

    Attributes:
        due: When `follow` is wanted.
    """

    def __init__(self, leaders: Leaders, rng: random.Random, outbox: TaskOutbox) -> None:
        self._leaders = leaders
        self._rng = rng
        self._outbox = outbox
        self._all: dict[str, Register] = {}
        self._swaps: dict[int, _Swap] = {}
        """By writer."""
        self.due = NEVER

    def __len__(self) -> int:
        """Return how many registers are in use."""
        return len(self._all)

    def find(self, key: str, kind: type[R]) -> R | None:
        """Return a register that is in use."""
        found = self._all.get(key)
        return found if isinstance(found, kind) else None

    def want(self, register: Register, at: int = 0) -> None:
        """Have a register propose something, now or at a later time."""
        self._all[register.key] = register
        register.writer = register.writer or self._new_writer()
        register.due = min(register.due, at)
        self.due = min(self.due, self._next(register))

    def swap(self, command: SwapRegister, now: int) -> None:
        """Make one swap for a client. `RegisterSwapped` follows."""
        message = SwapWanted(self._new_writer(), 1, command.key, command.expected, command.wanted)
        self._swaps[message.writer] = _Swap(message, command.request, now)
        self.due = 0

    def follow(self, now: int) -> None:
        """Make the swaps that are due, and repeat those that have no answer."""
        if self.due > now:
            return
        for register in [each for each in self._all.values() if self._next(each) <= now]:
            if register.due == NEVER:
                del self._all[register.key]
            else:
                self._propose(register, now)
        for swap in [each for each in self._swaps.values() if each.due <= now]:
            self._send(swap, now)
        dues = (*map(self._next, self._all.values()), *[each.due for each in self._swaps.values()])
        self.due = min(dues, default=NEVER)

    def answered(self, answer: SwapAnswer, now: int) -> None:
        """Take the answer of a partition's leader."""
        swap = self._swaps.get(answer.writer)
        if swap is None or swap.message.number != answer.number:
            return
        del self._swaps[answer.writer]
        register = swap.asker
        if isinstance(register, int):
            reason = "" if answer.is_made else "changed"
            self._outbox.emit(RegisterSwapped(register, reason, answer.value))
            return
        self.due = 0
        has_proposed = register.time_ms > 0
        register.value, register.time_ms, register.told_at = answer.value, answer.time_ms, now
        if has_proposed and answer.is_made:
            took = min(now - swap.asked_at, REST_MOST_NS)
            register.rests_until = now + int(took * self._rng.uniform(1, 3))
            register.agreed(now)
            return
        register.due = 0
        if has_proposed and now - swap.asked_at >= CERTAIN_NS:
            register.doubted()

    def _propose(self, register: Register, now: int) -> None:
        if not self._leader(register.key, now):
            register.stalled(self._obstacle(register.key, now))
            register.rests_until = now + AGAIN_LEAST_NS
            return
        register.due, wanted = NEVER, register.value
        if register.time_ms:  # Otherwise it is read first.
            wanted = register.propose(register.time_at(now))
        register.number += 1
        message = SwapWanted(register.writer, register.number, register.key, register.value, wanted)
        self._swaps[register.writer] = _Swap(message, register, now)

    def _send(self, swap: _Swap, now: int) -> None:
        message, age = swap.message, now - swap.asked_at
        if isinstance(swap.asker, Register):
            if swap.is_sent:
                swap.asker.stalled(self._obstacle(message.key, now))
        elif age >= PATIENCE_NS:
            del self._swaps[message.writer]
            is_unknown = swap.is_sent and message.wanted != message.expected
            reason = "unknown" if is_unknown else "unavailable"
            text = f"it has waited in vain for {self._obstacle(message.key, now)}"
            self._outbox.emit(RegisterSwapped(swap.asker, reason, text=text))
            return
        swap.due = now + AGAIN_LEAST_NS
        if leader := self._leader(message.key, now):
            # It rests on no open commit here: see `settlements.py`.
            self._outbox.send(leader, message, prompt=True)
            swap.due, swap.is_sent = max(swap.due, now + min(age // 2, AGAIN_MOST_NS)), True

    def _leader(self, key: str, now: int) -> bytes:
        return self._leaders.of(partition_of_register(key, self._leaders), now)

    def _obstacle(self, key: str, now: int) -> str:
        partition = partition_of_register(key, self._leaders)
        if partition == LOCAL:
            return "a leader of its partition"
        if self._leader(key, now):
            return f"an answer from the leader of partition {partition}"
        return f"a leader of partition {partition}"

    def _new_writer(self) -> int:
        return 1 + self._rng.getrandbits(62)

    def _next(self, register: Register) -> int:
        """Return when a register is to be looked at."""
        if register.writer in self._swaps:
            return NEVER
        if register.due == NEVER:
            return register.told_at + IDLE_NS
        return max(register.due, register.rests_until)

    def check(self) -> None:
        """Assert the invariant in the module's docstring."""
        for swap in self._swaps.values():
            if isinstance(swap.asker, Register):
                assert self._all[swap.asker.key] is swap.asker, "one-swap: there are two"
