"""The world outside the mesh, as one run of a generated program meets it.

Every operation of a run has an address, such as ``/0/2/b1/0``. A *choice* is something that may
differ between two correct runs: the time, the winner of a race, whether an outage was over. The run
without faults is steered to make the choices that the run with faults made.
"""

from collections import Counter
from dataclasses import dataclass, field
from typing import Any, NamedTuple


class Effect(NamedTuple):
    """Something was done at an address, with an argument that sums up what had been seen."""

    address: str
    argument: str
    kind: str
    is_late: bool = False
    """The workflow had been shown the result of this address before."""


class Trace(NamedTuple):
    """What one attempt at a workflow was shown, in order, and the undo steps it registered."""

    workflow: str
    redrives: int
    seen: list
    undos: list


@dataclass
class Outside:
    program: tuple
    steering: dict | None = None
    suspends: bool = False
    """The workflow is suspended after every operation."""
    stumbles: bool = False
    """An attempt fails after every operation that stands in no branch."""
    choices: dict[str, Any] = field(default_factory=dict)
    effects: list[Effect] = field(default_factory=list)
    traces: list[Trace] = field(default_factory=list)
    shown: set[str] = field(default_factory=set)
    unknown: set[str] = field(default_factory=set)
    """Steps that ended with `OutcomeUnknown`."""
    requests: set[str] = field(default_factory=set)
    """Where a request to another peer was about to be made: a good moment for a fault."""
    lingering: set[str] = field(default_factory=set)
    """The ids of the children that never end by themselves."""
    cancelled: dict[str, int] = field(default_factory=dict)
    """Those that the workflow has cancelled, and after how many redrives."""
    overtaken: set[str] = field(default_factory=set)
    """Exclusive calls that still ran when a later one had begun."""
    deliveries: dict[str, str] = field(default_factory=dict)
    """The task that has delivered the event of each address."""
    reactions: dict[tuple, str] = field(default_factory=dict)
    """The task that has reacted to each version of an entry, or to each level."""
    tries: Counter = field(default_factory=Counter)
    repaired: set[str] = field(default_factory=set)
    expected_messages: dict = field(default_factory=dict)
    """By task and name: the values that somebody is to send."""
    faults: list[str] = field(default_factory=list)
    """What the workflow itself found to be wrong."""
    redrives: int = 0
    resumptions: int = 0
    """How often its undo steps were redriven after a poison verdict."""
    refusal: str = ""
    is_cancelled: bool = False
    ending: tuple = ()
    history: Any = None

    def do(self, address, argument, kind):
        self.effects.append(Effect(address, argument, kind, address in self.shown))

    def is_down(self, address):
        """Whether the outage at an address lasts."""
        if self.steering is not None:
            return self.steering.get(address, True)
        return address not in self.repaired

    def choose(self, trace, address, value):
        """Record a choice, and return the one to go on with."""
        if self.steering is not None:
            value = self.steering.get(address, value)
        if trace.redrives == self.redrives:
            if value is False and self.choices.get(address) is True:
                # A redrive has got past this failure, so the races that it ended are open again.
                for race in [each for each in self.choices if address.startswith(f"{each}/b")]:
                    del self.choices[race]
            self.choices[address] = value
        return value
