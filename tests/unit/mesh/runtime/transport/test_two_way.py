"""Two-way links over real sockets, for a peer that advertises a port at which nobody listens."""

import itertools
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
import trio.testing

from mesh.core.commands import LinkClosed, TwoWayChanged
from mesh.core.two_way_links import CloseTwoWay, OpenTwoWay
from mesh.runtime.transport import dialling, two_way
from mesh.runtime.transport.dialling import Dialler
from protocols.versions import NEWEST_VERSION
from protocols.wire import FRAME_LIMIT
from tests.support.transport.curve import new_curve_keys
from tests.support.transport.transport_rig import HOST, Authority, Neighbour, pack


def states(peer: Neighbour) -> list[str]:
    return [news.state for news in peer.core.two_way]


@asynccontextmanager
async def asking(laptop: Neighbour, server: Neighbour) -> AsyncIterator[None]:
    with socket.socket() as nobody:
        nobody.bind((HOST, 0))
        async with server.up(), laptop.up(door_port_shown=nobody.getsockname()[1]):
            await ask(laptop, server)
            yield


async def ask(laptop: Neighbour, server: Neighbour) -> None:
    await trio.testing.wait_all_tasks_blocked()
    before = len(states(laptop))
    laptop.transport.execute(OpenTwoWay(server.id))
    await laptop.core.until(lambda: len(states(laptop)) > before)


def pair() -> tuple[Neighbour, Neighbour]:
    authority, contacts = Authority(), {}
    laptop, server = Neighbour(authority, 2, contacts), Neighbour(authority, 3, contacts)
    server.version = NEWEST_VERSION
    return laptop, server


async def test_frames_of_any_size_pass_in_order_in_both_directions() -> None:
    laptop, server = pair()
    sizes = [0, *range(4050, 4100), FRAME_LIMIT * 2 // 3, 1, *[60_000] * 40]
    messages = [pack(bytes([number]) * size) for number, size in enumerate(sizes)]
    async with asking(laptop, server):
        assert states(laptop) == ["open"]
        for message in messages:
            laptop.say(server, message)
            server.say(laptop, message)
            laptop.driver.flush()
            server.driver.flush()
        await laptop.core.until(lambda: len(laptop.core.heard) == len(messages))
        await server.core.until(lambda: len(server.core.heard) == len(messages))
        assert laptop.core.said_by(server.id) == server.core.said_by(laptop.id) == messages
        assert server.transport.counters().inbound.frames == 0
        assert states(laptop) == ["open"]


async def test_a_peer_that_can_be_dialled_gets_no_link() -> None:
    laptop, server = pair()
    async with server.up(), laptop.up():
        await ask(laptop, server)
        assert states(laptop) == ["needless"]
        assert not server.core.link_events


async def test_a_link_ends_when_the_peer_can_be_dialled_again(monkeypatch) -> None:
    async def can_dial(*_: object) -> bool:
        return True

    monkeypatch.setattr(two_way, "RETEST_S", 0.01)
    laptop, server = pair()
    async with asking(laptop, server):
        monkeypatch.setattr(Dialler, "can_dial", can_dial)
        await laptop.core.until(lambda: states(laptop) == ["open", "needless"])
        await server.core.until(lambda: LinkClosed(laptop.id, False) in server.core.link_events)


@pytest.mark.parametrize("fault", ["other key", "expired", "server expired", "full"])
async def test_a_link_is_granted_and_taken_only_like_any_other(fault: str, monkeypatch) -> None:
    laptop, server = pair()
    chain = laptop.authority.chain
    if fault == "other key":
        laptop.credential = chain(laptop.id, new_curve_keys().public)
    elif fault == "expired":
        laptop.credential = chain(laptop.id, laptop.keys.public, ends_in_s=-1000)
    elif fault == "server expired":
        server.credential = chain(server.id, server.keys.public, ends_in_s=-1000)
    else:
        monkeypatch.setattr(two_way, "MEMBERS_LIMIT", 0)
    async with asking(laptop, server):
        assert states(laptop) == ["closed"]


@pytest.mark.parametrize("who", [0, 1])
async def test_a_revocation_at_either_end_ends_it(who: int) -> None:
    laptop, server = ends = pair()
    async with asking(laptop, server):
        revoker, revoked = ends[who], ends[1 - who]
        revoker.transport.revoke(revoked.id)
        revoked.say(revoker, pack("late"))
        await laptop.core.until(lambda: states(laptop) == ["open", "closed"])
        assert pack("late") not in revoker.core.said_by(revoked.id)


@pytest.mark.parametrize(
    ("module", "limit"),
    [
        (two_way, "FRAME_LIMIT"),
        (two_way, "UNFINISHED_TOTAL_LIMIT"),
        (dialling, "UNHEARD_LIMIT"),
    ],
)
async def test_a_link_that_exceeds_a_limit_is_ended(module, limit: str, monkeypatch) -> None:
    laptop, server = pair()
    async with asking(laptop, server):
        monkeypatch.setattr(module, limit, -1)
        laptop.say(server, pack(bytes(10_000)))
        await laptop.core.until(lambda: states(laptop) == ["open", "closed"])


async def test_closing_it_tells_the_relay_and_asking_again_opens_another() -> None:
    laptop, server = pair()
    async with asking(laptop, server):
        laptop.transport.execute(CloseTwoWay(server.id))
        await server.core.until(lambda: LinkClosed(laptop.id, False) in server.core.link_events)
        await ask(laptop, server)
        assert laptop.core.two_way == [TwoWayChanged(server.id, "open")] * 2
        server.say(laptop, pack(1))
        await laptop.core.until(lambda: bool(laptop.core.heard))


async def test_the_core_may_ask_for_a_link_at_any_moment_of_the_transports_stop() -> None:
    async def keep_asking(laptop: Neighbour) -> None:
        for number in itertools.count():
            laptop.transport.execute(OpenTwoWay(number.to_bytes(32, "big")))
            await trio.lowlevel.checkpoint()

    for _ in range(20):  # Trio runs its tasks in a random order.
        laptop, _ = pair()
        async with trio.open_nursery() as nursery:
            async with laptop.up():
                await trio.testing.wait_all_tasks_blocked()
                nursery.start_soon(keep_asking, laptop)
            nursery.cancel_scope.cancel()
        assert set(states(laptop)) == {"closed"}
