"""Lists of electors that are signed by the successors of the mesh's first root."""

import functools

import msgspec
import pytest

from protocols.credentials import Succession
from protocols.effects import Blame, Emit, Persist
from protocols.errors import Refused
from protocols.identity import Ed25519Keyring, Keyring
from protocols.machine import MILLISECOND_NS
from protocols.voting.ballots import Ballots
from protocols.voting.blocks import Block, instance_of, sign_order
from protocols.voting.commands import (
    AdoptElectorate,
    CastAnswer,
    FollowElectorate,
    ProposeElectorate,
)
from protocols.voting.electorate import (
    BUNDLE_LIMIT,
    ELECTORS_LIMIT,
    LaterRollBundle,
    Root,
    electors_in,
    is_outdated,
    make_bundle,
    make_recovery,
    open_bundle,
)
from protocols.voting.events import BallotDecided, ElectorateHeard
from protocols.voting.messages import Decided, LogBlock, RollShown
from protocols.voting.records import BallotRecord
from protocols.voting.requests import ballot_id
from protocols.voting.votes import FINALISE, VOTE_DOMAIN, Proof, Vote, digest_of
from protocols.wire import encode
from tests.support.protocols.voting_machines import (
    BALLOT_MESH,
    KEYRINGS,
    LOG_ROOT,
    BallotMesh,
    LogMesh,
    bundle_of,
    put,
    signer,
    succeeded,
)

FIRST = Root(BALLOT_MESH, Ed25519Keyring(b"\x07" * 32, BALLOT_MESH))
NOW = BallotMesh(1).now


def key(number: int) -> Keyring:
    return Ed25519Keyring(bytes([number]) * 32, BALLOT_MESH)


SECOND = succeeded(FIRST, key(200))
THIRD = succeeded(SECOND, key(201))


def electors(n: int) -> tuple[bytes, ...]:
    return tuple(signer(place).peer for place in range(n))


@pytest.mark.parametrize("root", [FIRST, SECOND, THIRD])
def test_a_list_of_any_root_is_proven_from_the_first_one_on(root: Root) -> None:
    bundle = make_bundle(root, 2, electors(4))
    found = open_bundle(bundle, BALLOT_MESH, signer(0))
    assert found is not None
    assert (found.epoch, found.electors) == (2, electors(4)) == (2, electors_in(bundle))
    assert open_bundle(bundle, key(99).peer, signer(0)) is None, "of another mesh"


def test_the_largest_list_of_the_last_root_fits() -> None:
    last = functools.reduce(lambda root, n: succeeded(root, key(n)), range(200, 205), FIRST)
    many = tuple(key(place).peer for place in range(ELECTORS_LIMIT))
    bundle = make_recovery(last, 2**60, many, 2**60, bytes(32))
    assert len(bundle) < BUNDLE_LIMIT
    assert open_bundle(bundle, BALLOT_MESH, signer(0)) is not None


def test_a_successor_that_nobody_named_signs_nothing() -> None:
    good = msgspec.msgpack.decode(make_bundle(THIRD, 2, electors(4)), type=LaterRollBundle)
    one, two = good.roots
    bent = Succession(one.body, bytes(64))
    for roots in ((one,), (two,), (two, one), (bent, two), (one, two, two)):
        bundle = encode(msgspec.structs.replace(good, roots=roots))
        assert open_bundle(bundle, BALLOT_MESH, signer(0)) is None
    alone = Root(BALLOT_MESH, key(201))
    assert open_bundle(make_bundle(alone, 2, electors(4)), BALLOT_MESH, signer(0)) is None


def test_after_a_list_of_a_later_root_none_of_an_earlier_one_is_followed() -> None:
    mesh = BallotMesh(4)
    machine = mesh.peers[0].machine
    today = make_bundle(SECOND, 2, electors(4))
    machine.submit(AdoptElectorate(today), NOW)
    stolen = make_bundle(FIRST, 3, electors(1))
    taken = make_recovery(FIRST, 40, electors(1), 0, bytes(32))
    for bundle in (stolen, taken):
        assert is_outdated(bundle, today)
        effects = machine.receive(signer(1).peer, signer(1).peer, RollShown(bundle), NOW)
        assert not any(isinstance(each, Emit | Persist) for each in effects)
        with pytest.raises(Refused, match="has been replaced"):
            machine.submit(ProposeElectorate(bundle), NOW)
    good = make_bundle(THIRD, 3, electors(4))
    effects = machine.receive(signer(1).peer, signer(1).peer, RollShown(good), NOW)
    assert Emit(ElectorateHeard(good)) in effects


def test_the_log_takes_no_list_and_no_recovery_of_a_root_that_was_succeeded() -> None:
    later = succeeded(LOG_ROOT, KEYRINGS[20])
    places = tuple(KEYRINGS[place].peer for place in range(4))
    today = make_bundle(later, 2, places)
    mesh = LogMesh(4)
    mesh.peers[0].put(1, put("a", b"1"))
    mesh.run(2)
    for peer in mesh.peers:
        peer.submit(FollowElectorate(today))
    mesh.run(5)
    heights = {peer.machine.height for peer in mesh.peers}
    assert heights == {2}
    victim = mesh.peers[0]
    taken = make_recovery(LOG_ROOT, 40, (KEYRINGS[3].peer,), 0, bytes(32))
    for bundle in (bundle_of([3], 3), taken):
        victim.submit(FollowElectorate(bundle))
    mesh.run(5)
    assert victim.machine.electorate is not None
    assert (victim.machine.electorate.epoch, victim.machine.height) == (2, 2)
    mesh.peers[1].put(2, put("a", b"2"))
    mesh.run(5)
    assert {peer.machine.height for peer in mesh.peers} == {3}


