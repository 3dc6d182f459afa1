"""What the task engine offers to the features that are built on it.

Only a feature's `feature.py` gets this object. It builds the feature's parts, gives each the parts
of the engine that it uses, and adds their methods to `context.hooks`.
"""

from dataclasses import dataclass

from protocols.identity import Keyring
from protocols.tasks.context import LeaderContext
from protocols.trust import Trust


@dataclass(frozen=True, kw_only=True, eq=False, repr=False)
class Engine:
    """The parts of one peer's task engine that features may call."""

    context: LeaderContext
    keyring: Keyring
    trust: Trust
