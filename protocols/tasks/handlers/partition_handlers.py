"""A leader answers the requests that `requests/leader_requests.py` sends to its partitions.

`request_table.py` has the rules that their handlers follow.
"""

from contextlib import nullcontext

from protocols.errors import Refused
from protocols.machine import MILLISECOND_NS, Now
from protocols.tasks.context import LeaderContext
from protocols.tasks.messages import (
    NOT_HERE,
    PENDING,
    LeaderAnswer,
    LeaderRequest,
    Redirect,
)
from protocols.wire import TEXT_LIMIT, encode


class PartitionHandlers:
    """Decodes each `LeaderRequest` for a partition led here, and passes it to its handler."""

    def __init__(self, context: LeaderContext) -> None:
        self._catalogue = context.catalogue
        self._partitions = context.partitions
        self._table = context.hooks.requests
        self._outbox = context.outbox

    def answer(self, link: bytes, message: LeaderRequest, now: Now) -> None:
        """Answer a `LeaderRequest`, or send a `Redirect` if this peer cannot answer it now."""
        partitions, outbox, number = self._partitions, self._outbox, message.request
        partition = partitions.by_number.get(message.partition)
        if partition is None or outbox.is_full_for(partition.number):
            is_coming = partition is not None or message.partition in partitions.loading
            outbox.send(link, Redirect(number, PENDING if is_coming else NOT_HERE), prompt=True)
            return
        partitions.confirm(partition.number)
        try:
            request = self._table.decode(message.body)
            handler, right, is_health_check = self._table.entries[type(request)]
            right.require(self._catalogue, link, request)
            with partitions.inspecting() if is_health_check else nullcontext():
                answer = handler(link, partition, request, now)
        except Refused as refused:
            retry_ns, text = refused.retry_after_ns, refused.message[:TEXT_LIMIT]
            retry_ms = -1 if retry_ns is None else retry_ns // MILLISECOND_NS
            outbox.send_for(
                partition.number, link, LeaderAnswer(number, b"", refused.kind, text, retry_ms)
            )
            return
        if answer is None:
            outbox.send(link, Redirect(number, PENDING), prompt=True)
        else:
            outbox.send_for(partition.number, link, LeaderAnswer(number, encode(answer)))
