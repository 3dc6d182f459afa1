"""The points at which features attach to the engine; see docs/contribute/add-a-feature.md.

The engine's parts keep the collections that they call, which are empty when the parts are built.
Each feature then adds its own methods, in the order of `protocols/features`, and they are called
in that order. They must be methods, and not lambdas or functions, because the core is pickled.
"""

from collections.abc import Callable

from protocols.machine import Now
from protocols.tasks.parts import Part
from protocols.tasks.request_table import RequestTable


class Hooks:
    """What the features have added to one peer's engine. The collections are changed in place."""

    def __init__(self) -> None:
        self.requests = RequestTable()
        """The requests that a partition's leader answers."""
        self.parts: list[Part] = []
        """The parts with timers, invariants or expiring rows. They wake before the gate does."""
        self.role_proofs: list[Callable[[bytes, str, Now], bool]] = []
        """Each says whether the proof that comes with an answer to a question shows a role."""
