import msgspec
import trio
import trio.testing

from mesh.core.outward import Accuse
from mesh.runtime.driver import Driver, SystemClock
from mesh.runtime.local_server.data.board import BoardService
from protocols.blackboard.commands import WriteBoard
from protocols.blackboard.events import BoardWritten
from tests.support.protocols.boards import Peer
from tests.support.transport.transport_rig import MemoryJournal, NotingCore

WRITES = 20


class Names:
    def name_of(self, peer: bytes) -> str:
        return peer.hex()


class Writer:
    """Says of each write that it is written, once its record is on the disk."""

    def __init__(self, desk: BoardService) -> None:
        self._desk = desk

    def notify(self, event: msgspec.Struct) -> None:
        assert isinstance(event, WriteBoard)
        self._desk.notify(BoardWritten(event.request, bytes(32), 1, event.request, 1, False))

    def execute(self, job: msgspec.Struct) -> None:
        raise AssertionError(job)

    def accuse(self, accusation: Accuse) -> None:
        raise AssertionError(accusation)


async def test_writes_that_come_close_together_share_one_commit(nursery: trio.Nursery) -> None:
    journal, clock = MemoryJournal(), SystemClock()
    driver = Driver(NotingCore(), journal, clock)
    desk = BoardService(Peer(1).board, driver, clock.now, Names())
    driver.attach(Writer(desk))
    nursery.start_soon(driver.run)
    await trio.testing.wait_all_tasks_blocked()
    answers = []

    async def write(number: int) -> None:
        edits = [{"key": f"key-{number}", "action": "put", "value": number}]
        answers.append(await desk.write({"edits": edits}))

    async with trio.open_nursery() as clients:
        for number in range(WRITES):
            clients.start_soon(write, number)
    assert answers == [{"replicated": False}] * WRITES
    assert [len(group) for group in journal.groups] == [WRITES]
