"""What the context of a quote handler may do: read, log, and spend from its task's budget.

A quote belongs to no attempt. It has one reservation at the task's leader, which covers all that it
has spent or may spend, and what it has really spent leaves with its answer.
"""

from collections.abc import Callable, Coroutine
from typing import Any, TypeVar

import msgspec

from mesh.agent.context.context import Port
from mesh.agent.context.spending import LIMIT, SPEND
from mesh.agent.jobs.children import Child, Children
from mesh.agent.jobs.parking import Parking
from mesh.definitions.limits import AMOUNT_LIMIT
from mesh.local.errors import Refused
from mesh.local.messages import (
    NIL,
    KeptStep,
    LocalJob,
    LocalMessage,
    Log,
    Park,
    Submit,
)
from mesh.local.requests.board_requests import BoardAsked
from mesh.local.verbs import Sender, verbs_of

T = TypeVar("T")


class QuotePort:
    """The port of one call of a quote handler, in front of its worker's port."""

    def __init__(self, port: Port) -> None:
        self._port = port
        self._parking: Parking | None = None
        self.peer, self.labels = port.peer, port.labels
        self.children = _Requests(port)

    @property
    def is_on_loop(self) -> bool:
        """Whether this is the thread of the worker's event loop."""
        return self._port.is_on_loop

    def send(self, message: LocalMessage) -> None:
        """Pass on log lines. A quote has no slot, so it never waits to get one back."""
        if isinstance(message, Log):
            self._port.send(message)
        elif isinstance(message, Park) and not message.waiting:
            self.parking(message.job).resume()

    def parking(self, job: int) -> Parking:
        """Return what the context tells of its waits."""
        if self._parking is None:
            make_event = self._port.parking(job).make_event
            self._parking = Parking(job, self.send, lambda is_free: None, make_event)
        return self._parking

    def secret(self, name: str) -> str:
        """Return the value of a secret."""
        return self._port.secret(name)

    def run_on_loop(self, job: int, function: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """Run a coroutine for a plain handler."""
        return self._port.run_on_loop(job, function)


class _Requests(Children):
    def __init__(self, port: Port) -> None:
        super().__init__(lambda message: None)
        self._port = port
        self._holds: dict[int, list[int]] = {}

    async def ask(self, asked: BoardAsked, ends_with: Child | None = None, *, job: int = 0) -> Any:
        if asked.verb not in verbs_of(Sender.QUOTE):
            raise _not_in_quote(f"use {asked.verb}")
        return await self._port.children.ask(asked, job=job)

    async def recall(self, job: LocalJob, after: int | None = None) -> list[KeptStep]:
        return []

    async def submit(self, template: Submit, inputs: list[msgspec.Raw]) -> list[Child]:
        raise _not_in_quote(f"call {template.skill}")

    async def keep(
        self,
        job: LocalJob,
        place: str,
        kind: str,
        label: str,
        body: msgspec.Raw = NIL,
        fingerprint: str = "",
        on_read: Callable[[], None] | None = None,
    ) -> KeptStep:
        if kind != SPEND:
            raise _not_in_quote("wait for a rate limit" if kind == LIMIT else "record a step")
        number, spent, still_open, most, *_ = msgspec.msgpack.decode(body)
        holds = self._holds | {number: most}
        self._holds = {each: holds[each] for each in still_open if each in holds}
        units = zip(spent, *self._holds.values(), strict=True)
        needed = msgspec.Raw(msgspec.msgpack.encode([min(sum(it), AMOUNT_LIMIT) for it in units]))
        asker = msgspec.structs.replace(job, attempt=job.job)
        return await self._port.children.keep(asker, place, kind, label, needed)


def _not_in_quote(what: str) -> Refused:
    return Refused("InQuote", f"a quote handler cannot {what}: do that in the skill")
