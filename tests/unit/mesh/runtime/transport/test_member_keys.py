"""Members that gossip has introduced come to the data port without knocking at the door."""

import pytest
import trio

from mesh.runtime.transport.handshake import TurnedAway
from mesh.runtime.transport.member_keys import KEYS_LIMIT, MemberKeys
from mesh.runtime.transport.monitor import LinkEvent
from protocols.credentials import Credential, CredentialRefused
from protocols.gossip.commands import Contact
from protocols.gossip.messages import MemberRecord
from protocols.signals import CredentialRenewed, LoadChanged, MemberDown, MemberForgotten, MemberUp
from tests.support.simulation.object_graph import texts_in
from tests.support.transport.curve import new_curve_keys
from tests.support.transport.strangers import bent, hello, newcomer, stranger
from tests.support.transport.transport_rig import PATIENCE_S, Authority, Neighbour, eventually, pack


def two() -> tuple[Neighbour, Neighbour]:
    authority, contacts = Authority(), dict[bytes, Contact]()
    return Neighbour(authority, 2, contacts), Neighbour(authority, 3, contacts)


def knocks_at(other: Neighbour) -> int:
    door = other.transport.counters().handshakes
    return door.accepted + door.turned_away


async def test_peers_that_know_each_other_by_gossip_need_no_handshake() -> None:
    anna, bert = two()
    anna.hear_of(bert)
    bert.hear_of(anna)
    async with anna.up(), bert.up():
        anna.say(bert, pack("hello"))
        bert.say(anna, pack("hello too"))
        await bert.core.until(lambda: bert.core.heard == [(anna.id, pack("hello"))])
        await anna.core.until(lambda: anna.core.heard == [(bert.id, pack("hello too"))])
        assert knocks_at(anna) == knocks_at(bert) == 0


async def test_whom_the_other_has_not_heard_of_knocks() -> None:
    anna, bert = two()
    anna.hear_of(bert)
    async with anna.up(), bert.up():
        anna.say(bert, pack("hello"))
        await bert.core.until(lambda: bert.core.heard == [(anna.id, pack("hello"))])
        assert knocks_at(bert) == 1


async def test_whose_door_was_asked_may_come_without_knocking() -> None:
    anna, bert = two()
    bert.hear_of(anna)
    async with anna.up(), bert.up():
        anna.say(bert, pack("hello"))
        await bert.core.until(lambda: bool(bert.core.heard))
        bert.say(anna, pack("hello too"))
        await anna.core.until(lambda: anna.core.heard == [(bert.id, pack("hello too"))])
        assert knocks_at(anna) == 0


async def test_a_member_that_moved_is_found_by_its_door() -> None:
    anna, bert = two()
    anna.hear_of(bert)
    bert.hear_of(anna)
    async with anna.up(), bert.up():
        known = anna.contacts[bert.id]
        anna.contacts[bert.id] = Contact(known.peer, known.door, known.curve, data_port=1)
        anna.say(bert, pack("hello"))
        await bert.core.until(lambda: bert.core.heard == [(anna.id, pack("hello"))])
        assert knocks_at(bert) == 1


async def test_a_member_whose_credential_has_ended_is_asked_at_its_door() -> None:
    anna, bert = two()
    anna.introduced[bert.keys.public] = bert.authority.chain(bert.id, bert.keys.public, -1000)
    bert.hear_of(anna)
    async with anna.up(), bert.up():
        anna.say(bert, pack("hello"))
        await bert.core.until(lambda: bool(bert.core.heard))
        assert knocks_at(bert) == 1


MAKE = {
    "of another mesh": lambda own, peer, keys: Authority(seed=50).chain(peer, keys.public),
    "for another key": lambda own, peer, keys: own.chain(peer, new_curve_keys().public),
    "with a wrong signature": lambda own, peer, keys: bent(own.chain(peer, keys.public)),
    "that has ended": lambda own, peer, keys: own.chain(peer, keys.public, ends_in_s=-1000),
}


@pytest.mark.parametrize("flaw", MAKE)
async def test_a_credential_is_judged_as_at_the_door(flaw: str) -> None:
    anna, bert = two()
    anna.introduced[bert.keys.public] = MAKE[flaw](anna.authority, bert.id, bert.keys)
    async with anna.up(), stranger(bert.keys, anna, anna.data_address) as outside:
        assert await outside.handshake() is LinkEvent.DENIED


async def test_a_revoked_member_stays_out() -> None:
    anna, bert = two()
    anna.hear_of(bert)
    async with anna.up():
        anna.transport.revoke(bert.id)
        async with stranger(bert.keys, anna, anna.data_address) as outside:
            assert await outside.handshake() is LinkEvent.DENIED


async def test_a_peer_with_an_outdated_credential_repeats_the_handshake_with_its_new_one() -> None:
    """It cannot know by which of its credentials it was let in."""
    anna, bert = two()
    anna.hear_of(bert)
    bert.hear_of(anna)
    async with anna.up(), bert.up():
        bert.say(anna, pack(1))
        await anna.core.until(lambda: bool(anna.core.heard))
        old, verify = bert.credential, anna.verify

        def verify_but_old(encoded: bytes) -> Credential:
            if encoded == old:
                raise CredentialRefused("issuer-revoked", "its issuer was revoked")
            return verify(encoded)

        anna.verify = verify_but_old
        bert.credential = bert.authority.chain(bert.id, bert.keys.public, ends_in_s=1800)
        anna.transport.reconsider()
        bert.say(anna, pack(2))  # is lost, and shows that nobody listens
        await eventually(lambda: knocks_at(anna) == 1)
        bert.say(anna, pack(3))
        await anna.core.until(lambda: (bert.id, pack(3)) in anna.core.heard)


