"""In a large mesh a write travels over a tree, and each peer verifies it before it passes it on."""

from collections import Counter

from msgspec.structs import replace

from protocols.blackboard.commands import CopyUsed
from protocols.blackboard.events import BoardWritten
from protocols.blackboard.log.ops import Op
from protocols.blackboard.log.segments import NO_HEADER, write_segment
from protocols.blackboard.messages import (
    AskBatches,
    ForkShown,
    Push,
    ShortDigest,
    Stored,
    WritersShown,
)
from protocols.blackboard.parameters import ACKS_WANTED
from protocols.blackboard.writes import remote_writes
from protocols.blackboard.writes.pushes import BATCH_NS, BUSY_RATE, CONFIRMERS_NS
from protocols.machine import SECOND_NS
from protocols.signals import MemberSuspected
from protocols.wire import encode
from tests.support.protocols.board_lines import in_a_line, watch
from tests.support.protocols.boards import Peer, told


def segment(writer, key, generation=1):
    op = Op(writer.peer, generation, 1, f"default/{key}", "register", b"", "put", encode(1), (), 1)
    return write_segment(writer.keyring, generation, 1, NO_HEADER, [encode(op)]).part()


def push(boards, sender, receiver, *parts):
    effects = receiver.board.receive(sender.peer, sender.peer, Push(parts), boards.now)
    boards.carry(receiver, effects)


def have(boards, key):
    return [boards.value(peer, key) is not None for peer in boards.peers]


def confirmers(sent):
    return {to for _, to, it in sent if isinstance(it, Push) and it.is_ack_wanted}


def test_a_write_reaches_every_peer_at_once_and_about_once():
    boards = in_a_line(20)
    writer, sent = boards.peers[7], watch(boards)
    boards.put(writer, "a", 1)
    assert all(have(boards, "a"))
    pushes = Counter(sender for sender, _, it in sent if isinstance(it, Push))
    assert pushes[writer] <= 2 + ACKS_WANTED
    assert pushes.total() <= 19 + 2 * ACKS_WANTED
    assert {(sender, to) for sender, to, it in sent if isinstance(it, Stored)} == {
        (each, writer) for each in confirmers(sent)
    }


def test_confirmers_are_kept_for_a_minute_unless_one_falls_silent():
    boards = in_a_line(12)
    writer, sent = boards.peers[0], watch(boards)
    for number in range(5):
        boards.put(writer, "a", number)
    first = confirmers(sent)
    assert len(first) == ACKS_WANTED
    for _ in range(3):
        for peer in first:
            boards.tell(writer, MemberSuspected(peer.peer, "", 1))
        boards.put(writer, "a", 0)
    assert len(confirmers(sent)) > ACKS_WANTED
    sent.clear()
    for _ in range(3):
        boards.wait(CONFIRMERS_NS / SECOND_NS)
        boards.put(writer, "a", 0)
    assert len(confirmers(sent)) > ACKS_WANTED


def test_a_neighbours_checksums_confirm_a_write_whose_confirmers_are_silent():
    boards = in_a_line(8)
    writer = boards.peers[3]
    watch(boards, lambda _, __, message: isinstance(message, Stored))
    boards.put(writer, "a", 1)
    assert not told(writer, BoardWritten)
    boards.wait(2)
    assert [each.replicated for each in told(writer, BoardWritten)] == [True]


def test_a_forged_segment_goes_no_further_and_only_its_sender_is_blamed():
    boards = in_a_line(6)
    writer, liar, honest = boards.peers[:3]
    part, sent = segment(writer, "a"), watch(boards)
    push(boards, liar, honest, replace(part, header=replace(part.header, signature=bytes(64))))
    assert sent == []
    assert [blamed for peer in boards.peers for blamed, _ in peer.blamed] == [liar.peer]


def test_a_flood_through_an_honest_forwarder_leaves_its_budget_for_other_writers(monkeypatch):
    monkeypatch.setattr(remote_writes, "SIGNATURES_PER_SECOND", 3)
    boards = in_a_line(6)
    flooder, writer, forwarder, peer = boards.peers[:4]
    flood = [segment(flooder, f"flood{number}", number) for number in range(1, 6)]
    push(boards, forwarder, peer, *flood, segment(writer, "a"))
    assert sum(boards.value(peer, f"flood{number}") or 0 for number in range(1, 6)) == 3
    assert have(boards, "a")[3:] == [True] * 3


