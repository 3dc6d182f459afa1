"""The list of the peers that wrote to the blackboard before the mesh was restored from a backup.

A restore signs all values again, so the ops of those peers never arrive. But the restored tasks,
messages and events still name them in their version vectors. A backup is a consistent cut, so it
has the effect of those ops, and a vector's entry for a former writer counts as present.

The list is one op for each writer. Its type is no CRDT's, so readers of its key see no value.
"""

from protocols.blackboard.log.ops import PUT, Op
from protocols.blackboard.values.replica import Replica
from protocols.wire import encode

TYPE, KEY = "former-writer", "mesh/restore/writers"


def listing(former: bytes) -> Op:
    """Return the op that lists a former writer. Whoever signs it fills in its writer and number."""
    return Op(former, 1, 1, KEY, TYPE, former, PUT, encode(None), (), 0)


def is_former(replica: Replica, writer: bytes) -> bool:
    """Return whether a restore has listed this writer."""
    state = replica.state(KEY)
    return state is not None and bool(state.in_cell(TYPE, writer))
