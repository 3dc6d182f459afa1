"""A name with several addresses, of which only one is the peer's."""

import socket
from typing import Any

import pytest
import trio
import trio.testing

from mesh.core.commands import LinkClosed
from mesh.runtime.transport.sockets import ADDRESSES_LIMIT, Address, resolve
from protocols.gossip.commands import Contact
from tests.support.transport.transport_rig import HOST, Authority, Neighbour, pack

NAME, OTHER_HOST = "bert.test", "127.0.0.2"


@pytest.fixture(autouse=True)
def hosts(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    hosts = [OTHER_HOST, HOST]

    async def getaddrinfo(host: str, port: int, **_: Any) -> list[Any]:
        assert host == NAME
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (h, port)) for h in hosts]

    monkeypatch.setattr(trio.socket, "getaddrinfo", getaddrinfo)
    return hosts


def by_name(anna: Neighbour, bert: Neighbour) -> Contact:
    door = str(Address(NAME, Address.parse(bert.door).port))
    contact = anna.contacts[bert.id] = Contact(bert.id, door, bert.keys.public)
    return contact


@pytest.mark.parametrize("first", ["refuses", "accepts and says nothing"])
async def test_a_peer_is_found_at_the_second_address_of_its_name(first: str) -> None:
    anna, bert = Neighbour(Authority(), 2, {}), Neighbour(Authority(), 3, {})
    async with anna.up(), bert.up():
        contact = by_name(anna, bert)
        with socket.socket() as other:
            other.bind((OTHER_HOST, Address.parse(bert.door).port))
            if first != "refuses":
                other.listen()
            anna.say(bert, pack(1))
            await bert.core.until(lambda: bool(bert.core.heard))
            assert await anna.transport.who_is_at(contact.door, [contact]) == contact
        assert LinkClosed(bert.id, refused=True) not in anna.core.link_events


async def test_a_peer_is_gone_when_all_its_addresses_refuse() -> None:
    anna, bert = Neighbour(Authority(), 2, {}), Neighbour(Authority(), 3, {})
    async with bert.up():
        await trio.testing.wait_all_tasks_blocked()
        by_name(anna, bert)
    async with anna.up():
        anna.say(bert, pack(1))
        await anna.core.until(lambda: LinkClosed(bert.id, refused=True) in anna.core.link_events)
        failure = anna.transport.links.last_failure(bert.id)
        assert HOST in failure
        assert OTHER_HOST in failure


async def test_a_peer_is_found_at_the_last_of_many_addresses(hosts: list[str]) -> None:
    hosts[:0] = [f"127.0.0.{n}" for n in range(3, 23)]
    anna, bert = Neighbour(Authority(), 2, {}), Neighbour(Authority(), 3, {})
    async with anna.up(), bert.up():
        by_name(anna, bert)
        anna.say(bert, pack(1))
        await bert.core.until(lambda: bool(bert.core.heard))
        assert LinkClosed(bert.id, refused=True) not in anna.core.link_events


async def test_a_name_with_too_many_addresses_is_refused(hosts: list[str]) -> None:
    hosts += [f"127.0.1.{n}" for n in range(ADDRESSES_LIMIT - 1)]
    with pytest.raises(OSError, match=f"has {ADDRESSES_LIMIT + 1} addresses"):
        await resolve(Address(NAME, 7400))
