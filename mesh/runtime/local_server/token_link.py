"""The link through which the services see a connection that has a token."""

from collections.abc import Callable
from typing import Protocol

from mesh.local.grants import ANY, Grant
from mesh.local.messages import LocalMessage
from mesh.runtime.local_server.connection import Link
from mesh.runtime.local_server.views.core_views import TOKEN_MARK
from protocols.tasks.bounds import ActorPrefixes, Budget
from protocols.tasks.operations.cancel import USER_BYTES


class ClientConnection(Link, Protocol):
    """A real or simulated connection of a client."""

    def send(self, message: LocalMessage, *, may_linger: bool = False) -> None:
        """Send a message. With `may_linger`, it may wait briefly to share a write with the next."""

    def hang_up(self) -> None:
        """Send what has been gathered, and close the connection."""


class TokenLink:
    """The stand-in for a client with an access token that the peer's services reply to.

    The services never see the real connection, so their replies pass through the token's checks. It
    carries only the requests that `mesh.runtime.access` has allowed.

    Attributes:
        user: The person and the token, as histories record them.
        budget: The principal's budget, which pays for the client's tasks.
        actors: The actors that the client may call.
        is_worker: The requests are those of a restricted worker's handlers.
        withheld: The bytes of replies that have not been passed on yet.
    """

    def __init__(
        self, outer: ClientConnection, grant: Grant, receive: Callable[[LocalMessage], None]
    ) -> None:
        self._outer = outer
        self._receive = receive
        self.closed = False
        self.unanswered = self.withheld = 0
        self.tasks = outer.tasks
        self.submitter = grant.principal
        token = f"{TOKEN_MARK}{grant.id})"
        self.user = grant.person.encode()[: USER_BYTES - len(token)].decode(errors="ignore") + token
        limits = grant.budget
        self.budget = None if limits is None else Budget(limits, grant.budget_asks, grant.principal)
        self.actors = _prefixes_of(grant)
        self.is_worker = bool(grant.restricted)

    @property
    def unsent(self) -> int:
        """The bytes that the client has not read yet."""
        return self._outer.unsent + self.withheld

    def send(self, message: LocalMessage) -> None:
        """Pass a service's reply to the token's guard, which relays it to the client."""
        self._receive(message)

    def close(self) -> None:
        self.closed = True
        self._outer.hang_up()


def _prefixes_of(grant: Grant) -> ActorPrefixes:
    """Return `Grant.may_address` as data, which the core can check and a leader can scan for."""
    if not grant.actors:
        return ("", f"{grant.principal}\0"), ("", f"{grant.principal}/")
    halves = [pattern.partition(":") for pattern in grant.actors]
    return tuple([(_prefix_of(types), _prefix_of(keys)) for types, _, keys in halves])


def _prefix_of(pattern: str) -> str:
    return pattern[:-1] if pattern.endswith(ANY) else f"{pattern}\0"
