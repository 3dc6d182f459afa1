"""Keeps the input of a ballot from peers whose hosting limits exclude the ballot's skill."""

import msgspec

from protocols.hosting import HostingLimit, allows_skill
from protocols.voting.certificate import Certificate, CertificateFile
from protocols.voting.messages import Decided, Question
from protocols.voting.requests import decode_request

WITH_INPUT = (Question, Decided)
"""The messages that contain a ballot's input."""


def may_disclose(message: Question | Decided, peer: bytes, limit: HostingLimit | None) -> bool:
    """Return whether a message may be sent to a peer. `limit` is None if it is not known yet."""
    if limit == ():
        return True
    if isinstance(message, Question):
        request = decode_request(message.request)
    else:
        file = msgspec.msgpack.decode(message.certificate, type=CertificateFile)
        request = decode_request(msgspec.msgpack.decode(file.certificate, type=Certificate).request)
    assert request is not None, "a peer only passes on requests that it has verified"
    return peer == request.opener or (limit is not None and allows_skill(limit, request.skill))
