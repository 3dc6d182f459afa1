"""The release gate: no effect leaves before the journal record that it depends on is durable.

Each machine remembers the newest record that it wrote, or that a machine which
caused it wrote. An effect is held until that record is reported as durable.
Effects of one machine leave in the order in which they were made.

Every step of every peer passes through the gate, so the usual step has a fast path. If a step
persists nothing and no record is pending, it allocates only the lists in which its effects leave.

Invariants:
    record-before-release: no effect leaves before the newest record of its machine, and of the
        machines that caused it, is durable. Effects marked prompt (probes and acks) are excepted.
    one-record-per-step: all that a step persists is one record: after a crash it is there whole or
        not at all.
    records-in-order: records are confirmed in order, and none that was not made.
"""

from collections import deque

import msgspec

from mesh.core.records import StepRecord, encode_entries
from protocols.effects import Effect, Persist

NOBODY = ""
"""The owner of a prompt effect. It has no records, so the effect waits for none."""


class Gate:
    """Numbers the steps' records, and holds each effect until the record it needs is durable.

    Attributes:
        touched: The machines that take part in this step, in the order in which they joined it.
        must_sync: Whether a record that waits to be written must be synced to disk.
    """

    def __init__(self) -> None:
        self._next_number = 1
        self._durable = 0
        self._newest: dict[str, int] = {}
        self._pending: list[StepRecord] = []
        self.must_sync = False
        self._held: deque[tuple[int, Effect]] = deque()
        self._ready: list[Effect] = []
        # The step being made.
        self._entries: list[tuple[str, msgspec.Struct]] = []
        self._syncs = False
        self._effects: list[Effect] = []
        self._owners: list[str] = []
        """For each effect of this step, the machine for whose newest record it waits."""
        self.touched: dict[str, None] = {}

    @property
    def has_pending_records(self) -> bool:
        """Whether records wait to be written or to be reported as durable."""
        return self._durable < self._next_number - 1

    def add(self, machine: str, effect: Effect, prompt: bool) -> None:
        """Add an effect of this step. Unless `prompt`, it waits for its machine's records."""
        self._effects.append(effect)
        self._owners.append(NOBODY if prompt else machine)

    def add_ahead(self, machine: str, effect: Effect) -> None:
        """Add an effect that does not depend on anything that the rest of this step persists.

        It is released at once if the step has persisted nothing so far, and the earlier records of
        the step's machines are durable. Otherwise it waits like any other effect.
        """
        newest = (self._newest.get(touched, 0) for touched in self.touched)
        if self._entries or max(newest, default=0) > self._durable:
            self.add(machine, effect, False)
        else:
            self._ready.append(effect)

    def persist(self, machine: str, effect: Persist) -> None:
        """Add a machine's entry to the record of this step."""
        self._entries.append((machine, effect.record))
        self._syncs = self._syncs or effect.sync

    def end_step(self) -> None:
        """Finish the step: make its record, if it has one, and release or hold its effects.

        All machines of a step wait for its record. A later machine of the step
        was caused by the earlier ones, so it also waits for what they wrote before.
        """
        if self._entries:
            number = self._next_number
            self._next_number += 1
            self._pending.append(StepRecord(number, encode_entries(self._entries), self._syncs))
            self.must_sync = self.must_sync or self._syncs
            self._syncs = False
            for machine in self.touched:
                self._newest[machine] = number
            self._entries.clear()
        elif self._durable == self._next_number - 1:
            # The usual step: nothing is written now, and nothing waits, so nobody needs to.
            if self._effects:
                self._ready += self._effects
                self._effects.clear()
                self._owners.clear()
            self.touched.clear()
            return
        elif len(self.touched) > 1:
            after = 0
            for machine in self.touched:
                after = max(after, self._newest.get(machine, 0))
                self._newest[machine] = after
        newest, durable = self._newest, self._durable
        for machine, effect in zip(self._owners, self._effects, strict=True):
            after = newest.get(machine, 0)
            if after <= durable:
                self._ready.append(effect)
            else:
                self._held.append((after, effect))
        self._effects.clear()
        self._owners.clear()
        self.touched.clear()

    def take_records(self) -> tuple[StepRecord, ...]:
        """Remove and return the records made since the last call, in order."""
        if not self._pending:
            return ()
        records = tuple(self._pending)
        self._pending.clear()
        self.must_sync = False
        return records

    def recorded(self, number: int) -> None:
        """Note that all records up to `number` are durable, and release the effects that waited."""
        assert self._durable <= number < self._next_number, "a record that was never made"
        self._durable = number
        if not self._held:
            return
        still_held: deque[tuple[int, Effect]] = deque()
        for after, effect in self._held:
            if after <= number:
                self._ready.append(effect)
            else:
                still_held.append((after, effect))
        self._held = still_held

    def take_ready(self) -> list[Effect]:
        """Remove and return the effects that may leave now, in order."""
        ready = self._ready
        if ready:
            self._ready = []
        return ready
