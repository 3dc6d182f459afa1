"""Electorates follow each other: the root signs, the log settles, and everybody hears of it."""

import pytest

from protocols.effects import Blame, Emit, Persist, Send
from protocols.errors import Refused
from protocols.identity import Ed25519Keyring
from protocols.machine import SECOND_NS, Now
from protocols.voting.ballots import Ballots
from protocols.voting.blocks import Block, instance_of
from protocols.voting.commands import AdoptElectorate, FollowElectorate, ProposeElectorate
from protocols.voting.electorate import Root, make_recovery
from protocols.voting.events import ElectorateChanged, ElectorateHeard, ElectorateSettled
from protocols.voting.messages import LogBlock, RollKnown, RollShown
from protocols.voting.records import ElectorateRecord
from protocols.voting.votes import FINALISE, VOTE_DOMAIN, Proof, Vote, digest_of
from protocols.wire import encode
from tests.support.protocols.members import down, up
from tests.support.protocols.voting_machines import (
    BALLOT_MESH,
    KEYRINGS,
    BallotMesh,
    LogMesh,
    LogPeer,
    bundle,
    bundle_of,
    get,
    put,
    signer,
)
from tests.unit.protocols.voting.electorates import NOW, epoch, machine

UNSIGNED = bundle(5, 2)[:-1] + bytes([bundle(5, 2)[-1] ^ 1])


@pytest.mark.parametrize("index", [0, 4], ids=["an elector", "no elector"])
def test_who_is_shown_a_later_list_waits_for_its_log(index: int) -> None:
    made = machine(index)
    effects = made.receive(signer(1).peer, signer(1).peer, RollShown(bundle(5, 2)), NOW)
    assert effects == (Send(signer(1).peer, RollKnown(2)), Emit(ElectorateHeard(bundle(5, 2))))
    assert epoch(made) == 1
    effects = made.submit(AdoptElectorate(bundle(5, 2)), NOW)
    assert epoch(made) == 2
    assert Persist(ElectorateRecord(bundle(5, 2)), sync=True) in effects
    assert any(isinstance(each, Emit) and each.event == ElectorateChanged(
        2, tuple(signer(place).peer for place in range(5))) for each in effects)  # fmt: skip


def test_who_knows_no_electors_yet_takes_the_word_of_the_root() -> None:
    made = Ballots(signer(4), BALLOT_MESH, 1)
    effects = made.receive(signer(1).peer, signer(1).peer, RollShown(bundle(5, 2)), NOW)
    assert epoch(made) == 2
    assert Emit(ElectorateHeard(bundle(5, 2))) in effects, "its log has to get there"


def test_a_list_that_was_never_settled_keeps_nobody_from_deciding() -> None:
    mesh = BallotMesh(4, outsiders=1)
    outsider, liar = mesh.peers[4], signer(1).peer
    outsider.machine.receive(liar, liar, RollShown(bundle(5, 2)), mesh.now)
    mesh.open(4)
    mesh.run(30)
    assert len(outsider.decided) == 1


def test_an_older_list_or_the_same_again_changes_nothing() -> None:
    made = machine(0)
    made.submit(AdoptElectorate(bundle(5, 3)), NOW)
    for known in (bundle(5, 3), bundle(4, 2), bundle(3, 3)):
        (answer,) = made.receive(signer(1).peer, signer(1).peer, RollShown(known), NOW)
        assert isinstance(answer, Send)
        assert isinstance(answer.message, RollKnown)
        assert made.submit(AdoptElectorate(known), NOW) == ()


def test_a_peer_is_told_who_decides_until_it_says_that_it_knows() -> None:
    made, outsider = machine(0), signer(9).peer

    def told(seconds: int) -> int:
        """How often the outsider is told until then, and the time is as given."""
        count = 0
        while (due := made.deadline()) is not None and due <= seconds * SECOND_NS:
            effects = made.wake(Now(due, due))
            count += Send(outsider, RollShown(bundle(4))) in effects
        return count

    assert Send(outsider, RollShown(bundle(4))) in made.submit(up(outsider), Now(0, 0))
    for place in range(1, 5):
        made.receive(signer(place).peer, signer(place).peer, RollKnown(1), NOW)
    assert told(8) == 3
    made.receive(outsider, outsider, RollKnown(0), NOW)
    assert told(100) > 0
    made.receive(outsider, outsider, RollKnown(1), NOW)
    assert made.deadline() is None
    made.submit(up(outsider), NOW)
    made.submit(down(outsider), NOW)
    assert made.deadline() is None


def test_a_list_that_the_root_did_not_sign_is_blamed_on_whoever_shows_it() -> None:
    made = machine(0)
    (effect,) = made.receive(signer(1).peer, signer(1).peer, RollShown(UNSIGNED), NOW)
    assert isinstance(effect, Blame)
    assert effect.peer == signer(1).peer
    for command in (ProposeElectorate(UNSIGNED), AdoptElectorate(UNSIGNED)):
        with pytest.raises(Refused, match="NoElectorate"):
            made.submit(command, NOW)
    assert epoch(made) == 1


