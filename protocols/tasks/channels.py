"""Durable channels between partitions, which deliver each message once and in order.

    O/TARGET           the number of the first message that is not acknowledged, and of the next one
    O/TARGET NUMBER    a message for that partition, with the generation in which it was written
    I/SOURCE           the position of the last message from that partition that was applied

This is a transactional outbox. A message is committed together with the change that causes it. The
leader sends the oldest messages until they are acknowledged. The target's leader skips those that
it has had, and commits its position together with the effects of the others. A position begins
with the generation, because a recovery may use a number again.
"""

from collections.abc import Callable

import msgspec

from protocols.machine import MILLISECOND_NS, Now
from protocols.tasks.context import LeaderContext
from protocols.tasks.messages import CHANNEL_BATCH, ChannelAck, ChannelBatch, ChannelPosition
from protocols.tasks.parts import Part, WorkLists
from protocols.tasks.routing.resender import (
    SOON_NS,
    Pace,
    Request,
    Resender,
)
from protocols.tasks.rows import tables
from protocols.tasks.rows.index import number_key
from protocols.tasks.rows.rows import PartitionRows
from protocols.wire import encode

OUTGOING, INCOMING = b"O/", b"I/"
BATCH_BYTES = 1024 * 1024
"""A batch ends with the message that brings it to this size."""
PACE = Pace(250 * MILLISECOND_NS, 4000 * MILLISECOND_NS)

Apply = Callable[[int, msgspec.Raw, Now], bool]
"""Applies a message in a partition, or returns False if it has to come again."""
_pair = msgspec.msgpack.Decoder(tuple[int, int])
_stored = msgspec.msgpack.Decoder(tuple[int, msgspec.Raw])


class _Sending(Request):
    """A channel with unacknowledged messages, and the positions of those that were last sent."""

    def __init__(self, source: int, target: int) -> None:
        super().__init__(target, PACE)
        self.source = source
        self.sent: list[ChannelPosition] = []


class Channels(Part):
    """Sends and receives the durable, ordered messages of the partitions that this peer leads."""

    def __init__(self, context: LeaderContext) -> None:
        self._leaders = context.leaders
        self._partitions = context.partitions
        self._outbox = context.outbox
        self._sending: dict[tuple[int, int], _Sending] = {}
        self._resender: Resender[_Sending] = Resender(context.leaders, context.outbox)

    def work_lists(self) -> WorkLists:
        """Return the batches that await their acknowledgement."""
        return (self._resender.times,)

    def deadline(self) -> int:
        """Return when the next batch of messages has to be sent or repeated by `send`."""
        return self._resender.due

    # The source.

    def post(self, source: int, about: str, message: msgspec.Struct) -> int:
        """Queue a message for the partition of the task `about`, and return the message's number.

        The message is committed together with the other changes of the current step.
        """
        partition, target = self._partitions.change(source), self._leaders.partition_of(about)
        rows, key = partition.rows, _key(target)
        first, number = _pair_at(rows, key)
        value = encode((partition.generation, message))
        rows.changes.update(tables.pieces_of(key + number_key(number), value))
        rows.changes[key] = encode((first, number + 1))
        self._partitions.loaded_bytes += len(value)
        self._open(source, target)
        return number

    def _open(self, source: int, target: int) -> _Sending:
        sending = self._sending.get((source, target))
        if sending is None:
            sending = self._sending[source, target] = _Sending(source, target)
            self._resender.schedule(sending)
        return sending

    def is_delivered(self, source: int, about: str, number: int) -> bool:
        """Return whether a message that `post` has numbered is known to have been applied."""
        rows = self._partitions.by_number[source].rows
        return number < _pair_at(rows, _key(self._leaders.partition_of(about)))[0]

    def has_left(self, source: int, about: str, number: int) -> bool:
        """Return whether a message is out of the outbox of the partition `source`.

        That is so if its target has acknowledged it, or if `post` never gave out this number.
        """
        rows = self._partitions.by_number[source].rows
        first, end = _pair_at(rows, _key(self._leaders.partition_of(about)))
        return not first <= number < end

    def leadership_started(self, partition: int, now: Now) -> None:
        """Resend the messages that the partition's earlier leader has left unacknowledged."""
        rows = self._partitions.by_number[partition].rows
        for target in range(self._leaders.count if rows.first(OUTGOING, 1) else 0):
            sending = self._open(partition, target)
            sending.sent = []
            self._resender.schedule(sending)

    def leaders_changed(self, peer: bytes, partition: int, now: Now) -> None:
        """Resend all unacknowledged messages at once, as their target may have a new leader."""
        self._resender.repeat_all()

    def send(self, now: int) -> None:
        """Send the batches that are due. They leave once this step is committed."""
        for sending in self._resender.due_requests(now):
            source, target = sending.source, sending.partition
            partition = self._partitions.by_number.get(source)
            batch = [] if partition is None else _oldest(partition.rows, _key(target))
            if not batch:
                self._resender.finish(self._sending.pop((source, target)))
                continue
            sending.sent = [position for position, _ in batch]
            if self._resender.try_leader(sending, now):
                mark = self._outbox.mark()
                self._resender.send(sending, ChannelBatch(source, target, tuple(batch)))
                self._outbox.rests_on(mark, source)

    def acknowledged(self, link: bytes, message: ChannelAck, now: int) -> None:
        """Delete the messages that their target has applied, and go on with the next ones."""
        sending = self._sending.get((message.source, message.target))
        is_led = message.source in self._partitions.by_number
        if sending is None or not is_led or link != self._leaders.of(message.target, now):
            return
        done = [each[1] for each in sending.sent if each <= message.position]
        if done:
            rows, key = self._partitions.change(message.source).rows, _key(message.target)
            for number in done:
                rows.changes |= {piece: None for piece, _ in rows.pieces(key + number_key(number))}
            rows.changes[key] = encode((done[-1] + 1, _pair_at(rows, key)[1]))
            sending.sent = []
            self._resender.schedule(sending, now)
        else:
            self._resender.hurry(sending, now + SOON_NS)

    # The target.

    def received(self, link: bytes, message: ChannelBatch, apply: Apply, now: Now) -> None:
        """Apply the new messages of a batch, and acknowledge them once that is committed."""
        source, target = message.source, message.target
        is_led = target in self._partitions.by_number
        if (
            not is_led
            or self._outbox.is_full_for(target)
            or link != self._leaders.of(source, now.monotonic_ns)
        ):
            return
        rows, key = self._partitions.change(target).rows, INCOMING + b"%02x" % source
        reached = _pair_at(rows, key)
        for position, body in message.messages:
            if position > reached:
                if self._partitions.has_loaded_enough or not apply(target, body, now):
                    break
                reached = position
        rows.changes[key] = encode(reached)
        mark = self._outbox.mark()
        self._outbox.send(link, ChannelAck(source, target, reached))
        self._partitions.answered(mark, target)


def _key(target: int) -> bytes:
    return OUTGOING + b"%02x" % target


def _pair_at(rows: PartitionRows, key: bytes) -> tuple[int, int]:
    value = rows.get(key)
    return (0, 0) if value is None else _pair.decode(value)


def _oldest(rows: PartitionRows, key: bytes) -> list[tuple[ChannelPosition, msgspec.Raw]]:
    batch: list[tuple[ChannelPosition, msgspec.Raw]] = []
    size = 0
    for number in range(*_pair_at(rows, key))[:CHANNEL_BATCH]:
        generation, body = _stored.decode(rows.value(key + number_key(number)))
        batch.append(((generation, number), body))
        if (size := size + len(body)) >= BATCH_BYTES:
            break
    return batch