def test_wrong_signatures_use_up_a_links_budget_for_all_writers(monkeypatch):
    monkeypatch.setattr(remote_writes, "SIGNATURES_PER_SECOND", 3)
    boards = in_a_line(8)
    liar, peer = boards.peers[:2]
    for writer in boards.peers[2:]:
        part = segment(writer, "a")
        push(boards, liar, peer, replace(part, header=replace(part.header, signature=bytes(64))))
    assert len(peer.blamed) == 3


def test_a_write_of_an_unknown_writer_waits_for_its_credential_at_each_hop():
    boards, writer = in_a_line(6), Peer(40)
    first = boards.peers[0]
    shown = WritersShown((writer.credential,))
    boards.carry(first, first.board.receive(writer.peer, writer.peer, shown, boards.now))
    push(boards, writer, first, segment(writer, "a"))
    assert all(have(boards, "a"))


def test_parked_writes_are_limited_and_anti_entropy_brings_the_rest(monkeypatch):
    monkeypatch.setattr(remote_writes, "PARKED_BYTES", 1000)
    boards, writer = in_a_line(4), Peer(40)
    first, second = boards.peers[:2]
    shown = WritersShown((writer.credential,))
    boards.carry(first, first.board.receive(writer.peer, writer.peer, shown, boards.now))
    push(boards, writer, first, *[segment(writer, f"k{it}", it) for it in range(1, 6)])
    assert [boards.value(second, f"k{it}") for it in range(1, 6)] == [None, None, None, 1, 1]
    boards.wait(2)
    assert boards.are_equal


def test_an_outbound_only_peer_does_not_forward(monkeypatch):
    boards = in_a_line(5)
    writer, _, behind_nat = boards.peers[:3]
    monkeypatch.setattr(behind_nat.board.pushes, "_is_outbound_only", lambda: True)
    push(boards, writer, boards.peers[1], segment(writer, "a"))
    assert have(boards, "a") == [False, True, True, False, False]


def test_evidence_of_a_fork_travels_between_neighbours():
    boards = in_a_line(9)
    forker, sent = boards.peers[0], watch(boards)
    push(boards, forker, boards.peers[1], segment(forker, "a"))
    push(boards, forker, boards.peers[2], segment(forker, "b"))
    assert {peer.board.forked for peer in boards.peers[1:]} == {(forker.peer,)}
    shown = [(sender, to) for sender, to, it in sent if isinstance(it, ForkShown)]
    assert all(to.peer in sender.overlay.neighbours() for sender, to in shown)


def test_only_an_unused_leaf_gets_batches():
    boards = in_a_line(6)
    writer, parent, leaf = boards.peers[0], boards.peers[-2], boards.peers[-1]
    boards.tell(writer, CopyUsed())
    sent = watch(boards, lambda sender, to, _: (sender, to) == (writer, leaf))
    for number in range(BUSY_RATE + 5):
        boards.put(writer, "load", number)
    assert [(one, to) for one, to, it in sent if isinstance(it, AskBatches)] == [(leaf, parent)]
    boards.put(writer, "a", 1)
    assert have(boards, "a") == [True] * 5 + [False]
    boards.wait(BATCH_NS / SECOND_NS)
    assert all(have(boards, "a"))
    for number in range(BUSY_RATE):
        boards.put(writer, "b", number)
    assert boards.value(leaf, "b") != BUSY_RATE - 1
    boards.tell(leaf, CopyUsed())
    assert boards.value(leaf, "b") == BUSY_RATE - 1


def test_slow_peers_batch_a_few_writes_already_and_compare_less_often():
    def counted(patience_ns):
        boards = in_a_line(6)
        for peer in boards.peers:
            peer.overlay.patience_ns = patience_ns
        sent = watch(boards)
        for number in range(50):
            boards.put(boards.peers[0], "a", number)
            boards.wait(0.1)
        kinds = Counter(type(it) for _, _, it in sent)
        boards.wait(BATCH_NS / SECOND_NS)
        assert {boards.value(peer, "a") for peer in boards.peers} == {49}
        return kinds

    healthy, slow = counted(0), counted(2 * SECOND_NS)
    assert not healthy[AskBatches]
    assert slow[AskBatches]
    assert slow[ShortDigest] < healthy[ShortDigest] / 4
