"""Members sign one proposed vector, which travels between neighbours; resets ask for statements."""

from collections import Counter

import msgspec
import pytest

from protocols.blackboard.commands import Edit
from protocols.blackboard.events import PeerReset
from protocols.blackboard.log.ops import Turn
from protocols.blackboard.log.version_vectors import Reach
from protocols.blackboard.messages import (
    DIFFERENCES_LIMIT,
    AskSignatures,
    AskStatement,
    BoardDigest,
    Delta,
    Frontier,
    FrontierShown,
    Proposal,
    ProposalShown,
    Push,
    SignaturesShown,
)
from protocols.blackboard.parameters import BoardParameters
from protocols.blackboard.records import FrontierHeard, MemberAbsent, SpanPassed
from protocols.blackboard.sync.proposals import ADOPTED_LIMIT, PROPOSAL_DOMAIN
from protocols.blackboard.sync.statements import FRONTIER_DOMAIN
from protocols.machine import SECOND_NS
from protocols.wire import encode
from tests.support.protocols.board_lines import in_a_line
from tests.support.protocols.boards import Boards, told
from tests.support.protocols.members import down

OF_COLLECTION = ProposalShown | SignaturesShown | AskSignatures
PATIENT = BoardParameters(frontier_interval_ns=SECOND_NS)


def delete(boards, peer, key="a"):
    boards.put(peer, key, 1)
    boards.write(peer, Edit(f"default/{key}", "delete"))


def tombstones(peers):
    return [sum(op.is_tombstone for op, _ in peer.board.replica.live()) for peer in peers]


def proposals(boards):
    return {each.body for each in boards.sent if isinstance(each, ProposalShown)}


def proposal(boards, author, vector=(), ahead_ms=0):
    body = encode(Proposal(author.peer, boards.wall_ms + ahead_ms, vector))
    return ProposalShown(body, author.keyring.sign(PROPOSAL_DOMAIN, body))


def say(boards, sender, receiver, message):
    boards.carry(receiver, receiver.board.receive(sender.peer, sender.peer, message, boards.now))


def test_nothing_is_proposed_or_stated_while_there_is_nothing_to_collect():
    boards = Boards(4)
    for peer in boards.peers:
        boards.put(peer, "a", 1)
    boards.write(boards.peers[0], Edit("default/b", "put", encode(1), ttl_ms=10**9))
    boards.wait(30)
    assert not [it for it in boards.sent if isinstance(it, OF_COLLECTION | FrontierShown)]


def test_a_small_mesh_collects_on_one_proposal_and_one_signature_from_each_to_each():
    boards = Boards(5)
    delete(boards, boards.peers[2])
    boards.wait(1.1)
    assert tombstones(boards.peers) == [0] * 5
    boards.wait(30)
    sent = Counter(type(it) for it in boards.sent if isinstance(it, OF_COLLECTION | FrontierShown))
    assert sent == {ProposalShown: 4, SignaturesShown: 20}


def test_in_a_large_mesh_only_neighbours_talk_and_a_signature_arrives_about_once():
    boards, links = in_a_line(16, PATIENT), set()
    boards.loses = lambda sender, receiver, message: (
        isinstance(message, OF_COLLECTION)
        and links.add(abs(boards.peers.index(sender) - boards.peers.index(receiver)))
    )
    delete(boards, boards.peers[5])
    boards.wait(30)
    assert tombstones(boards.peers) == [0] * 16
    assert links == {1, 2}
    assert len(proposals(boards)) == 1
    carried = sum(len(it.signatures) for it in boards.sent if isinstance(it, SignaturesShown))
    assert carried < 1.5 * 16 * 15


def test_the_period_between_proposals_grows_with_the_mesh():
    counts = []
    for size in (5, 20):
        boards = Boards(size, PATIENT, has_stores=False)
        for number in range(24):
            delete(boards, boards.peers[0], str(number))
            boards.wait(0.5)
        counts.append(len(proposals(boards)))
    assert counts[0] >= 10
    assert 4 <= counts[1] <= 6


@pytest.mark.parametrize("lie", ["drops", "alters"])
@pytest.mark.parametrize("liars", [(4,), (1, 2), (4, 5)])
def test_forwarders_that_lie_delay_collection_but_do_not_stop_it(lie, liars):
    boards = in_a_line(10, PATIENT)
    lying = [boards.peers[at] for at in liars]
    honest = [peer for peer in boards.peers if peer not in lying]

    def loses(sender, receiver, message):
        if sender not in lying or not isinstance(message, ProposalShown | SignaturesShown):
            return False
        if isinstance(message, ProposalShown):
            bent = msgspec.structs.replace(message, signature=bytes(64))
        elif [each.signer for each in message.signatures] == [sender.peer]:
            return False
        else:
            less = ((honest[0].peer, 1, 0),)
            others = (msgspec.structs.replace(it, differences=less) for it in message.signatures)
            bent = msgspec.structs.replace(message, signatures=tuple(others))
        if lie == "alters":
            receiver.absorb(receiver.board.receive(sender.peer, sender.peer, bent, boards.now))
        return True

    boards.loses = loses
    delete(boards, honest[0])
    boards.wait(60)
    assert tombstones(honest) == [0] * len(honest)
    blamed = {peer for each in honest for peer, _ in each.blamed}
    assert blamed <= {peer.peer for peer in lying}
    assert bool(blamed) == (lie == "alters")


