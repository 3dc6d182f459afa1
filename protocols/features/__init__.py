"""The features that are built on the task engine, in their order.

The order is behaviour: at each of the engine's hooks, an earlier feature is called before a later
one. Nothing is discovered, so a feature that is not listed here does not exist.
"""

from protocols.chains import messages as chain_messages
from protocols.chains.feature import attach_chains
from protocols.queues.feature import attach_queues
from protocols.schedules.feature import attach_schedules
from protocols.tasks import messages as task_messages
from protocols.tasks.engine import Engine
from protocols.tokens.feature import attach_tokens

KINDS = (*task_messages.KINDS, *chain_messages.KINDS)
"""The messages that the engine and its features take from other peers."""
COMMANDS = (chain_messages.AwaitChain,)
"""The commands that the features take from outside the core."""


def attach_features(engine: Engine) -> None:
    """Build all features for one peer, and attach them to its task engine."""
    attach_tokens(engine)
    attach_queues(engine)
    attach_schedules(engine)
    attach_chains(engine)
