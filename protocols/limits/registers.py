"""Registers: values that all peers share and change by compare-and-swap.

A register is a row in the partition of its key (`limits/register_rows.py`). A peer has at most
one pending swap for each register, which carries all of its changes. If another peer was first, the
answer contains the new value, and this peer proposes again. Times come from the partition, so a
requester's clock does not affect other peers. A budget is sent a *change* instead, which its leader
applies to whatever the register holds, so peers do not race for it.

A swap is repeated until it is answered, if necessary by the next leader, which knows from the
receipt whether it succeeded. The outcome is unknown only once the receipt may have been deleted.

Invariants:
    one-swap: a peer has at most one pending swap for each register.
"""

import random
import re
from abc import ABC, abstractmethod
from typing import TypeVar

import msgspec

from mesh.definitions.limits import BUDGETS_PREFIX
from protocols.limits.messages import SwapAnswer, SwapRegister, SwapWanted
from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.tasks.bounds import RUN_ACCOUNTS
from protocols.tasks.events import RegisterSwapped
from protocols.tasks.ids import partition_of_name
from protocols.tasks.messages import ANY_PARTITION
from protocols.tasks.outbox import TaskOutbox
from protocols.tasks.parameters import NEVER
from protocols.tasks.routing.agenda import Agenda
from protocols.tasks.routing.leaders import Leaders
from protocols.tasks.routing.resender import (
    Outcome,
    Pace,
    Request,
    Resender,
)

RECEIPT_NS = 120 * SECOND_NS
"""A partition keeps the receipt of a swap for at least this long."""
CERTAIN_NS = 100 * SECOND_NS
"""If a swap older than this is answered as failed, it may have succeeded and lost its receipt."""
PATIENCE_NS = 10 * SECOND_NS
"""The timeout of a swap that a client has requested."""
PACE = Pace(200 * MILLISECOND_NS, SECOND_NS, leaderless_ns=200 * MILLISECOND_NS)
REST_MOST_NS = 50 * MILLISECOND_NS
"""After a successful swap, a peer pauses for one to three times the swap's duration, which counts
as at most this long. Otherwise the peer nearest to the leader would always win."""
IDLE_NS = 5 * SECOND_NS
"""An idle register is remembered for this long."""
SWAPS_PER_INPUT = 128
_OF_RUN = re.compile(re.escape(BUDGETS_PREFIX + RUN_ACCOUNTS) + "([0-9]{1,3})/")

R = TypeVar("R", bound="Register")


def partition_of_register(key: str, leaders: Leaders) -> int:
    """Return the partition of a register, or `ANY_PARTITION` while no partitions are known."""
    if not leaders.count:
        return ANY_PARTITION
    if beside_run := _OF_RUN.match(key):
        return int(beside_run[1]) % leaders.count
    return partition_of_name(key, leaders.count)


class Register(ABC):
    """Base class for this peer's cached view of one compare-and-swap register in a partition.

    Attributes:
        value: Its value at the partition's `time_ms`, or None. That answer arrived at `told_at`.
        answer: The verdicts on its last change.
        due: When the next swap is due. No swap is made before `rests_until`.
        writer: A random id for this object. Its swaps are numbered, and `number` is the last one.
        is_named: A user has chosen its name. Other registers are bounded by the tasks in memory.
    """

    def __init__(self, key: str, is_named: bool = True) -> None:
        self.is_named = is_named
        self.key = key
        self.value: bytes | None = None
        self.answer = b""
        self.time_ms = self.told_at = self.rests_until = self.writer = self.number = 0
        self.due = NEVER

    def time_at(self, now: int) -> int:
        """Estimate the partition's time from the last answer and the time elapsed since."""
        return self.time_ms + (now - self.told_at) // MILLISECOND_NS

    def change(self) -> bytes:
        """Return an encoded change for the leader to apply, or no bytes to use `propose`."""
        return b""

    def propose(self, time_ms: int) -> bytes | None:
        """Return the new value for the register's next compare-and-swap, given its cached `value`.

        This is used only if `change` returns nothing.
        """
        return self.value

    @abstractmethod
    def agreed(self, now: int) -> None:
        """Handle the leader's answer that this peer's last swap or change has succeeded."""

    def read(self) -> None:  # noqa: B027  # Most registers only act on their own proposals.
        """Handle a newly read `value`, which is not the result of this peer's own swap."""

    @abstractmethod
    def doubted(self) -> None:
        """Handle a swap that may or may not have been applied, as its receipt may have expired."""

    @abstractmethod
    def stalled(self, why: str) -> None:
        """Note why the register's leader does not answer, so that waiting tasks can show that.

        The last proposal may still be pending.
        """


class _Swap(Request):
    """A pending swap, made for a `Register` or for a client's request."""

    def __init__(self, message: SwapWanted, asker: Register | int, now: int) -> None:
        ends = NEVER if isinstance(asker, Register) else now + PATIENCE_NS
        super().__init__(ANY_PARTITION, PACE, Outcome(ends))
        self.message = message
        self.asker = asker
        self.asked_at = now


