"""The features that are built on the task engine, in their order.

The order is behaviour: at each of the engine's hooks, an earlier feature is called before a later
one. Nothing is discovered, so a feature that is not listed here does not exist.
"""

from protocols.queues.feature import attach_queues
from protocols.schedules.feature import attach_schedules
from protocols.tasks.engine import Engine
from protocols.tokens.feature import attach_tokens


def attach_features(engine: Engine) -> None:
    """Build all features for one peer, and attach them to its task engine."""
    attach_tokens(engine)
    attach_queues(engine)
    attach_schedules(engine)
