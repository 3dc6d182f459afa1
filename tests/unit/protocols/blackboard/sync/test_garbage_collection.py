"""What is collected, and how peers that were away come to hold the same again."""

from collections.abc import Iterable

import msgspec
import pytest

from protocols.blackboard.commands import Edit
from protocols.blackboard.events import PeerReset
from protocols.blackboard.messages import (
    AskDelta,
    AskSketch,
    BoardDigest,
    Delta,
    Frontier,
    FrontierShown,
    Push,
    SignaturesShown,
    Sketch,
)
from protocols.blackboard.parameters import BoardParameters
from protocols.blackboard.records import ProposalSigned
from protocols.blackboard.sync import anti_entropy, garbage_collection, repair
from protocols.blackboard.sync.statements import FRONTIER_DOMAIN
from protocols.effects import Effect, Persist, Send
from protocols.machine import SECOND_NS
from protocols.wire import encode
from tests.support.protocols.boards import WALL_S, Boards, Peer, pushed, revoke, told
from tests.support.protocols.members import down, up


def test_a_put_that_a_delete_did_not_know_reads_the_same_whoever_has_collected_the_delete() -> None:
    boards = Boards(4)
    one, two, three, gone = boards.peers
    # Only the third peer hears of a put before its writer leaves.
    boards.loses = lambda _, receiver, message: receiver is not three
    boards.put(gone, "a", "unseen")
    boards.wait(0.01)
    boards.loses = lambda sender, _, message: sender is three and isinstance(message, Push | Delta)
    boards.write(one, Edit("default/a", "delete"))
    boards.part(gone)
    boards.peers.remove(gone)
    for peer in boards.peers:
        boards.carry(peer, peer.board.submit(down(gone.peer, "left"), boards.now))
    boards.wait(30)
    assert [len(list(peer.board.replica.live())) for peer in (one, two)] == [0, 0]
    boards.loses = lambda *_: False
    boards.wait(30)
    assert [boards.value(peer, "a") for peer in boards.peers] == ["unseen"] * 3
    assert all(len(list(peer.board.replica.live())) == 1 for peer in boards.peers)


def test_a_put_by_a_late_clock_after_a_delete_was_collected_shows_everywhere() -> None:
    boards = Boards(3)
    one, two, three = boards.peers
    boards.put(one, "a", 1)
    boards.wait(5)
    boards.write(one, Edit("default/a", "delete"))
    boards.loses = lambda _, receiver, message: (
        receiver is three and isinstance(message, SignaturesShown)
    )
    boards.wait(5)
    assert [len(list(peer.board.replica.live())) for peer in boards.peers] == [0, 0, 1]
    boards.wall_s -= 30
    boards.wait(0)
    boards.put(two, "a", "new")
    assert [boards.value(peer, "a") for peer in boards.peers] == ["new"] * 3


def test_an_expired_write_is_collected_and_a_concurrent_one_shows_everywhere() -> None:
    boards = Boards(3)
    one, two, _ = boards.peers
    boards.loses = lambda *_: True
    boards.put(one, "a", "did not know of the other")
    boards.wait(0.1)
    boards.write(two, Edit("default/a", "put", encode("brief"), ttl_ms=5_000))
    boards.loses = lambda *_: False
    boards.wait(2)
    assert [boards.value(peer, "a") for peer in boards.peers] == ["brief"] * 3
    for seconds in (4, 100):
        boards.wait(seconds)
        shown = [boards.value(peer, "a") for peer in boards.peers]
        assert shown == ["did not know of the other"] * 3
    boards.write(one, Edit("default/a", "delete"))
    boards.wait(15)
    assert all(list(peer.board.replica.live()) == [] for peer in boards.peers)


def test_a_tombstone_goes_when_everybody_has_it_and_nothing_comes_back() -> None:
    boards = Boards(3)
    one, two, _ = boards.peers
    boards.put(one, "a", 1)
    old = pushed(boards)
    boards.write(two, Edit("default/a", "delete"))
    assert all(len(list(peer.board.replica.live())) == 1 for peer in boards.peers)
    boards.wait(15)
    assert all(list(peer.board.replica.live()) == [] for peer in boards.peers)
    for peer in boards.peers[1:]:
        boards.carry(peer, peer.board.receive(one.peer, one.peer, old, boards.now))
        assert boards.value(peer, "a") is None


