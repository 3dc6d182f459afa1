"""Keeps peers that may not hold replicas from speaking as a replica or as a partition's leader.

Raft does not tolerate liars, so such messages are taken only from a peer whose credential is known
to carry the right. The credential comes with the sender's member record. A message that arrives
before that record waits for it, because believing it would let a peer gain the right by withholding
its record, and dropping it would slow down every start.

A message that has waited for 5 s is dropped.

Invariants:
    early-messages-bounded: the messages that wait for a record have a limit.
"""

from collections import deque

from mesh.core.admission import Admitted
from protocols.features import FROM_LEADERS
from protocols.machine import SECOND_NS, Instant
from protocols.partitions.messages import FROM_REPLICAS
from protocols.tasks.messages import Adopt, PausesTold
from protocols.tasks.parameters import TERM

RESTRICTED_KINDS = frozenset((*FROM_REPLICAS, *FROM_LEADERS, Adopt))
"""The kinds of messages that may need the right to hold replicas; `needs_right` decides."""
EARLY_LIMIT = 128
"""The most messages that wait for their senders' records. The oldest is dropped first."""
EARLY_NS = 5 * SECOND_NS
"""A message that has waited for longer counts as lost."""


def needs_right(admitted: Admitted) -> bool:
    """Return whether a message of the restricted kinds is one that only a replica may send."""
    if admitted.kind is PausesTold:  # An empty table only asks for the present one.
        return bool(admitted.message.table.revision)
    # After a restart, any peer adopts the attempts of its own local store.
    return admitted.kind is not Adopt or admitted.message.term > TERM


class EarlyMessages:
    """Restricted messages from peers whose member records have not arrived yet."""

    def __init__(self) -> None:
        self._waiting: deque[tuple[Instant, Admitted]] = deque(maxlen=EARLY_LIMIT)

    def add(self, admitted: Admitted, now: Instant) -> None:
        """Keep a message until its sender is known."""
        self._waiting.append((now + EARLY_NS, admitted))

    def take(self, sender: bytes, now: Instant) -> list[Admitted]:
        """Remove and return a sender's messages, in the order of their arrival."""
        if not self._waiting:
            return []
        fresh = [(ends, each) for ends, each in self._waiting if now < ends]
        self._waiting.clear()
        self._waiting.extend([(ends, each) for ends, each in fresh if each.author != sender])
        return [each for _, each in fresh if each.author == sender]