@pytest.mark.parametrize("index", [0, 4])
def test_a_later_list_is_proposed_to_all_electors(index: int) -> None:
    made = machine(index)
    effects = made.submit(ProposeElectorate(bundle(5, 2)), NOW)
    told = {each.to for each in effects if isinstance(each, Send)}
    assert told == {signer(place).peer for place in range(4) if place != index}
    assert (Emit(ElectorateHeard(bundle(5, 2))) in effects) == (index < 4)
    assert epoch(made) == 1, "it is proposed, and not settled"


def test_a_list_of_an_epoch_that_has_begun_is_not_proposed() -> None:
    made = machine(0)
    made.submit(AdoptElectorate(bundle(5, 2)), NOW)
    with pytest.raises(Refused, match="StaleElectorate"):
        made.submit(ProposeElectorate(bundle(3, 2)), NOW)
    with pytest.raises(Refused, match="NoElectorate"):
        Ballots(signer(0), BALLOT_MESH, 1).submit(ProposeElectorate(bundle(3, 2)), NOW)


def test_at_least_one_honest_former_elector_tells_everybody_of_the_new_electorate() -> None:
    telling = []
    for index in range(4):
        effects = machine(index).submit(AdoptElectorate(bundle(5, 2)), NOW)
        told = {each.to for each in effects if isinstance(each, Send)}
        if told:
            assert told == {signer(place).peer for place in range(5) if place != index}
            telling.append(index)
    assert len(telling) == 2, "f + 1"


def test_what_the_log_settles_is_told_once_and_survives_a_restart() -> None:
    mesh = LogMesh(4, outsiders=1)
    later = bundle_of([0, 1, 2, 3, 4], epoch=2)
    for peer in mesh.peers[:4]:
        peer.submit(FollowElectorate(later))
    mesh.run(5)
    for peer in mesh.peers[:4]:
        told = [each for each in peer.events if isinstance(each, ElectorateSettled)]
        assert told == [ElectorateSettled(later)]
        peer.restart()
        assert peer.machine.electorate is not None
        assert peer.machine.electorate.epoch == 2


@pytest.mark.parametrize("heights", [3, 40, 200])
def test_a_newcomer_that_hears_of_it_catches_up_by_itself(heights: int) -> None:
    mesh = LogMesh(4, outsiders=1)
    for height in range(heights):
        mesh.peers[0].put(height + 1, put("a", str(height).encode()))
        mesh.run(1)
    later = bundle_of([0, 1, 2, 3, 4], epoch=2)
    for peer in mesh.peers[:4]:
        peer.submit(FollowElectorate(later))
    mesh.run(5)
    mesh.n = 5
    newcomer = mesh.peers[4]
    newcomer.submit(FollowElectorate(later))
    mesh.run(5)
    newcomer.put(9_999, get("a"))
    mesh.run(8)
    (read,) = newcomer.done[9_999].results
    assert read.values[0][1] == str(heights - 1).encode()


@pytest.mark.parametrize("heights", [1, 40, 200])
def test_electors_that_were_cut_off_while_they_were_replaced_learn_who_followed(
    heights: int,
) -> None:
    mesh = LogMesh(4, outsiders=3)
    away: list[LogPeer] = []
    mesh.passes = lambda sender, receiver: sender not in away and receiver not in away
    lists = [bundle_of([0, 1, 2, 4], epoch=2), bundle_of([4, 5, 6], epoch=3)]
    for place, later in zip((3, 2), lists, strict=True):
        away.append(mesh.peers[place])
        for peer in mesh.peers:
            if peer not in away:
                peer.submit(FollowElectorate(later))
        mesh.run(10)
    for height in range(heights):
        mesh.peers[4].put(height, put("a", b"1"))
        mesh.run(1)
    mesh.passes = lambda sender, receiver: True
    away[0].restart()
    for peer in away:
        peer.submit(FollowElectorate(lists[1]))
    mesh.run(2)
    for peer in away:
        assert ElectorateSettled(lists[1]) in peer.events
        assert peer.machine.deadline() is None, "it has nothing left to ask"
        assert peer.blamed == []


def test_a_peer_learns_that_a_later_electorate_has_dropped_its_appointment() -> None:
    mesh = LogMesh(4, outsiders=2)
    late = mesh.peers[5]
    first, last = bundle_of([0, 1, 2, 3, 5], 2), bundle_of([0, 1, 2, 4], 3)
    late.submit(FollowElectorate(bundle_of([0, 1, 2, 3])))
    late.submit(FollowElectorate(first))
    late.is_up = False
    for later in (first, last):
        for peer in mesh.peers[:5]:
            peer.submit(FollowElectorate(later))
        mesh.run(10)
    late.is_up = True
    late.submit(FollowElectorate(last))
    mesh.run(10)
    assert ElectorateSettled(last) in late.events
    assert late.machine.deadline() is None


