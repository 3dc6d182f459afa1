"""A quote handler's request to reserve part of its task's budget.

The reservation is a hold in the tab of the task's next attempt, under a negative number. So it is
stored and replicated like any other, and counts as spent if its handler is never heard of again.

A handler's reservation goes to the leader as `ReserveForQuote`, and is stored as a hold in the
task's account before `QuoteReserved` lets the handler go on. A lost request ends in the handler's
timeout. When the lot ends, the reported costs replace the holds, and a hold without a report counts
as spent. Quotes carry running totals, so a kept quote is paid for once. Spending that was not
reserved is not charged if its quote never arrives.
"""

from hashlib import blake2b

from protocols.tasks.messages import QuoteReserved, ReserveForQuote
from protocols.tasks.state.commit_outbox import CommitOutbox
from protocols.tasks.state.task import ACCEPTED, Task
from protocols.wire import TEXT_LIMIT, encode


def hold_number(peer: bytes, call: int) -> int:
    """Return the negative id under which a quote handler's budget reservation is stored."""
    return -1 - int.from_bytes(blake2b(encode((peer, call)), digest_size=7).digest())


class QuoteHold:
    """A quote handler's request to reserve budget, which is treated like an attempt's."""

    def __init__(
        self, task: Task, link: bytes, message: ReserveForQuote, outbox: CommitOutbox
    ) -> None:
        self.task = task
        self.message = message
        self.number = hold_number(link, message.call)
        self.key = (task, self.number, message.request)
        self.is_lot_open = True
        self._link = link
        self._outbox = outbox

    @property
    def is_live(self) -> bool:
        """Whether the reservation is still wanted: bids are open, and the task has not started."""
        return self.is_lot_open and self.task.state == ACCEPTED

    def answer(self) -> None:
        """Tell the quote handler that its reservation is granted, once that is stored."""
        self.refuse("", "")

    def refuse(self, kind: str, message: str) -> None:
        told = QuoteReserved(self.message.call, self.message.request, kind, message[:TEXT_LIMIT])
        self._outbox.send_about(self.task, self._link, told)