async def test_who_was_turned_away_at_the_door_is_not_let_in_by_gossip_at_once() -> None:
    anna, bert = two()
    anna.hear_of(bert)
    async with anna.up():
        async with newcomer(bert.keys, anna) as knocking:
            knocking.send(hello(bent(bert.credential)))
            assert isinstance(await knocking.answer(), TurnedAway)
        async with stranger(bert.keys, anna, anna.data_address) as outside:
            assert await outside.handshake() is LinkEvent.DENIED


class Roster:
    """Records of members whose credentials name the CURVE keys that are asked for."""

    def __init__(self) -> None:
        self.records: dict[bytes, MemberRecord] = {}
        self.introductions = MemberKeys(self.records.get)

    def enter(self, peer: bytes, curve: bytes) -> bytes:
        chain = Authority().chain(peer, curve)
        self.records[peer] = MemberRecord(peer, 1, False, "x", "tcp://x:1", 1, (), chain)
        return chain

    def meet(self, peer: bytes) -> None:
        self.introductions.notify(MemberUp(peer, "x", "tcp://x:1", 1, 1, ()))


ANNA, CURVE, NEWER_CURVE = bytes([1]) * 32, bytes([7]) * 32, bytes([8]) * 32


def test_a_live_members_newest_credential_is_shown_for_its_key() -> None:
    roster = Roster()
    first = roster.enter(ANNA, CURVE)
    assert roster.introductions.credential(CURVE) == b""
    roster.meet(ANNA)
    assert roster.introductions.credential(CURVE) == first
    newer = roster.enter(ANNA, NEWER_CURVE)
    roster.introductions.notify(CredentialRenewed(ANNA, newer))
    assert roster.introductions.credential(NEWER_CURVE) == newer


def test_nothing_is_shown_for_who_is_gone() -> None:
    roster = Roster()
    roster.enter(ANNA, CURVE)
    roster.meet(ANNA)
    roster.introductions.notify(LoadChanged(ANNA, 1))
    assert roster.introductions.credential(CURVE)
    roster.introductions.notify(MemberDown(ANNA, "x", 1, "dead"))
    assert roster.introductions.credential(CURVE) == b""
    roster.meet(ANNA)
    del roster.records[ANNA]
    assert roster.introductions.credential(CURVE) == b""


def test_the_keys_that_are_remembered_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("mesh.runtime.transport.member_keys.KEYS_LIMIT", 2)
    assert KEYS_LIMIT >= 4096, "as many as there may be admitted"
    roster = Roster()
    for number in (1, 2, 3):
        roster.enter(bytes([number]) * 32, bytes([number]) * 32)
        roster.meet(bytes([number]) * 32)
    shown = [bool(roster.introductions.credential(bytes([n]) * 32)) for n in (1, 2, 3)]
    assert shown == [False, True, True]


def test_a_key_that_two_members_name_is_shown_for_neither() -> None:
    roster, other = Roster(), bytes([2]) * 32
    for peer in (ANNA, other):
        roster.enter(peer, CURVE)
        roster.meet(peer)
    assert roster.introductions.credential(CURVE) == b""
    roster.introductions.notify(MemberDown(other, "x", 1, "left"))
    roster.meet(other)
    assert roster.introductions.credential(CURVE) == b""


def mentions_of(peer: Neighbour, root: object, *skipped: object) -> set[tuple[str, ...]]:
    signs = (peer.id, peer.keys.public, peer.keys.public.hex().encode())
    return {path for path, text in texts_in(root, skipped) if any(sign in text for sign in signs)}


@pytest.mark.parametrize("is_introduced", [False, True])
async def test_a_forgotten_peer_that_is_still_connected_is_admitted_again(
    is_introduced: bool,
) -> None:
    anna, bert = two()
    if is_introduced:
        anna.hear_of(bert)
        bert.hear_of(anna)
    async with anna.up(), bert.up():
        anna.say(bert, pack("hello"))
        await bert.core.until(lambda: bool(bert.core.heard))
        bert.introduced.clear()
        bert.transport.forget(anna.id)
        with trio.fail_after(PATIENCE_S):
            while pack("again") not in bert.core.said_by(anna.id):
                anna.say(bert, pack("again"))
                await trio.sleep(0.05)


async def test_the_transport_keeps_nothing_of_a_forgotten_peer(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("mesh.runtime.transport.handshake.HELLO_WINDOW_NS", 1)
    anna, bert = two()
    carl = Neighbour(bert.authority, 4, bert.contacts)
    async with bert.up():
        async with anna.up():
            anna.say(bert, pack("hello"))
            await bert.core.until(lambda: bool(bert.core.heard))
            bert.say(anna, pack("hello too"))
            await anna.core.until(lambda: bool(anna.core.heard))
        bert.transport.forget(anna.id)
        async with carl.up():
            # The counts of handshakes and of bytes expire as other traffic arrives.
            with trio.fail_after(PATIENCE_S):
                while mentions_of(anna, bert.transport, bert, bert.driver, bert.contacts):
                    carl.say(bert, pack("hello"))
                    await trio.sleep(0.05)


def test_the_key_of_a_forgotten_member_is_dropped() -> None:
    anna, _ = two()
    records = {anna.id: MemberRecord(anna.id, 1, False, "anna", "", 1, (), anna.credential)}
    keys = MemberKeys(records.get)
    keys.notify(MemberUp(anna.id, "anna", "", 1, 1, ()))
    records.clear()
    keys.notify(MemberForgotten(anna.id, may_return=False))
    assert mentions_of(anna, keys) == set()
