"""The effects of a step, in which the Raft messages of all partitions are coalesced per peer."""

from protocols.effects import Effect
from protocols.outbox import Outbox
from protocols.partitions.messages import ENVELOPES_LIMIT, Envelope, RaftMessages
from protocols.partitions.routes import nonce_of, peer_of
from protocols.raft.messages import Append, RaftMessage


class RaftOutbox(Outbox):
    """An outbox that sends one message to each peer for all heartbeats, votes and responses."""

    __slots__ = ("_envelopes",)

    def __init__(self) -> None:
        super().__init__()
        self._envelopes: dict[bytes, list[Envelope]] = {}

    def send_raft(self, partition: int, sender: bytes, to: bytes, message: RaftMessage) -> None:
        """Send a message from one replica to another."""
        envelope = Envelope(partition, nonce_of(sender), nonce_of(to), message)
        if type(message) is Append and message.entries:
            # Entries can be large, and must not hold up the heartbeats of other partitions.
            self.send(peer_of(to), RaftMessages((envelope,)))
        else:
            self._envelopes.setdefault(peer_of(to), []).append(envelope)

    def take(self) -> tuple[Effect, ...]:
        """Return the effects since the last call."""
        for peer, envelopes in self._envelopes.items():
            for start in range(0, len(envelopes), ENVELOPES_LIMIT):
                self.send(peer, RaftMessages(tuple(envelopes[start : start + ENVELOPES_LIMIT])))
        self._envelopes.clear()
        return super().take()