def test_a_tombstone_stays_while_a_member_may_lack_it() -> None:
    boards = Boards(3)
    boards.put(boards.peers[0], "a", 1)
    boards.wait(5)
    boards.part(boards.peers[2])
    boards.write(boards.peers[0], Edit("default/a", "delete"))
    boards.wait(10)
    assert len(list(boards.peers[0].board.replica.live())) == 1


def test_a_member_that_left_while_a_peer_was_down_is_not_in_that_peers_majority() -> None:
    boards = Boards(4)
    one, two, three, four = boards.peers
    boards.put(one, "a", 1)
    boards.wait(5)
    for gone in (one, two, four):
        boards.part(gone)
    boards.peers = [one, three]
    one.restart(boards.now)
    boards.meet(one, three)
    for peer in boards.peers:
        for gone in (two, four):
            boards.carry(peer, peer.board.submit(down(gone.peer, "left"), boards.now))
    boards.write(three, Edit("default/a", "delete"))
    boards.wait(25)
    assert [len(list(peer.board.replica.live())) for peer in boards.peers] == [0, 0]


def test_who_restarts_with_an_earlier_clock_holds_no_tombstone_up() -> None:
    boards = Boards(3)
    one, two, _ = boards.peers
    boards.wall_s += 86_400
    boards.wait(0)
    boards.put(two, "b", 1)
    boards.wait(10)
    boards.wall_s -= 86_400
    boards.wait(0)
    boards.part(two)
    two.restart(boards.now, [encode(each) for each in two.board.snapshot()])
    boards.meet(*boards.peers)
    boards.put(one, "a", 1)
    boards.write(one, Edit("default/a", "delete"))
    boards.wait(60)
    assert [len(list(peer.board.replica.live())) for peer in boards.peers] == [1, 1, 1]


@pytest.mark.parametrize("disk", ["none", "journal", "snapshot"])
def test_a_peer_that_is_alone_before_the_others_have_stated_anything_collects_nothing(
    disk: str,
) -> None:
    boards = Boards(3)
    one, two, three = boards.peers
    boards.loses = lambda sender, receiver, message: isinstance(message, SignaturesShown)
    boards.put(one, "a", 1)
    boards.write(one, Edit("default/a", "delete"))
    boards.part(two)
    boards.part(three)
    if disk != "none":
        held = one.disk if disk == "journal" else [encode(each) for each in one.board.snapshot()]
        one.restart(boards.now, held)
    boards.wait(10)
    boards.put(one, "b", 1)
    boards.wait(10)
    assert len(list(one.board.replica.live())) == 2


def test_a_peer_that_was_away_beyond_the_horizon_is_reset_and_keeps_what_only_it_has() -> None:
    boards = Boards(4)
    one, two, _three, four = boards.peers
    boards.put(one, "a", 1)
    boards.put(one, "b", 1)
    boards.wait(5)
    boards.part(four)
    boards.put(four, "c", "only here")
    boards.write(two, Edit("default/a", "delete"))
    boards.wait(40)
    assert list(one.board.replica.live()) != []
    boards.loses = lambda sender, _, message: (
        sender is four and isinstance(message, Delta) and not told(four, PeerReset)
    )
    boards.meet(*boards.peers)
    boards.wait(40)
    (reset,) = told(four, PeerReset)
    assert isinstance(reset, PeerReset)
    assert len(reset.agreed_by) >= 2
    assert reset.reapplied == 1
    for peer in boards.peers:
        assert boards.value(peer, "a") is None
        assert boards.value(peer, "c") == "only here"
    assert boards.are_equal
    # It cannot account for what the tombstone hid either, and says so to whoever asks it.
    assert {each.writer for each in four.board.digest().floor} >= {one.peer, two.peer}


@pytest.mark.parametrize("by", ["a lost message", "a cut", "a restart"])
def test_a_reset_that_was_interrupted_begins_again(by: str) -> None:
    boards = Boards(2)
    one, late = boards.peers
    boards.put(one, "a", 1)
    boards.wait(5)
    copy = list(late.disk)
    boards.write(one, Edit("default/a", "delete"))
    boards.put(one, "b", 2)
    boards.wait(15)
    assert len(list(one.board.replica.live())) == 1
    boards.part(late)
    late.restart(boards.now, copy)
    # It is told all that is new, and not what else there is.
    boards.loses = lambda sender, receiver, message: isinstance(message, Sketch)
    boards.meet(one, late)
    boards.wait(4)
    assert boards.value(late, "b") == 2
    if by != "a lost message":
        boards.part(late)
    if by == "a restart":
        late.restart(boards.now)
    boards.loses = lambda *_: False
    boards.meet(one, late)
    boards.wait(60)
    assert [boards.value(peer, "a") for peer in boards.peers] == [None, None]
    assert boards.are_equal
    assert len(told(late, PeerReset)) == 1


