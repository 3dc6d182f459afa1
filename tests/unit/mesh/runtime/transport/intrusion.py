"""Two neighbours on the loopback interface, and a stranger whom one of them has admitted."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from mesh.runtime.transport.handshake import Accepted
from mesh.runtime.transport.monitor import LinkEvent
from mesh.runtime.transport.sockets import CurveKeys
from protocols.gossip.commands import Contact
from tests.support.transport.curve import new_curve_keys
from tests.support.transport.strangers import Stranger, hello, newcomer, stranger
from tests.support.transport.transport_rig import Authority, Neighbour, pack

MALLORY = bytes([13]) * 32


@asynccontextmanager
async def pair() -> AsyncIterator[tuple[Neighbour, Neighbour]]:
    authority, contacts = Authority(), dict[bytes, Contact]()
    anna, bert = Neighbour(authority, 2, contacts), Neighbour(authority, 3, contacts)
    async with anna.up(), bert.up():
        yield anna, bert


async def still_serves(anna: Neighbour, bert: Neighbour) -> None:
    before = len(anna.core.said_by(bert.id))
    bert.say(anna, pack("still here?"))
    await anna.core.until(lambda: len(anna.core.said_by(bert.id)) > before)


async def admitted_keys(anna: Neighbour) -> CurveKeys:
    """Fresh keys that came through the door."""
    keys = new_curve_keys()
    async with newcomer(keys, anna) as knocking:
        knocking.send(hello(anna.authority.chain(MALLORY, keys.public)))
        assert isinstance(await knocking.answer(), Accepted)
    return keys


@asynccontextmanager
async def inside(
    keys: CurveKeys, anna: Neighbour, routing_id: bytes = b""
) -> AsyncIterator[Stranger]:
    """A connection to a data port that admits these keys."""
    async with stranger(keys, anna, anna.data_address, routing_id) as one:
        assert await one.handshake() is LinkEvent.READY
        yield one


@asynccontextmanager
async def admitted(anna: Neighbour) -> AsyncIterator[Stranger]:
    async with inside(await admitted_keys(anna), anna) as one:
        yield one
