"""A leader answers the requests that `requests/leader_requests.py` sends to its partitions.

A request is a tagged struct with an entry in `HANDLERS`. Its handler returns the answer, or None if
it has changed nothing and wants to be asked again shortly, or raises `Refused` before it changes
anything. Answers and refusals leave once the step's changes are committed, and a majority has
confirmed that this peer still leads.

A request can arrive several times, at several leaders, and long after it was answered. A handler
that writes must recognise that. Any member can send one, so the handler checks all its fields.
"""

import operator
from collections.abc import Callable
from functools import reduce
from typing import Any

import msgspec

from protocols.errors import Refused
from protocols.machine import MILLISECOND_NS, Now
from protocols.tasks import backlog_counts, blob_readers
from protocols.tasks.actors import administration
from protocols.tasks.custodian import Custodian
from protocols.tasks.leader_check import ConfirmLeader, confirm_leader
from protocols.tasks.messages import NOT_HERE, PENDING, LeaderAnswer, LeaderRequest, Redirect
from protocols.tasks.placement import pause
from protocols.tasks.replication.partition import Partition
from protocols.tasks.replication.tables import UNREADABLE
from protocols.tasks.requests.leader_requests import BODY_BYTES
from protocols.tasks.tokens import requests as tokens
from protocols.tasks.topics import requests as topics
from protocols.wire import TEXT_LIMIT, encode

Handler = Callable[[Custodian, Partition, Any, Now], msgspec.Struct | None]
HANDLERS: dict[type[msgspec.Struct], Handler] = {
    administration.ListActors: administration.list_actors,
    administration.ShowActor: administration.show_actor,
    administration.DeleteActor: administration.delete_actor,
    tokens.RegisterToken: tokens.register,
    tokens.RevokeTokens: tokens.change,
    tokens.ResumeTokens: tokens.change,
    tokens.CheckTokens: tokens.check,
    tokens.ListTokens: tokens.list_tokens,
    blob_readers.BlobAccess: blob_readers.blob_access,
    pause.PauseRequest: pause.answer,
    ConfirmLeader: confirm_leader,
    backlog_counts.CountBacklog: backlog_counts.count_backlog,
    topics.Publish: topics.publish,
    topics.ListTopics: topics.list_topics,
    topics.SetRetention: topics.set_retention,
    topics.Unsubscribe: topics.unsubscribe,
    topics.AwaitSubscription: topics.await_subscription,
}
_decoder: msgspec.msgpack.Decoder[Any] = msgspec.msgpack.Decoder(reduce(operator.or_, HANDLERS))


def answer_request(custodian: Custodian, link: bytes, message: LeaderRequest, now: Now) -> None:
    """Answer a request, or say that this peer cannot do so now."""
    partitions, outbox, number = custodian.partitions, custodian.outbox, message.request
    partition = partitions.by_number.get(message.partition)
    if partition is None or outbox.is_full:
        is_coming = partition is not None or message.partition in partitions.loading
        outbox.send(link, Redirect(number, PENDING if is_coming else NOT_HERE), prompt=True)
        return
    partitions.confirm(partition.number)
    try:
        request = _decoded(message.body)
        if isinstance(request, tokens.ADMINISTRATION):
            tokens.require_administrator(custodian.catalogue, link)
        answer = HANDLERS[type(request)](custodian, partition, request, now)
    except Refused as refused:
        retry_ns, text = refused.retry_after_ns, refused.message[:TEXT_LIMIT]
        retry_ms = -1 if retry_ns is None else retry_ns // MILLISECOND_NS
        outbox.send(link, LeaderAnswer(number, b"", refused.kind, text, retry_ms))
        return
    if answer is None:
        outbox.send(link, Redirect(number, PENDING), prompt=True)
    else:
        outbox.send(link, LeaderAnswer(number, encode(answer)))


def _decoded(body: bytes) -> Any:
    if len(body) > BODY_BYTES:
        raise Refused("TooLarge", f"the request is over the limit of {BODY_BYTES} bytes")
    try:
        return _decoder.decode(body)
    except UNREADABLE as error:
        raise Refused("InvalidInput", f"the leader cannot read the request: {error}") from None