@pytest.mark.parametrize("slice_ops", [1, 256])
def test_what_a_reset_dropped_stays_away_after_a_restart(
    monkeypatch: pytest.MonkeyPatch, slice_ops: int
) -> None:
    monkeypatch.setattr(repair, "COLLECTED_LIMIT", slice_ops)
    boards = Boards(2)
    one, late = boards.peers
    boards.put(one, "a", 1)
    boards.wait(5)
    copy = list(late.disk)
    boards.write(one, Edit("default/a", "delete"))
    boards.put(one, "b", 1)
    boards.put(one, "b", 2)
    boards.wait(15)
    boards.part(late)
    late.restart(boards.now, copy)

    def loses(sender: Peer, receiver: Peer, message: msgspec.Struct) -> bool:
        if isinstance(message, AskSketch) and boards.value(one, "b") == 2:
            # What it was just told is superseded, and it does not hear of that yet.
            assert boards.value(late, "b") == 2
            boards.put(one, "b", 3)
        return isinstance(message, Push)

    boards.loses = loses
    boards.meet(one, late)
    boards.wait(0.5)
    assert len(told(late, PeerReset)) == 1
    assert late.live() == {}
    late.restart(boards.now)
    assert late.live() == {}


def test_more_than_one_reset_can_count_as_known_is_left_to_the_next(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(anti_entropy, "LEFT_OUT_LIMIT", 2)
    boards = Boards(2)
    one, late = boards.peers
    for name in "abcdef":
        boards.put(one, name, 1)
    boards.wait(5)
    copy = list(late.disk)
    for name in "abcde":
        boards.write(one, Edit(f"default/{name}", "delete"))
        boards.put(one, f"{name}2", 2)
    boards.wait(15)
    boards.part(late)
    late.restart(boards.now, copy)
    boards.meet(one, late)
    boards.wait(60)
    assert boards.are_equal
    assert len(late.live()) == 6
    assert late.board.prefixes() == one.board.prefixes()
    assert len(told(late, PeerReset)) == 3


@pytest.mark.parametrize("gone", ["dead", "revoked"])
def test_a_peer_that_returns_to_the_rest_of_its_mesh_is_reset_to_their_state(gone: str) -> None:
    boards = Boards(10)
    one, two, late, *others = boards.peers
    boards.put(one, "a", 1)
    boards.wait(5)
    boards.part(late)
    boards.write(one, Edit("default/a", "delete"))
    boards.wait(40)
    assert not list(one.board.replica.live())
    for other in others:
        boards.part(other)
        if gone == "revoked":
            for peer in (one, two, late):
                revoke(peer.trust, other.peer)
    boards.put(two, "b", 2)
    boards.meet(one, two, late)
    boards.wait(100)
    assert boards.value(late, "a") is None
    assert boards.value(late, "b") == 2


def test_who_was_down_while_most_of_its_mesh_left_is_reset_to_the_rest() -> None:
    boards = Boards(10, BoardParameters(horizon_ms=200_000, frontier_interval_ns=SECOND_NS))
    one, two, late, *others = boards.peers
    boards.put(one, "a", 1)
    boards.wait(10)
    disk, image = list(late.disk), late.store.copy()
    for gone in (late, *others):
        boards.part(gone)
    boards.peers = [one, two]
    for peer in boards.peers:
        for gone in others:
            boards.tell(peer, down(gone.peer, "left"))
    boards.write(one, Edit("default/a", "delete"))
    boards.wait(220)
    assert not list(one.board.replica.live())
    late.store.restore(image)
    late.restart(boards.now, disk)
    boards.peers.append(late)
    boards.meet(*boards.peers)
    boards.wait(100)
    assert boards.value(late, "a") is None


def test_who_returns_after_the_horizon_is_not_reset_by_the_first_that_it_meets() -> None:
    boards = Boards(5)
    one, late, liar, *_ = boards.peers
    boards.put(one, "a", 1)
    boards.wait(5)
    boards.part(late)
    boards.wait(40)
    late.absorb(late.board.submit(up(liar.peer), boards.now))

    def say(message: msgspec.Struct) -> list[msgspec.Struct]:
        answers = late.absorb(late.board.receive(liar.peer, liar.peer, message, boards.now))
        return [answer for _, answer in answers]

    far = tuple(msgspec.structs.replace(x, prefix=1 << 40) for x in one.board.digest().vector)
    body = encode(Frontier(liar.peer, 1 << 50, far, far, bytes(16)))
    # It says that all was collected, and then that it has nothing.
    lie = BoardDigest(far, far, bytes(16), False)
    shown = FrontierShown(body, liar.keyring.sign(FRONTIER_DOMAIN, body))
    for want in (*say(lie), *say(shown), *say(lie)):
        if isinstance(want, AskDelta):
            for ask in say(Delta(want.session, (), (), False, ())):
                if isinstance(ask, AskSketch):
                    say(Sketch(ask.session, 0, bytes(16 * ask.count)))
    boards.loses = lambda *_: True
    boards.wait(2)
    assert told(late, PeerReset) == []
    assert boards.value(late, "a") == 1


def test_a_floor_that_one_liar_states_resets_nobody() -> None:
    boards = Boards(4)
    one, two, *_ = boards.peers
    boards.put(one, "a", 1)
    vector = tuple(
        msgspec.structs.replace(each, prefix=1 << 40) for each in one.board.digest().vector
    )
    lie = BoardDigest(vector, vector, bytes(16), True)
    boards.carry(two, two.board.receive(one.peer, one.peer, lie, boards.now))
    boards.wait(5)
    assert told(two, PeerReset) == []
    assert boards.value(two, "a") == 1


def test_a_frontier_is_synced_to_disk_before_it_is_announced(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    synced: dict[bytes, bool] = {}
    absorb = Peer.absorb

    def look(peer: Peer, effects: Iterable[Effect]) -> list[tuple[bytes, msgspec.Struct]]:
        step = list(effects)
        for effect in step:
            if isinstance(effect, Persist) and isinstance(effect.record, ProposalSigned):
                synced[peer.peer] = effect.sync
            if isinstance(effect, Send) and isinstance(effect.message, SignaturesShown):
                assert all(synced[each.signer] for each in effect.message.signatures)
        return absorb(peer, step)

    monkeypatch.setattr(Peer, "absorb", look)
    boards = Boards(2)
    boards.put(boards.peers[0], "a", 1)
    boards.write(boards.peers[0], Edit("default/a", "delete"))
    boards.wait(5)
    assert len(synced) >= 2


def test_a_statement_that_its_author_did_not_sign_is_blamed() -> None:
    boards = Boards(2)
    one, two = boards.peers
    boards.put(one, "a", 1)
    far = tuple(msgspec.structs.replace(each, prefix=9) for each in one.board.digest().vector)
    bent = FrontierShown(encode(Frontier(one.peer, 1, far, far, bytes(16))), bytes(64))
    for message in (BoardDigest(far, far, bytes(16)), bent):
        two.absorb(two.board.receive(one.peer, one.peer, message, boards.now))
    assert two.blamed == [(one.peer, "a frontier with a wrong signature")]


def test_whose_credential_has_ended_holds_nothing_up_and_is_reset_when_it_is_readmitted() -> None:
    boards = Boards(4, BoardParameters(horizon_ms=10**12, frontier_interval_ns=SECOND_NS))
    one, two, *late = boards.peers
    boards.put(one, "a", 1)
    boards.wait(5)
    for peer in late:
        boards.part(peer)
        boards.put(peer, f"only at {peer.peer[0]}", 1)
    boards.renew(one, two, ends_s=5 * WALL_S)
    boards.write(one, Edit("default/a", "delete"))
    boards.wait(20)
    assert len(list(one.board.replica.live())) == 1
    one.restart(boards.now, [encode(each) for each in one.board.snapshot()])
    boards.meet(one, two)
    boards.wall_s += 2 * WALL_S
    boards.wait(20)
    assert [len(list(peer.board.replica.live())) for peer in (one, two)] == [0, 0]

    boards.renew(*late, ends_s=5 * WALL_S)
    boards.meet(*boards.peers)
    boards.wait(60)
    assert [boards.value(peer, "a") for peer in boards.peers] == [None] * 4
    assert all(len(peer.live()) == 2 for peer in boards.peers)
    assert boards.are_equal


def test_however_much_was_deleted_it_goes_soon(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(garbage_collection, "COLLECTED_LIMIT", 20)
    boards = Boards(3)
    one = boards.peers[0]
    keys = [f"default/{number}" for number in range(500)]
    boards.write(one, *(Edit(key, "put", encode(1)) for key in keys))
    boards.write(one, *(Edit(key, "delete") for key in keys))
    boards.wait(5)
    assert all(len(peer.board.replica) == 0 for peer in boards.peers)
