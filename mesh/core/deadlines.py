"""Caches the deadline of each machine, and asks a machine again only after it has had an input.

Invariants:
    deadlines-are-known: the deadlines that the core, and gossip within it, remember between steps
        are those that asking again would give.
"""

from collections.abc import Mapping
from typing import Any

from protocols.machine import NEVER, Instant, Machine


class Deadlines:
    """The cached deadlines of a set of machines.

    Attributes:
        stale: The machines that have taken part in a step since their deadline was read.
    """

    def __init__(self, machines: Mapping[str, Machine]) -> None:
        self._machines = machines
        self._dues: dict[str, Instant] = dict.fromkeys(machines, NEVER)
        self._least = NEVER
        self.stale: dict[str, None] = dict.fromkeys(machines)

    def __getstate__(self) -> dict[str, Any]:
        # For `image.py`: whoever goes on asks for all of them.
        return vars(Deadlines(self._machines))

    def least(self) -> Instant:
        """Return the earliest deadline, or `NEVER`."""
        if not self.stale:
            return self._least
        dues, machines, least = self._dues, self._machines, self._least
        is_later = False
        for name in self.stale:
            due = machines[name].deadline()
            if due is None:
                due = NEVER
            before = dues[name]
            if due != before:
                dues[name] = due
                if due < least:
                    least = due
                elif before == least:
                    is_later = True
        self.stale.clear()
        self._least = least = min(dues.values()) if is_later else least
        return least

    def due(self, now: Instant) -> list[str]:
        """Return the names of the machines whose deadline has been reached."""
        if self.least() > now:
            return []
        return [name for name, due in self._dues.items() if due <= now]

    def check(self) -> None:
        """Assert that the cached deadlines equal those that the machines report."""
        for name, machine in self._machines.items():
            if name not in self.stale:
                assert self._dues[name] == _said(machine), f"deadlines-are-known: {name}"
        if not self.stale:
            assert self._least == min(self._dues.values()), "deadlines-are-known: the least"


def _said(machine: Machine) -> Instant:
    due = machine.deadline()
    return NEVER if due is None else due