def test_electors_that_a_succeeded_root_signs_for_todays_epoch_settle_no_block() -> None:
    """Its key may be anybody's, and the epoch is for whoever signs to choose."""
    later = succeeded(LOG_ROOT, KEYRINGS[20])
    mesh = LogMesh(4)
    for peer in mesh.peers:
        today = make_bundle(later, 2, tuple(KEYRINGS[place].peer for place in range(4)))
        peer.submit(FollowElectorate(today))
    mesh.run(5)
    victim, thief = mesh.peers[0], KEYRINGS[25]
    height = victim.machine.height + 1
    order = sign_order(thief, 1, (put("a", b"stolen"),))
    time_ms = victim.now().wall_ns // MILLISECOND_NS
    payload = encode(Block(height, victim.machine.head, time_ms, b"", (order,)))
    vote = Vote(2, instance_of(2, height), 1, FINALISE, digest_of(payload))
    proof = Proof(1, FINALISE, vote.digest, ((0, thief.sign(VOTE_DOMAIN, encode(vote))),))
    shown = LogBlock(payload, proof, make_bundle(LOG_ROOT, 2, (thief.peer,)))
    victim.hear(KEYRINGS[3].peer, shown)
    assert victim.machine.height == height - 1


@pytest.mark.parametrize("is_first", [True, False])
def test_a_stolen_list_that_was_heard_before_the_next_roots_was_settled_stops_nobody(
    is_first: bool,
) -> None:
    later, stolen = succeeded(LOG_ROOT, KEYRINGS[20]), bundle_of([3], 1_000)
    today = make_bundle(later, 2, tuple(KEYRINGS[place].peer for place in range(4)))
    mesh = LogMesh(4)
    mesh.passes = lambda sender, receiver: False
    for peer in mesh.peers[:3]:
        for heard in (stolen, today) if is_first else (today, stolen):
            peer.submit(FollowElectorate(heard))
    mesh.peers[2].restart()
    mesh.peers[2].submit(FollowElectorate(stolen))
    mesh.peers[3].submit(FollowElectorate(today))
    mesh.passes = lambda sender, receiver: True
    mesh.run(10)
    mesh.down(3)  # it alone has never heard of the stolen one
    for peer in mesh.peers[:3]:
        peer.put(1, put("a", b"1"))
    mesh.run(5)
    assert all(peer.done[1].results[0].is_done for peer in mesh.peers[:3])


def test_another_list_of_the_same_epoch_than_the_settled_one_settles_no_block() -> None:
    """Who is on both has signed for the settled one, and lost a view there, say."""
    mesh = LogMesh(5)
    for peer in mesh.peers:
        peer.submit(FollowElectorate(bundle_of([0, 1, 2, 3], 2)))
    mesh.run(5)
    victim, other = mesh.peers[0], mesh.peers[1]
    height = victim.machine.height + 1
    order = sign_order(other.keyring, 1 << 40, (put("a", b"lost"),))
    time_ms = victim.now().wall_ns // MILLISECOND_NS
    payload = encode(Block(height, victim.machine.head, time_ms, b"", (order,)))
    vote = Vote(2, instance_of(2, height), 1, FINALISE, digest_of(payload))
    proof = Proof(1, FINALISE, vote.digest, ((0, other.keyring.sign(VOTE_DOMAIN, encode(vote))),))
    shown = LogBlock(payload, proof, bundle_of([1], 2))
    victim.hear(KEYRINGS[3].peer, shown)
    assert victim.machine.height == height - 1


def test_nor_do_they_decide_a_ballot() -> None:
    mesh = BallotMesh(4)
    for elector in mesh.peers:
        elector.answer = ...
        elector.submit(AdoptElectorate(make_bundle(SECOND, 2, electors(4))))
    mesh.open()
    victim, thief = mesh.peers[0], Ballots(signer(50), BALLOT_MESH, 1)
    (asked,) = {each.asked for each in victim.disk if isinstance(each, BallotRecord)}
    ballot = ballot_id(asked.request)
    thief.submit(AdoptElectorate(make_bundle(FIRST, 2, (signer(50).peer,))), mesh.now)
    thief.receive(signer(0).peer, signer(0).peer, asked, mesh.now)
    effects = thief.submit(CastAnswer(ballot, encode("stolen")), mesh.now)
    (forged,) = [
        each.event.certificate for each in effects
        if isinstance(each, Emit) and isinstance(each.event, BallotDecided)
    ]  # fmt: skip
    shown = Decided(ballot, forged)
    effects = victim.machine.receive(signer(3).peer, signer(3).peer, shown, mesh.now)
    assert [type(each) for each in effects] == [Blame]


@pytest.mark.parametrize("heights", [1, 140])
def test_a_newcomer_takes_what_was_settled_under_earlier_roots(heights: int) -> None:
    """Of a long log it gets a state, and a block whose electors an earlier root has signed."""
    mesh = LogMesh(4, outsiders=1)
    for peer in mesh.peers[:4]:
        peer.submit(FollowElectorate(bundle_of([0, 1, 2, 3], 2)))
    for number in range(heights):
        mesh.peers[0].put(number, put("a", b"1"))
        mesh.run(0.1)
    later = succeeded(LOG_ROOT, KEYRINGS[20])
    today = make_bundle(later, 3, tuple(KEYRINGS[place].peer for place in (0, 1, 2, 4)))
    for peer in mesh.peers:
        peer.submit(FollowElectorate(today))
    mesh.run(10)
    one, newcomer = mesh.peers[0].machine, mesh.peers[4].machine
    assert (newcomer.height, newcomer.head) == (one.height, one.head)
