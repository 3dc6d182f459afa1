"""Lets many peers that start together join only when all of them listen and have their skills.

Otherwise each would dial peers that do not listen yet, and would spread a new record to all members
for each step of its start. The barrier is a pipe that the peers inherit. Each closes its end when
it is ready, or by ending, so no process coordinates them and a crash holds nobody up.

The peers also hand each other their signed records here, in a nameless file that they inherit. A
peer that learned them one by one would change its neighbours, and greet the new ones, many times.
"""

import contextlib
import os
import tempfile
import time
from collections.abc import Callable

import msgpack
import trio

WAIT_EACH_S = 0.5
"""How long all may wait for each one that starts. That bounds the delay by an agent that hangs."""
LOOK_S = 0.2


class StartBarrier:
    """Is made before the peers are forked. Each of them calls `wait`, and its maker `close`."""

    def __init__(self, peers: int) -> None:
        self._passed, self._held = os.pipe()
        self._records = tempfile.TemporaryFile("a+b", buffering=0)  # noqa: SIM115
        self._ends = time.monotonic() + WAIT_EACH_S * peers

    def close(self) -> None:
        """Take no part in it."""
        os.close(self._held)
        os.close(self._passed)
        self._records.close()

    async def wait(self, is_ready: Callable[[], bool], record: Callable[[], bytes]) -> list[bytes]:
        """Wait until this peer is ready, and then until all are, or until the time is up.

        Args:
            is_ready: Returns whether this peer has its skills.
            record: Returns this peer's encoded record. It is called only if the peer gets ready.

        Returns:
            The records of the peers that are ready. Gossip brings any that are missing.
        """
        with self._records, open(self._passed, "rb") as passed:  # noqa: ASYNC230
            with trio.move_on_after(self._left_s()):
                try:
                    while not is_ready():  # noqa: ASYNC110 - the workers' states are not events
                        await trio.sleep(LOOK_S)
                    own = msgpack.packb(record())
                    with contextlib.suppress(OSError):
                        self._records.write(own)
                finally:
                    os.close(self._held)
                await trio.lowlevel.wait_readable(passed)
            return self._read()

    def _read(self) -> list[bytes]:
        number, unpacker = self._records.fileno(), msgpack.Unpacker()
        unpacker.feed(os.pread(number, os.fstat(number).st_size, 0))
        try:
            return [each for each in unpacker if isinstance(each, bytes)]
        except ValueError:
            return []  # A write was cut short, because the disk is full.

    def _left_s(self) -> float:
        return max(0.0, self._ends - time.monotonic())