def test_who_decided_once_cannot_name_electors_any_more() -> None:
    """An early elector that lies was a quorum of its own, when the mesh was that one peer."""
    founder, unsettled = KEYRINGS[0], bundle_of([5, 6, 7], epoch=4)
    payload = encode(Block(9, bytes(32), 1, b"", (), unsettled))
    for number, is_believed in ((1, False), (3, True)):
        mesh = LogMesh(1, outsiders=7)
        elector = mesh.peers[1]
        elector.submit(FollowElectorate(bundle_of([1, 2, 3, 4], epoch=2)))
        vote = Vote(number, instance_of(number, 9), 1, FINALISE, digest_of(payload))
        signature = founder.sign(VOTE_DOMAIN, encode(vote))
        proof = Proof(1, FINALISE, vote.digest, ((0, signature),))
        shown = LogBlock(payload, proof, bundle_of([0], number))
        elector.hear(founder.peer, shown)
        assert (ElectorateSettled(unsettled) in elector.events) is is_believed


@pytest.mark.parametrize("places", [5, 3])
def test_a_ballot_that_is_open_while_its_electors_change_is_proven_by_its_own(
    places: int,
) -> None:
    mesh = BallotMesh(4, outsiders=1)
    for elector in mesh.peers:
        elector.delay_ns = SECOND_NS
    mesh.open(4)
    mesh.run(0.5)
    for elector in mesh.peers:
        assert not elector.decided
        elector.submit(AdoptElectorate(bundle(places, 2)))
        elector.submit(AdoptElectorate(bundle(4, 3)))
    mesh.run(60)
    for elector in mesh.peers:
        (decided,) = elector.decided
        assert elector.machine.read(decided.certificate).request.epoch == 1
        assert elector.blamed == []


def test_a_ballot_that_its_electors_left_behind_ends_soon_and_says_why() -> None:
    mesh = BallotMesh(4)
    mesh.open(0, close_ms=1_000, deadline_ms=3_600_000)
    mesh.down(1, is_known=False)
    mesh.down(2, is_known=False)
    mesh.run(10)
    for elector in (mesh.peers[0], mesh.peers[3]):
        elector.submit(AdoptElectorate(bundle(5, 2)))
    mesh.run(6)
    (ended,) = mesh.peers[0].ended
    assert "the electors changed" in ended.reason
    mesh.run(23)
    assert mesh.peers[0].ballots
    mesh.run(2)
    assert not mesh.peers[0].ballots


@pytest.mark.parametrize(("count", "opener"), [(2, 0), (4, 0), (2, 2)])
def test_a_question_that_an_elector_gets_after_the_change_is_given_up(count, opener) -> None:
    mesh = BallotMesh(count, outsiders=1)
    mesh.open(opener, close_ms=60_000)
    for peer in (mesh.peers[1], mesh.peers[opener]):
        peer.submit(AdoptElectorate(bundle(count + 1, 2)))
    mesh.run(6)
    (ended,) = mesh.peers[opener].ended
    assert "the electors changed" in ended.reason


@pytest.mark.parametrize("opener", [0, 3])
@pytest.mark.parametrize("is_restarted", [False, True])
def test_slow_voters_keep_their_ballot_through_a_change_unless_one_forgets_it(opener, is_restarted):
    mesh = BallotMesh(3, outsiders=1)
    for peer in mesh.peers:
        peer.delay_ns = 30 * 10**9
    mesh.open(opener, close_ms=60_000)
    mesh.run(1)
    for peer in mesh.peers:
        peer.submit(AdoptElectorate(bundle(4, 2)))
    mesh.run(10)
    if is_restarted:
        mesh.restart(1)
    mesh.run(25)
    assert bool(mesh.peers[opener].ended) == is_restarted != bool(mesh.peers[opener].decided)


def test_a_ballot_whose_electors_are_lost_ends_as_soon_as_others_take_over() -> None:
    mesh = BallotMesh(4)
    mesh.open(0, close_ms=60_000)
    mesh.run(0.001)
    root = Root(BALLOT_MESH, Ed25519Keyring(b"\x07" * 32, BALLOT_MESH))
    recovery = make_recovery(root, 17, (signer(0).peer,), 0, bytes(32))
    mesh.peers[0].submit(AdoptElectorate(recovery))
    mesh.run(0.001)
    (ended,) = mesh.peers[0].ended
    assert "ask again" in ended.reason


def test_newcomers_are_told_the_electors_when_the_founder_is_down():
    made = machine(1, n=3)
    early, late = signer(4).peer, signer(5).peer
    assert Send(early, RollShown(bundle(3))) not in made.submit(up(early), NOW)
    assert Send(early, RollShown(bundle(3))) in made.submit(down(signer(0).peer), NOW)
    assert Send(late, RollShown(bundle(3))) in made.submit(up(late), NOW)
    assert Send(late, RollShown(bundle(6, 2))) in made.submit(AdoptElectorate(bundle(6, 2)), NOW)
