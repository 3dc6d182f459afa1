"""The leader's side of registers: it compares a swap's value, commits the change and answers.

Besides the registers, a partition has two kinds of rows in the same table:
    clock: The last time that was sent in an answer.
    receipts/WRITER: The number of a writer's last swap, and whether that swap succeeded.

A receipt is committed together with its swap. A swap that is sent again, to this leader or to a
later one, therefore gets the same answer and changes nothing.

A receipt is kept for at least two minutes. After a longer outage the sender assumes the safer case:
it may take an amount twice, but never gives one back twice. The statements to a budget need no
receipt (`money/statements.py`). The last ones are in the row `J/DIGEST`, or for a chain in a row
that expires as its register does.

*A partition's time* is its leader's date, except that it never goes back. If a leader whose clock
is ahead takes over, one window of each rate limit is shorter by the difference. The senders' clocks
have no effect.

Invariants:
    time-goes-on: the time of a partition never goes back, and no requester's clock moves it.
    swapped-once: a swap takes effect at most once while its receipt is kept.
"""

from hashlib import blake2b
from typing import NamedTuple

from mesh.definitions.limits import BUDGETS_PREFIX, PERMITS_PREFIX, RATES_PREFIX, REGISTER_PREFIXES
from protocols.limits.messages import SwapAnswer, SwapWanted
from protocols.limits.money.balances import Change, applied, balance_in
from protocols.limits.money.shared_budgets import CHAIN_NS
from protocols.limits.money.statements import Statements, applied_with_statements
from protocols.limits.rates import has_passed
from protocols.limits.registers import RECEIPT_NS, partition_of_register
from protocols.limits.work import LimitWork
from protocols.machine import MILLISECOND_NS, Now
from protocols.tasks.bounds import CHAIN_ACCOUNTS, Amount
from protocols.tasks.context import LeaderContext
from protocols.tasks.expiry.values import ExpiringValues
from protocols.tasks.parameters import NEVER
from protocols.tasks.parts import TimedPart
from protocols.tasks.rows.tables import decoded
from protocols.wire import encode

CLOCK, RECEIPTS = "clock", "receipts/"
STATEMENTS = b"J/"
NAME_BYTES = 1000
"""A longer key does not fit into a row's key, and is shortened with its digest."""
CHAINS = BUDGETS_PREFIX + CHAIN_ACCOUNTS
"""Every entry may get an account for its chain, so these registers stay on disk, and expire."""
SWEEP_ROWS = 1024
"""How many rows of a partition one wake looks at."""


class _Receipt(NamedTuple):
    number: int
    is_made: bool
    verdicts: bytes = b""


