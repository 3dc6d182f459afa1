"""The requests that a partition's leader answers, each with its handler and the right it needs.

A request is a tagged struct. Its handler returns the answer, or None if it has changed nothing and
wants to be asked again shortly, or raises `Refused` before it changes anything. Answers and
refusals leave once the step's changes are committed, and a majority has confirmed that this peer
still leads (`handlers/partition_handlers.py`).

A request can arrive several times, at several leaders, and long after it was answered. A handler
that writes must recognise that. The sender may be faulty, so the handler checks all the fields.

No right is the default: a request cannot be added without one, and one that was not added is
refused. These are the rights of peers. Those of a client's token are checked at the client's peer.
"""

from collections.abc import Callable
from functools import cache, reduce
from operator import or_
from typing import Any, NamedTuple, Protocol, TypeVar

import msgspec

from mesh.definitions.quantities import size_text
from protocols.errors import Refused
from protocols.machine import SECOND_NS, Now
from protocols.tasks.messages import BODY_BYTES
from protocols.tasks.rows.partition import Partition
from protocols.tasks.rows.tables import UNREADABLE
from protocols.tasks.skills.catalogue import Catalogue

R = TypeVar("R", bound=msgspec.Struct)
R_contra = TypeVar("R_contra", bound=msgspec.Struct, contravariant=True)
Handler = Callable[[bytes, Partition, R, Now], msgspec.Struct | None]
"""Takes the sender, the partition, the request and the time, and returns the answer."""


class Right(Protocol[R_contra]):
    """What a peer must be allowed to do before its request reaches the handler."""

    def require(self, catalogue: Catalogue, sender: bytes, request: R_contra) -> None:
        """Raise `Refused` unless the sender has this right."""


class AnyMember:
    """The right that every member of the mesh has, also one with a hosting limit."""

    def require(self, catalogue: Catalogue, sender: bytes, request: msgspec.Struct) -> None:
        """Refuse nobody, because only members have links to this peer."""


class Administrator:
    """The right of the peers that have no hosting limit. A refusal names `action`."""

    def __init__(self, action: str) -> None:
        self._action = action

    def require(self, catalogue: Catalogue, sender: bytes, request: msgspec.Struct) -> None:
        """Refuse a request unless its sender is known to have no hosting limit."""
        if not catalogue.is_here(sender):
            raise Refused("Unavailable", "the leader has not heard of this peer yet", SECOND_NS)
        if sender in catalogue.limits:
            text = f"a peer with a hosting limit may not {self._action}; use a peer without one"
            raise Refused("Forbidden", text)


ANY_MEMBER = AnyMember()


class Entry(NamedTuple):
    """How one type of request is answered.

    Attributes:
        is_health_check: `mesh doctor` sends it. It changes nothing, so damaged rows only make it
            fail, and do not stop the peer.
    """

    handler: Handler[Any]
    right: Right[Any]
    is_health_check: bool


class RequestTable:
    """The types of requests that the engine and its features have added, each with its `Entry`."""

    def __init__(self) -> None:
        self.entries: dict[type[msgspec.Struct], Entry] = {}

    def add(
        self, kind: type[R], handler: Handler[R], right: Right[R], *, is_health_check: bool = False
    ) -> None:
        """Have a type of request answered. `handler` must be a method, as the core is pickled."""
        assert kind not in self.entries, f"{kind.__name__} has two handlers"
        self.entries[kind] = Entry(handler, right, is_health_check)

    def decode(self, body: bytes) -> msgspec.Struct:
        """Decode a request of one of the types in the table.

        Raises:
            Refused: It is too large, malformed, or of no such type.
        """
        if len(body) > BODY_BYTES:
            raise Refused("TooLarge", f"the request is over the limit of {size_text(BODY_BYTES)}")
        try:
            return _decoder_of(*self.entries).decode(body)
        except UNREADABLE as error:
            raise Refused("InvalidInput", f"the leader cannot read the request: {error}") from None


@cache
def _decoder_of(*kinds: Any) -> msgspec.msgpack.Decoder[msgspec.Struct]:
    """Return the decoder for these types. It cannot be pickled, so the table does not hold it."""
    return msgspec.msgpack.Decoder(reduce(or_, kinds))
