"""Strangers take the routing ids that a ROUTER would give out next; run as a process of its own.

libzmq 4.3.5 aborts when the id that it gives to a connection is taken. It numbers connections from
libc's `rand()`, so a process that seeds that knows the first id of each ROUTER that it will make.
"""

import contextlib
import ctypes

import trio
import zmq

from mesh.runtime.transport.handshake import Accepted
from tests.support.transport.curve import new_curve_keys
from tests.support.transport.strangers import hello, newcomer
from tests.unit.mesh.runtime.transport.breaking_off import DONE
from tests.unit.mesh.runtime.transport.intrusion import MALLORY, pair, still_serves

ROUTERS = 4


def first_ids():
    """Return the first id of each of the next ROUTERs, and rewind the generator."""
    seed = ctypes.CDLL(None).srand
    seed(1)
    ids = []
    with zmq.Context() as context:
        for number in range(ROUTERS):
            with context.socket(zmq.ROUTER) as router, context.socket(zmq.DEALER) as dealer:
                router.bind(f"inproc://{number}")
                dealer.connect(f"inproc://{number}")
                dealer.send(b"")
                ids.append(router.recv_multipart()[0])
    seed(1)
    return ids


async def main():
    ids = first_ids()
    async with pair() as (anna, bert), contextlib.AsyncExitStack() as stack:
        for routing_id in (*ids, b""):
            keys = new_curve_keys()
            stranger = await stack.enter_async_context(newcomer(keys, anna, routing_id))
            stranger.send(hello(anna.authority.chain(MALLORY, keys.public)))
            assert isinstance(await stranger.answer(), Accepted)
        await still_serves(anna, bert)


if __name__ == "__main__":
    trio.run(main)
    print(DONE)
