"""Deletes the rows of chains that have been at rest for as long as workflow runs are kept.

A partition cannot judge that alone, because a chain may wait elsewhere for months. So it asks with
a wave. The home partition forgets a chain first, and the others once it is unknown there. No report
is therefore ever made from some of the rows.

An erasure leaves only the digest of the key at the home partition, which refuses a repeated post
until that row expires in the same way. To erase an owner's chains, a peer pages through the posts
of every partition.
"""

from protocols.chains.answers import ChainAnswers
from protocols.chains.messages import RUNNING, UNKNOWN, ChainView
from protocols.chains.open_work import OpenWork
from protocols.chains.waits import ChainWaits
from protocols.machine import MILLISECOND_NS, SECOND_NS, Now
from protocols.tasks.context import LeaderContext
from protocols.tasks.parameters import NEVER
from protocols.tasks.parts import TimedPart
from protocols.tasks.rows.chain_rows import EXPIRIES, expiry_key
from protocols.tasks.rows.index import NUMBER_LENGTH, number_key

CHAINS_PER_STEP = 64
SWEEP_NS = 300 * SECOND_NS
AGAIN_SHARE = 16
"""A chain that has to stay is looked at again after the retention, divided by this."""


class ChainExpiry(TimedPart):
    """Deletes old, finished chains from the partitions led here, one batch after another."""

    def __init__(
        self, context: LeaderContext, open_work: OpenWork, answers: ChainAnswers, waits: ChainWaits
    ) -> None:
        self._runs_age = context.runs_age
        self._partitions = context.partitions
        self._open_work = open_work
        self._answers = answers
        self._waits = waits
        self._outbox = context.outbox
        self._asked = self._partition = 0
        """How many answers this portion still waits for, and its partition."""
        self.due = NEVER

    @property
    def _age_ms(self) -> int:
        return self._runs_age.ns // MILLISECOND_NS

    def leadership_started(self, partition: int, now: Now) -> None:
        """Schedule a sweep if the newly led partition stores any chains."""
        if self._partitions.by_number[partition].rows.first(EXPIRIES, 1):
            self.watch(now)

    def watch(self, now: Now) -> None:
        """Schedule a sweep for expired chains, because a partition now stores a chain."""
        if not self._asked:
            self.due = min(self.due, now.monotonic_ns + SWEEP_NS)

    def wake(self, now: Now) -> None:
        """Look up the state of the next batch of old chains, in order to delete finished ones."""
        if self.due > now.monotonic_ns:
            return
        has_any = any(led.rows.first(EXPIRIES, 1) for led in self._partitions.by_number.values())
        self.due = now.monotonic_ns + SWEEP_NS if has_any else NEVER
        old_ms = now.certain_wall_ns // MILLISECOND_NS - self._age_ms
        for number, led in self._partitions.by_number.items():
            rows = led.rows.scan(EXPIRIES, EXPIRIES + number_key(old_ms), CHAINS_PER_STEP)
            if not rows or self._outbox.is_full_for(number):
                continue
            changes, self._partition = self._partitions.change(number).rows.changes, number
            for key, _ in rows:
                chain = bytes.fromhex(key[len(EXPIRIES) + NUMBER_LENGTH :].decode())
                changes[key] = None
                if (tally := led.chains.get(chain)) is None:
                    continue
                again_ms = max(old_ms + self._age_ms // AGAIN_SHARE, tally.changed_ms)
                changes[expiry_key(again_ms, chain)] = b""
                if tally.changed_ms <= old_ms:
                    self._asked += 1
                    self._waits.look_up(chain, self._judge, now)
            self.due = NEVER if self._asked else now.monotonic_ns + MILLISECOND_NS
            return

    def _judge(self, report: ChainView, now: Now) -> None:
        self._asked -= 1
        if not self._asked:
            self.due = now.monotonic_ns
        led = self._partitions.by_number.get(self._partition)
        if led is None or (tally := led.chains.get(report.chain)) is None:
            return
        is_old = report.changed_ms <= now.certain_wall_ns // MILLISECOND_NS - self._age_ms
        is_over = report.state != RUNNING and is_old and tally.head is not None
        if is_over or report.state == UNKNOWN:
            items, has_more = self._open_work.first(led, report.chain, 1, now)
            if not (items or has_more):
                self._answers.forget(led, report.chain, now)
