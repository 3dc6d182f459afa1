"""Draining a peer: before it is replaced, or as it stops.

    serving --order--> draining --nothing runs here, others keep its tasks--> left

A draining peer takes no submissions and no attempts, gives its slots back, and finishes
what runs. Meanwhile it hands over the tasks that it keeps (docs/protocols/custody.md). Those that
nobody can take over it keeps until they have ended, elsewhere if need be; then it says goodbye.
Its process goes on until it is stopped. One that is stopped without an order hands nothing over: it
may be back soon, and if it is not, others take over by themselves.
"""

from typing import Any

import msgspec
import trio

from mesh.core.peer import PeerCore
from mesh.runtime.driver import CommandSink
from protocols.custody.commands import HandOver
from protocols.gossip.commands import Leave
from protocols.signals import CustodianKnown
from protocols.tasks.commands import Drain
from protocols.tasks.events import Drained, TasksSettled


class Draining:
    """One peer's way out.

    Attributes:
        drained: nothing runs here any more, and no member waits for a result.
    """

    hears = (Drained, TasksSettled, CustodianKnown)

    def __init__(self, steps: CommandSink, core: PeerCore) -> None:
        """Takes the driver, and the core, which is only read."""
        self._steps = steps
        self._core = core
        self._ordered = trio.Event()
        self._finished = trio.Event()
        self._has_left = False
        self.drained = trio.Event()

    def begin(self) -> None:
        """Takes no new work."""
        self._steps.submit(Drain())

    def leave(self) -> None:
        """Says goodbye."""
        self._has_left = True
        self._steps.submit(Leave())
        self._steps.flush()

    def notify(self, event: msgspec.Struct) -> None:
        """Takes an event of the core; those of others are passed over."""
        match event:
            case Drained():
                self.drained.set()
            case TasksSettled() | CustodianKnown():
                pass
            case _:
                return
        if self.drained.is_set() and not self._core.tasks.undecided and not self._keeps_shards:
            self._finished.set()

    @property
    def _keeps_shards(self) -> bool:
        """Whether this peer leads the holders of any tasks: others could take over."""
        shards = self._core.custody.listed() if self._ordered.is_set() else ()
        return any(shard.term and shard.custodian == self._core.peer for shard in shards)

    def order(self) -> dict[str, Any]:
        """Answers the verb ``drain``: begins, and tells how far it is; may be asked again."""
        if not self._ordered.is_set():
            self._ordered.set()
            self.begin()
            self._steps.submit(HandOver())
            self._steps.flush()  # where nothing runs, that is told at once
        return self.told()

    def told(self) -> dict[str, Any]:
        """How far it is: whether anything runs here, its undecided tasks, and if it `keeps` any."""
        state = "left" if self._has_left else "draining" if self._ordered.is_set() else "serving"
        return {
            "state": state,
            "idle": self.drained.is_set(),
            "undecided": self._core.tasks.undecided,
            "keeps": self._keeps_shards,
        }

    def shown(self, status: dict[str, Any]) -> dict[str, Any]:
        """A peer's status, which is not just ``alive`` from the order on."""
        return status if not self._ordered.is_set() else {**status, "state": self.told()["state"]}

    async def run(self) -> None:
        """Leaves once it was ordered, and nothing is left to do."""
        await self._ordered.wait()
        await self._finished.wait()
        self.leave()
