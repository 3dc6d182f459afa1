"""Who is dialled while others do not answer."""

import random

import trio
import trio.testing

from mesh.runtime.driver import SystemClock
from mesh.runtime.transport.dialling import Connection, Watch
from mesh.runtime.transport.links import DIALS_AT_A_TIME, SLOW_DIAL_S, Links


class MuteDialler:
    """Dials peers that never answer."""

    def __init__(self) -> None:
        self.watch = Watch()
        self.dialled: list[bytes] = []

    def credential(self) -> bytes:
        return b""

    async def dial(self, peer: bytes, *, handshakes: bool) -> Connection:
        self.dialled.append(peer)
        await trio.sleep_forever()
        raise AssertionError("nobody wakes it")


async def test_a_dial_without_an_answer_makes_room_for_the_next(
    nursery: trio.Nursery, autojump_clock: trio.testing.MockClock
) -> None:
    dialler = MuteDialler()
    links = Links(dialler, lambda command: None, SystemClock().now, random.Random(1))
    nursery.start_soon(links.run)
    peers = [bytes([number]) for number in range(2 * DIALS_AT_A_TIME + 1)]
    for peer in peers:
        links.transmit(peer, (b"hello",))
    await trio.sleep(SLOW_DIAL_S / 2)
    assert len(dialler.dialled) == DIALS_AT_A_TIME
    await trio.sleep(SLOW_DIAL_S)
    assert len(dialler.dialled) == 2 * DIALS_AT_A_TIME
    await trio.sleep(SLOW_DIAL_S)
    assert sorted(dialler.dialled) == peers
    nursery.cancel_scope.cancel()