class Registers:
    """Sends one peer's compare-and-swap requests to leaders, and retries them until answered.

    Attributes:
        due: When `follow` should be called next.
        named: How many of the registers in use have names that users have chosen.
    """

    def __init__(self, leaders: Leaders, rng: random.Random, outbox: TaskOutbox) -> None:
        self._leaders = leaders
        self._rng = rng
        self._outbox = outbox
        self._all: dict[str, Register] = {}
        self._swaps: dict[int, _Swap] = {}
        """The pending swaps, by writer."""
        self._resender: Resender[_Swap] = Resender(leaders, outbox)
        self.due = NEVER
        self.named = 0
        self._agenda: Agenda[Register] = Agenda()

    def find(self, key: str, kind: type[R]) -> R | None:
        """Return this peer's view of the register `key`, or None if none of this type is in use."""
        found = self._all.get(key)
        return found if isinstance(found, kind) else None

    def want(self, register: Register, at: int = 0) -> None:
        """Schedule a compare-and-swap of a shared value (register), now or at the time `at`."""
        if (before := self._all.get(register.key)) is None:
            self.named += register.is_named
        elif before is not register:
            self._agenda.discard(before)
        self._all[register.key] = register
        register.writer = register.writer or self._new_writer()
        register.due = min(register.due, at)
        self._agenda.put(register, self._next(register))
        self.due = min(self.due, self._agenda.due)

    def swap(self, command: SwapRegister, now: int) -> None:
        """Send a client's compare-and-swap request, which is answered by `RegisterSwapped`."""
        message = SwapWanted(self._new_writer(), 1, command.key, command.expected, command.wanted)
        self._begin(_Swap(message, command.request, now))
        self.due = 0

    def follow(self, now: int) -> None:
        """Send the compare-and-swap requests that are due, and repeat the unanswered ones."""
        if self.due > now:
            return
        for register in self._agenda.due_items(now, SWAPS_PER_INPUT):
            if register.due == NEVER:
                del self._all[register.key]
                self._agenda.discard(register)
                self.named -= register.is_named
            else:
                self._propose(register, now)
                self._agenda.put(register, self._next(register))
        for swap in self._resender.due_requests(now):
            self._send(swap, now)
        self.due = min(self._resender.due, self._agenda.due)

    def answered(self, answer: SwapAnswer, now: int) -> None:
        """Apply a leader's answer to a compare-and-swap, or pass it to the client that asked.

        If another peer has changed the value first, a new proposal is scheduled.
        """
        swap = self._swaps.get(answer.writer)
        if swap is None or swap.message.number != answer.number:
            return
        self._resender.finish(self._swaps.pop(answer.writer))
        register = swap.asker
        if isinstance(register, int):
            reason = "" if answer.is_made else "changed"
            self._outbox.emit(RegisterSwapped(register, reason, answer.value))
            return
        self.due = 0
        has_proposed = register.time_ms > 0 or swap.message.change
        register.value, register.time_ms, register.told_at = answer.value, answer.time_ms, now
        if swap.message.change and answer.is_made:
            register.answer = answer.verdicts
            register.agreed(now)
        elif has_proposed and answer.is_made:
            took = min(now - swap.asked_at, REST_MOST_NS)
            register.rests_until = now + int(took * self._rng.uniform(1, 3))
            register.agreed(now)
        else:
            register.due = 0
            if has_proposed and now - swap.asked_at >= CERTAIN_NS:
                register.doubted()
            register.read()
        self._agenda.put(register, self._next(register))

    def _propose(self, register: Register, now: int) -> None:
        if not self._leader(register.key, now):
            register.stalled(self._obstacle(register.key, now))
            register.rests_until = now + PACE.leaderless_ns
            return
        register.due, wanted, change = NEVER, register.value, register.change()
        if register.time_ms and not change:  # A proposal needs a value that has been read.
            wanted = register.propose(register.time_at(now))
        register.number += 1
        message = SwapWanted(
            register.writer, register.number, register.key, register.value, wanted, change,
            is_blind=bool(change),
        )  # fmt: skip
        self._begin(_Swap(message, register, now))

    def _begin(self, swap: _Swap) -> None:
        self._swaps[swap.message.writer] = swap
        self._resender.schedule(swap)

    def _send(self, swap: _Swap, now: int) -> None:
        message = swap.message
        if isinstance(swap.asker, Register):
            if now - swap.asked_at >= CERTAIN_NS:  # Only the value may show that it was applied.
                message = msgspec.structs.replace(message, is_blind=False)
            if now > swap.asked_at:
                swap.asker.stalled(self._obstacle(message.key, now))
        elif swap.outcome.has_failed(now):
            reason = "unknown" if swap.outcome.is_in_doubt else "unavailable"
            text = f"the request timed out waiting for {self._obstacle(message.key, now)}"
            self._resender.finish(self._swaps.pop(message.writer))
            self._outbox.emit(RegisterSwapped(swap.asker, reason, text=text))
            return
        # The number of partitions may not have been known at the last try.
        swap.partition = partition_of_register(message.key, self._leaders)
        if self._resender.try_leader(swap, now):
            # A swap depends on no pending commit of this peer: see `money/settlements.py`.
            is_write = message.wanted != message.expected
            self._resender.send(swap, message, is_write=is_write, prompt=True)

    def _leader(self, key: str, now: int) -> bytes:
        return self._leaders.of(partition_of_register(key, self._leaders), now)

    def _obstacle(self, key: str, now: int) -> str:
        partition = partition_of_register(key, self._leaders)
        if partition == ANY_PARTITION:
            return "a leader of its partition"
        if self._leader(key, now):
            return f"an answer from the leader of partition {partition}"
        return f"a leader of partition {partition}"

    def _new_writer(self) -> int:
        return 1 + self._rng.getrandbits(62)

    def _next(self, register: Register) -> int:
        """Return when a register next needs a swap, or can be forgotten."""
        if register.writer in self._swaps:
            return NEVER
        if register.due == NEVER:
            return register.told_at + IDLE_NS
        return max(register.due, register.rests_until)

    def check(self) -> None:
        """Assert that this peer has at most one compare-and-swap pending for each register."""
        for swap in self._swaps.values():
            if isinstance(swap.asker, Register):
                assert self._all[swap.asker.key] is swap.asker, "one-swap: there are two"