def test_the_members_collect_although_the_proposer_has_died():
    boards, dead = in_a_line(8, BoardParameters(horizon_ms=20_000)), []

    def loses(sender, receiver, message):
        if isinstance(message, ProposalShown) and not dead:
            dead.append(sender)
            return False
        return sender in dead or receiver in dead

    boards.loses = loses
    delete(boards, boards.peers[0])
    boards.wait(12)
    boards.part(dead[0])
    boards.peers.remove(dead[0])
    boards.wait(15)
    assert tombstones(boards.peers) == [1] * 7
    boards.wait(60)
    assert tombstones(boards.peers) == [0] * 7


def test_nothing_is_proposed_while_a_member_is_absent_and_its_horizon_survives_restarts():
    boards = Boards(3)
    one, two, gone = boards.peers
    boards.part(gone)
    boards.peers.remove(gone)
    delete(boards, one)
    boards.wait(15)
    one.restart(boards.now)
    two.restart(boards.now, [encode(each) for each in two.board.snapshot()])
    boards.meet(one, two)
    boards.wait(4)
    assert (tombstones(boards.peers), proposals(boards)) == ([1, 1], set())
    boards.wait(4)
    assert tombstones(boards.peers) == [0, 0]


def test_a_member_that_was_up_when_a_peer_stopped_gets_a_whole_horizon_after_its_restart():
    boards = Boards(3)
    one, two, gone = boards.peers
    boards.peers.remove(gone)
    boards.loses = lambda sender, receiver, _: gone in (sender, receiver)
    boards.wait(100)
    for peer in boards.peers:
        peer.restart(boards.now)
    boards.meet(one, two)
    delete(boards, one)
    boards.wait(18)
    assert tombstones(boards.peers) == [1, 1]
    boards.wait(8)
    assert tombstones(boards.peers) == [0, 0]


def test_a_forwarded_signature_does_not_end_an_absence():
    boards = in_a_line(5, BoardParameters(horizon_ms=5_000, frontier_interval_ns=SECOND_NS))
    one, *_, far = boards.peers
    boards.tell(one, down(far.peer))
    for number in range(4):
        delete(boards, one, str(number))
        boards.wait(3)
    assert tombstones(boards.peers[:4]) == [0] * 4
    boards.loses = lambda sender, receiver, _: far in (sender, receiver)
    delete(boards, one)
    boards.wait(4)
    assert tombstones(boards.peers[:4]) == [0, 1, 1, 1]


def test_a_member_that_lacks_a_chain_holds_up_only_that_chain():
    boards = Boards(3)
    one, two, three = boards.peers
    delete(boards, one, "a")
    boards.loses = lambda _, to, message: to is three and isinstance(message, Push | Delta)
    delete(boards, two, "b")
    boards.wait(10)
    for peer in (one, two):
        assert [op.key for op, _ in peer.board.replica.live()] == ["default/b"]
    boards.loses = lambda *_: False
    boards.wait(30)
    assert tombstones(boards.peers) == [0] * 3


def test_a_tombstone_stays_until_the_signers_own_writes_have_arrived():
    boards = Boards(3)
    one, two, three = boards.peers
    source = b"s" * 8
    boards.write(one, Edit("default/a", "put", encode(1)), turn=Turn(source, 1, False))
    boards.loses = lambda _, __, message: isinstance(message, Push | Delta)
    boards.write(three, Edit("default/a", "put", encode("late")), turn=Turn(source, 2, False))
    boards.loses = lambda sender, _, message: sender is three and isinstance(message, Push | Delta)
    boards.write(one, Edit("default/a", "delete"), turn=Turn(source, 3, False))
    boards.wait(10)
    assert tombstones((one, two)) == [1, 1]
    boards.loses = lambda *_: False
    boards.wait(40)
    assert [list(peer.board.replica.live()) for peer in boards.peers] == [[]] * 3


def test_proposals_and_questions_back_off_while_a_member_does_not_sign():
    boards = Boards(3, PATIENT)
    one, _, mute = boards.peers
    boards.loses = lambda sender, _, message: sender is mute and isinstance(message, OF_COLLECTION)
    delete(boards, one)
    boards.wait(30)
    boards.sent.clear()
    boards.wait(64)
    assert tombstones([one]) == [1]
    assert 0 < len(proposals(boards)) <= 10
    assert sum(isinstance(it, AskSignatures) for it in boards.sent) <= 80


