"""Interrupts a waiting client at a chosen moment, and finds what it cancelled."""

import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import anyio

from mesh.client import AsyncClient, Client
from protocols.tasks.commands import CancelTasks
from tests.support.clients.fake_peer import FakePeer
from tests.support.processes.rig import PATIENCE_S


class Interrupted(Exception):
    """What a handler raises."""


@contextmanager
def signalled(handler: Callable[[], object], when: Callable[[], object]) -> Iterator[None]:
    """Has the main thread interrupted by a signal as soon as `when` holds."""
    main, is_over = threading.main_thread().ident, threading.Event()
    assert main is not None

    def watch() -> None:
        while not is_over.wait(0.05):
            if when():
                signal.pthread_kill(main, signal.SIGUSR1)
                return

    before = signal.signal(signal.SIGUSR1, lambda number, frame: handler())
    thread = threading.Thread(target=watch)
    thread.start()
    try:
        yield
    finally:
        is_over.set()
        thread.join()
        signal.signal(signal.SIGUSR1, before)


def interrupt() -> None:
    raise Interrupted


def accepted(peer: FakePeer, client: Client) -> Callable[[], object]:
    """Return a condition that holds once the first task runs, and its client knows its id.

    A signal that arrives amid the acceptance costs the connection, and the cancel is then lost.
    """
    return lambda: peer.driver.executions and client.task(next(iter(peer.driver.tasks)))


def cancelled(peer: FakePeer) -> list[str]:
    return [each.task for each in peer.driver.commands if isinstance(each, CancelTasks)]


async def once_accepted(peer: FakePeer, client: AsyncClient, act: Callable[[], object]) -> None:
    """Acts when the client has heard that its first task is accepted."""
    with anyio.fail_after(PATIENCE_S):
        while not peer.driver.tasks:  # noqa: ASYNC110 - the peer has a thread of its own
            await anyio.sleep(0.005)
        await client.task(next(iter(peer.driver.tasks)))  # answered after the submission
    act()
