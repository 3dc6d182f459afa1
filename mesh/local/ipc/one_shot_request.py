"""Sends one request to one peer, over a connection of its own, for short-lived callers.

Long-lived clients use `mesh.client`. This module is for launchers and the command line, which send
a few requests to each of many peers, some of which may be stopped or gone.
"""

import time
from pathlib import Path
from typing import Any

import msgspec

from mesh.definitions.limits import UNDECODABLE
from mesh.local.errors import NOT_RUNNING, SILENT, NoPeer, PeerFull, too_old
from mesh.local.ipc.codec import ProtocolError, encode_arguments, for_local, pack
from mesh.local.ipc.connecting import connected
from mesh.local.messages import Answer, Ask, Hello, LocalMessage, Ping, Pong, Refused, Welcome

READ_BYTES = 256 * 1024


class NoAnswer(Exception):
    """A peer did not answer: its socket is missing, nobody listens there, or the time ran out.

    Attributes:
        refused: True where nothing listens there, so no process is behind it;
            False where somebody does but does not answer (stopped, or too busy).
        in_short: the reason in a few words, without the peer's name.
    """

    def __init__(self, message: str, refused: bool) -> None:
        super().__init__(message)
        self.refused = refused
        self.in_short = NOT_RUNNING if refused else SILENT


class TurnedAway(NoAnswer):
    """The peer is alive, but refused the connection, for example because it has too many."""


class QuestionRefused(Exception):
    """The peer has refused the request."""


def ask(address: Path, verb: str, arguments: Any = None, timeout_s: float = 2.0) -> Any:
    """Send one request to a peer, and return the decoded answer.

    Args:
        address: the peer's local socket.
        verb: see `messages.Ask`.
        arguments: a plain value.
        timeout_s: for the whole exchange.

    Raises:
        NoAnswer: the peer did not answer in time, or its answer is invalid.
        QuestionRefused: the peer does not know the verb, or refuses.
        NoPeer: its release is too old, so it was not asked. Any release can be asked to ``stop``.
    """
    question = Ask(request=1, verb=verb, arguments=encode_arguments(arguments))
    reply = _exchange(address, question, timeout_s, any_release=verb == "stop")
    if isinstance(reply, Refused):
        raise QuestionRefused(reply.message)
    if not isinstance(reply, Answer):
        raise NoAnswer(f"{address} answered {type(reply).__name__}", refused=False)
    try:
        return msgspec.msgpack.decode(reply.value)
    except UNDECODABLE as error:
        raise NoAnswer(f"the answer of {address} does not decode: {error}", refused=False) from None


def greet(address: Path, timeout_s: float = 1.0) -> Welcome:
    """Connect to a peer, and return its `Welcome` message.

    Raises:
        NoAnswer: the peer did not answer in time.
        NoPeer: its release is too old.
    """
    welcome = _exchange(address, None, timeout_s)
    assert isinstance(welcome, Welcome), "an exchange without a question ends with the welcome"
    return welcome


def ping(address: Path, timeout_s: float = 1.0) -> bool:
    """Whether a peer's loop answers; False for a stopped process, whose socket stays open."""
    try:
        return isinstance(_exchange(address, Ping(request=1), timeout_s, any_release=True), Pong)
    except NoAnswer:
        return False


def _exchange(
    address: Path, question: LocalMessage | None, timeout_s: float, any_release: bool = False
) -> LocalMessage:
    """Send a request and return its answer. Without a request, return the peer's `Welcome`."""
    ends = time.monotonic() + timeout_s
    try:
        with connected(str(address), ends) as stream:
            stream.settimeout(timeout_s)
            stream.sendall(pack(Hello(role="client", name="question")))
            unpacker = for_local()
            while True:
                left = ends - time.monotonic()
                if left <= 0:
                    raise TimeoutError
                stream.settimeout(left)
                data = stream.recv(READ_BYTES)
                if not data:
                    raise NoAnswer(f"{address} closed the connection", refused=True)
                for message in unpacker.feed(data):
                    if isinstance(message, Refused) and not message.request:
                        raise TurnedAway(f"{address}: {message.message}", refused=False)
                    if isinstance(message, Welcome):
                        if message.is_too_old and not any_release:
                            raise NoPeer(too_old(message.name))
                        if question is None:
                            return message
                        stream.sendall(pack(question))
                    elif getattr(message, "request", None) == 1:
                        return message
    except TimeoutError:
        text = f"{address} did not answer within {timeout_s:g} s"
        raise NoAnswer(text, refused=False) from None
    except PeerFull as error:
        raise NoAnswer(f"{address}: {error}", refused=False) from None
    except OSError as error:
        raise NoAnswer(f"{address}: {error.strerror or error}", refused=True) from None
    except ProtocolError as error:
        raise NoAnswer(f"{address}: {error}", refused=False) from None