class RegisterRows(TimedPart):
    """Serves compare-and-swap on the registers of led partitions, and deletes expired rows.

    Attributes:
        due: When `wake` should be called next.
    """

    def __init__(self, context: LeaderContext, expiring: ExpiringValues, work: LimitWork) -> None:
        self._work = work
        self._expiring = expiring
        self._leaders = context.leaders
        self._partitions = context.partitions
        self._outbox = context.outbox
        self._offsets: dict[int, int] = {}
        """How far the time of each partition is ahead of the monotonic clock, in nanoseconds."""
        self._fresh: set[str] = set()
        """The receipts that were written or loaded since the last sweep began."""
        self._spared: set[str] = set()
        """Those that were fresh when it began."""
        self._unswept: dict[int, list[str]] = {}
        self._has_kept = False
        self.due = NEVER

    def wanted(self, link: bytes, message: SwapWanted, now: Now) -> None:
        """Apply a swap if the register holds the expected value. The answer awaits the commit.

        A *blind* change to a budget is applied whatever the register holds. A peer that does not
        lead the register's partition sends no answer.
        """
        partition = partition_of_register(message.key, self._leaders)
        rows = self._rows(partition)
        if rows is None or not message.key.startswith((*REGISTER_PREFIXES, PERMITS_PREFIX)):
            return  # The sender repeats the swap until it has found the leader.
        name, receipt_row = _row_name(message.key), f"{RECEIPTS}{message.writer:x}"
        receipt = decoded(rows.get(receipt_row), _Receipt, _Receipt(0, False))
        if message.number < receipt.number:
            return
        is_of_chain, time_ms = name.startswith(CHAINS), self._time_ms(partition, rows, now)
        value = self._expiring.get(partition, name) if is_of_chain else rows.get(name)
        if message.number > receipt.number:
            receipt, value, is_write = self._outcome(partition, message, value, time_ms, now)
            if is_write:
                if receipt.is_made and is_of_chain:
                    self._expiring.put(partition, name, value, CHAIN_NS, now)
                    self._work.register_changed(name)
                elif receipt.is_made:
                    self._set(partition, name, value)
                self._set(partition, receipt_row, encode(receipt[: 3 if message.change else 2]))
                self._fresh.add(receipt_row)
                self.due = min(self.due, now.monotonic_ns + RECEIPT_NS)
        if not message.change:  # No budget depends on the time, so reading one commits nothing.
            self._set(partition, CLOCK, encode(time_ms))
            value = message.wanted if receipt.is_made else value
        answer = SwapAnswer(
            message.writer, message.number, receipt.is_made, value, time_ms, receipt.verdicts
        )
        self._outbox.send_for(partition, link, answer)

    def _outcome(
        self, partition: int, message: SwapWanted, stored: bytes | None, time_ms: int, now: Now
    ) -> tuple[_Receipt, bytes | None, bool]:
        """Return a new swap's receipt, the value after it, and whether these have to be stored."""
        is_made = stored == message.expected
        if not (message.change and message.key.startswith(BUDGETS_PREFIX)):
            value = message.wanted if is_made else stored
            return _Receipt(message.number, is_made), value, message.wanted != message.expected
        if not (is_made or message.is_blind):
            return _Receipt(message.number, False), stored, True
        before, change = balance_in(stored), decoded(message.change, Change, Change())
        if change.statements:
            last = decoded(self._statements(partition, message.key), Statements, Statements())
            after, verdicts = applied_with_statements(before, change, last, time_ms)
            self._store_statements(partition, message.key, encode(last), now)
        else:
            after, verdicts = applied(before, change, time_ms)
        is_changed = after != before or not change.only_reads
        value = encode(after) if is_changed else stored
        is_write = is_changed or bool(change.statements)
        return _Receipt(message.number, True, encode(verdicts)), value, is_write

    def _statements(self, partition: int, key: str) -> bytes | None:
        if key.startswith(CHAINS):
            return self._expiring.get(partition, f"statements to {key}")
        return self._partitions.by_number[partition].rows.get(_row_of_statements(key))

    def _store_statements(self, partition: int, key: str, value: bytes, now: Now) -> None:
        if key.startswith(CHAINS):
            self._expiring.put(partition, f"statements to {key}", value, CHAIN_NS, now)
        else:
            self._partitions.change(partition).rows.changes[_row_of_statements(key)] = value

    def leadership_started(self, partition: int, now: Now) -> None:
        """Schedule the cleanup of the rows of a partition that this peer now leads."""
        rows = self._partitions.by_number[partition].registers
        self._fresh.update(name for name in rows if name.startswith(RECEIPTS))
        if any(name.startswith((RECEIPTS, RATES_PREFIX)) for name in rows):
            self._has_kept = True
            self.due = min(self.due, now.monotonic_ns + RECEIPT_NS)

    def wake(self, now: Now) -> None:
        """Delete old swap receipts, and the rate limits' rows whose reservations have expired."""
        if self.due > now.monotonic_ns:
            return
        if not self._unswept:
            led = self._partitions.by_number
            self._unswept = {number: list(each.registers) for number, each in led.items()}
            self._spared, self._fresh, self._has_kept = self._fresh, set(), False
        for partition, names in tuple(self._unswept.items()):
            self._sweep(partition, names[-SWEEP_ROWS:], now)
            del names[-SWEEP_ROWS:]
            if names:
                return
            del self._unswept[partition]
        self._spared.clear()
        self.due = now.monotonic_ns + RECEIPT_NS if self._has_kept or self._fresh else NEVER

    def _sweep(self, partition: int, names: list[str], now: Now) -> None:
        if (rows := self._rows(partition)) is None:
            return
        time_ms = self._time_ms(partition, rows, now)
        for name in names:
            if name.startswith(RECEIPTS):
                is_over = name not in self._fresh and name not in self._spared
            elif name.startswith(RATES_PREFIX) and name in rows:
                is_over = has_passed(name, rows[name], time_ms)
            else:
                continue
            if is_over:
                self._set(partition, name, None)
                self._set(partition, CLOCK, encode(time_ms))
            else:
                self._has_kept = True

    def _time_ms(self, partition: int, rows: dict[str, bytes], now: Now) -> int:
        """Return the partition's time, which is the wall clock unless that is behind.

        If a later time has already been reported, the time advances from there with the monotonic
        clock.
        """
        least_ns = max(now.wall_ns, decoded(rows.get(CLOCK), Amount, 0) * MILLISECOND_NS)
        time_ns = max(least_ns, now.monotonic_ns + self._offsets.get(partition, -NEVER))
        self._offsets[partition] = time_ns - now.monotonic_ns
        return time_ns // MILLISECOND_NS

    def _rows(self, partition: int) -> dict[str, bytes] | None:
        led = self._partitions.by_number.get(partition)
        return None if led is None else led.registers

    def _set(self, partition: int, name: str, value: bytes | None) -> None:
        self._partitions.change(partition).set_register(name, value)


def _row_of_statements(key: str) -> bytes:
    return STATEMENTS + blake2b(key.encode(), digest_size=16).hexdigest().encode()


def _row_name(key: str) -> str:
    if len(key.encode()) <= NAME_BYTES:
        return key
    return key[:100] + blake2b(key.encode(), digest_size=16).hexdigest() + key[-100:]