@pytest.mark.parametrize("ahead_ms", [10**6, 2**60])
@pytest.mark.parametrize("chains", [1, DIFFERENCES_LIMIT + 1])
def test_a_false_proposal_collects_nothing_early_and_does_not_block_later_ones(ahead_ms, chains):
    boards = Boards(4, PATIENT)
    one, two, three, liar = boards.peers
    boards.put(one, "a", 1)
    boards.loses = lambda _, to, message: to is three and isinstance(message, Push | Delta)
    boards.write(one, Edit("default/a", "delete"))
    (writer, generation), *_ = one.board.prefixes()
    far = tuple(Reach(writer, generation + it, 1 << 40) for it in range(chains))
    for peer in (one, two, three):
        say(boards, liar, peer, proposal(boards, liar, far, ahead_ms))
    boards.wait(5)
    assert tombstones((one, two)) == [1, 1]
    boards.loses = lambda *_: False
    boards.wait(40)
    assert [list(peer.board.replica.live()) for peer in boards.peers] == [[]] * 4


def test_a_flood_of_proposals_is_not_forwarded():
    boards = in_a_line(5, PATIENT)
    liar, victim, *_ = boards.peers
    for number in range(50):
        say(boards, liar, victim, proposal(boards, liar, ahead_ms=number))
    assert len(proposals(boards)) == ADOPTED_LIMIT


def test_a_statement_in_an_older_journal_tells_since_when_its_author_is_absent():
    boards = Boards(2)
    one, two = boards.peers
    journal = list(one.board.snapshot())
    for peer in boards.peers:
        body = encode(Frontier(peer.peer, 1, (), (), bytes(16)))
        journal.append(FrontierHeard(body, peer.keyring.sign(FRONTIER_DOMAIN, body), 7))
    one.restart(boards.now, [*map(encode, journal)])
    kept = [it for it in one.board.snapshot() if isinstance(it, FrontierHeard | MemberAbsent)]
    assert kept == [MemberAbsent(two.peer, 7)]


def asked_for_statements(boards):
    asked = []
    boards.loses = lambda _, to, message: isinstance(message, AskStatement) and asked.append(to)
    return asked


def test_a_reset_in_a_large_mesh_takes_f_plus_one_of_all_members_and_asks_few_more():
    boards = in_a_line(22, BoardParameters(horizon_ms=5_000, frontier_interval_ns=SECOND_NS))
    late, one, *_ = boards.peers
    boards.put(one, "a", 1)
    boards.wait(20)
    assert boards.value(late, "a") == 1
    boards.part(late)
    boards.write(one, Edit("default/a", "delete"))
    boards.wait(30)
    assert tombstones(boards.peers) == [0] * 22
    asked = asked_for_statements(boards)
    boards.meet(*boards.peers)
    boards.wait(20)
    (reset,) = told(late, PeerReset)
    assert boards.value(late, "a") is None
    assert 8 <= len(reset.agreed_by) <= len(set(asked)) <= 12


def test_a_large_mesh_outvotes_a_peer_that_has_kept_a_collected_value():
    boards = in_a_line(16)
    odd, one, *_ = boards.peers
    boards.put(one, "a", 1)
    boards.wait(10)
    disk = list(odd.disk)
    boards.write(one, Edit("default/a", "delete"))
    boards.wait(20)
    ((writer, generation),) = one.board.prefixes()
    odd.restart(boards.now, [*disk, encode(SpanPassed(writer, generation, 2, 2))])
    assert boards.value(odd, "a") == 1
    boards.meet(*boards.peers)
    boards.wait(40)
    assert [boards.value(peer, "a") for peer in boards.peers] == [None] * 16


def test_a_minority_that_answers_first_does_not_outvote_a_peers_checksum():
    boards = Boards(5)
    one, *minority, _, _ = boards.peers
    boards.put(one, "a", 1)
    boards.wait(2)
    vector, empty, said = one.board.digest().vector, bytes(16), []
    for peer in minority:
        body = encode(Frontier(peer.peer, 1, vector, (), empty))
        shown = FrontierShown(body, peer.keyring.sign(FRONTIER_DOMAIN, body))
        said += [(peer, BoardDigest(vector, (), empty)), (peer, shown)]
    boards.loses = lambda _, __, message: isinstance(message, AskStatement)
    for peer, message in said * 2:
        say(boards, peer, one, message)
        boards.wait(0.1)
    assert not told(one, PeerReset)


def test_lying_neighbours_reset_nobody_and_cause_few_questions():
    boards = in_a_line(16, PATIENT)
    victim, *liars = boards.peers[:3]
    boards.put(victim, "a", 1)
    far = tuple(msgspec.structs.replace(it, prefix=9) for it in victim.board.digest().vector)
    asked = []
    boards.loses = lambda _, to, message: (
        isinstance(message, AskStatement) and (asked.append(to) or to in liars)
    )
    for _ in range(100):
        for liar in liars:
            body = encode(Frontier(liar.peer, 1, far, far, bytes(16)))
            shown = FrontierShown(body, liar.keyring.sign(FRONTIER_DOMAIN, body))
            say(boards, liar, victim, BoardDigest(far, far, bytes(16)))
            say(boards, liar, victim, shown)
        boards.wait(0.5)
    assert not told(victim, PeerReset)
    assert boards.value(victim, "a") == 1
    assert len(asked) <= 16
