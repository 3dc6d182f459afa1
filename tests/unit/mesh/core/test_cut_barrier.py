"""While the cut of a backup is made, a core sends nothing that could change another peer's part."""

import pytest

from mesh.core.cut_barrier import HELD_LIMIT, CutBarrier
from mesh.core.outward import Transmit
from protocols.backups import HOLD_NS, BackupReply, HoldMessages, ReleaseMessages, SendBackup
from protocols.effects import Broadcast, Emit, Send
from protocols.errors import Refused
from protocols.machine import Now
from protocols.reloads import ReloadRequest, SendReload
from protocols.tasks.messages import ChannelAck
from protocols.wire import encode
from tests.support.core.lone_core import LoneCore

OTHER, MESSAGE = b"o" * 32, ReloadRequest(1, 1)


def sent(lone: LoneCore, *commands) -> list[bytes]:
    for command in commands:
        lone.core.submit(command, lone.now)
    for record in lone.core.take_records():
        lone.core.recorded(record.number)
    outward = lone.core.take_outward()
    return [data for each in outward if isinstance(each, Transmit) for data in each.messages]


def test_messages_wait_for_the_release_of_their_own_cut() -> None:
    lone, reply = LoneCore(1), BackupReply(1)
    assert sent(lone, HoldMessages(7), SendReload(OTHER, MESSAGE)) == []
    for of_another_cut in (HoldMessages(8), ReleaseMessages(8)):
        with pytest.raises(Refused):
            sent(lone, of_another_cut)
    assert sent(lone, SendBackup(OTHER, reply)) == [encode(reply)]
    assert sent(lone, ReleaseMessages(7)) == [encode(MESSAGE)]


def test_a_hold_ends_by_itself_and_then_its_cut_does_not_count() -> None:
    lone = LoneCore(1)
    sent(lone, HoldMessages(7), SendReload(OTHER, MESSAGE))
    lone.now = Now(lone.now.monotonic_ns + HOLD_NS, lone.now.wall_ns + HOLD_NS)
    lone.core.wake(lone.now)
    assert sent(lone) == [encode(MESSAGE)]
    with pytest.raises(Refused, match="too long"):
        sent(lone, ReleaseMessages(7))


def test_held_messages_keep_their_order_up_to_a_limit() -> None:
    barrier, event, later = CutBarrier(), Emit(MESSAGE), Send(OTHER, MESSAGE)
    acks = [Send(OTHER, ChannelAck(0, 1, (1, number))) for number in range(HELD_LIMIT)]
    effects = [Broadcast(MESSAGE), *acks]
    assert barrier.release([*effects, event], is_holding=True) == [event]
    assert barrier.release([later], is_holding=False) == [*effects[:HELD_LIMIT], later]
