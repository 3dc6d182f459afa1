"""When a restart uses up a chain, whom it asks, and what happens at the limits on chains."""

import pytest

from protocols.blackboard.commands import Edit
from protocols.blackboard.events import TOO_MANY_CHAINS, BoardWritten, GenerationBegun
from protocols.blackboard.log import chains
from protocols.blackboard.messages import AskOwn, Own
from protocols.blackboard.writes import restart_check
from protocols.errors import Refused
from protocols.neighbours import Everybody
from protocols.wire import encode
from tests.support.protocols.boards import Boards, told


def restart(boards, peer, *others, disk=None):
    """Kills a peer, so that it notices nothing before, and starts it among these others."""
    peer.restart(boards.now, disk)
    boards.meet(peer, *others)
    boards.wait(2.1)


def asked_by(boards):
    asked = []
    boards.loses = lambda _, to, message: isinstance(message, AskOwn) and asked.append(to)
    return asked


@pytest.mark.parametrize("count", [2, 4])
@pytest.mark.parametrize("is_checkpointed", [False, True])
def test_restarts_while_a_member_is_gone_use_up_no_chain(count, is_checkpointed):
    boards = Boards(count)
    one, *others, gone = boards.peers
    boards.put(gone, "hello", 1)
    boards.put(one, "a", 0)
    boards.part(gone)
    for number in range(5):
        disk = [encode(each) for each in one.board.snapshot()] if is_checkpointed else None
        restart(boards, one, *others, disk=disk)
        boards.put(one, "a", number)
    assert len(one.board.prefixes()) == 2
    boards.meet(*boards.peers)
    boards.wait(5)
    assert [boards.value(peer, "a") for peer in boards.peers] == [4] * count


def test_a_member_that_goes_while_a_peer_is_down_costs_one_chain():
    boards = Boards(3)
    one, two, _ = boards.peers
    boards.put(one, "a", 0)
    for number in range(4):
        restart(boards, one, two)
        boards.put(one, "a", number)
    assert len(one.board.prefixes()) == 2


@pytest.mark.parametrize("is_at_limit", [False, True])
def test_a_mesh_that_starts_slowly_uses_up_no_chain(monkeypatch, is_at_limit):
    boards = Boards(3)
    one, two, three = boards.peers
    boards.put(one, "a", 0)
    restart(boards, one, two)
    boards.wait(100)
    if is_at_limit:
        monkeypatch.setattr(chains, "GENERATIONS_LIMIT", 1)
        with pytest.raises(Refused, match="OverQuota"):
            boards.put(one, "a", 1)
    with pytest.raises(Refused):
        boards.write(one, Edit("default/a", "increment", encode(1)))
    boards.meet(one, three)
    boards.put(one, "a", 1)
    assert len(one.board.prefixes()) == 1


def test_lost_ops_that_come_back_unasked_end_the_generation():
    boards = Boards(2)
    one, two = boards.peers
    boards.put(one, "a", 1)
    boards.part(two)
    copy = list(one.disk)
    boards.meet(one, two)
    boards.put(one, "a", 2)
    boards.part(two)
    boards.loses = lambda _, __, message: isinstance(message, Own)
    restart(boards, one, two, disk=copy)
    assert [it.after for it in told(one, GenerationBegun)] == [2]


def test_a_member_that_has_come_back_is_waited_for_again():
    boards = Boards(3)
    one, two, three = boards.peers
    boards.put(one, "a", 1)
    boards.part(three)
    boards.meet(*boards.peers)
    copy = list(one.disk)
    boards.loses = lambda sender, receiver, _: two in (sender, receiver)
    boards.put(one, "a", 2)
    boards.loses = lambda sender, receiver, _: three in (sender, receiver)
    restart(boards, one, two, disk=copy)
    boards.put(one, "a", 3)
    assert told(one, GenerationBegun)


def test_a_copy_from_the_first_moments_of_a_start_still_names_the_recipients():
    boards = Boards(3)
    one, two, three = boards.peers
    boards.put(one, "a", 1)
    one.restart(boards.now)
    boards.meet(one, two)
    copy = list(one.disk)
    boards.meet(one, three)
    boards.put(one, "a", 2)
    boards.loses = lambda _, __, message: isinstance(message, Own) and message.last > 1
    restart(boards, one, disk=copy)
    boards.put(one, "a", 3)
    assert told(one, GenerationBegun)


def test_without_a_record_of_the_recipients_every_remembered_peer_must_answer():
    boards = Boards(3)
    one, two, gone = boards.peers
    one.disk_epoch = 0
    restart(boards, one, two, gone)
    boards.put(one, "a", 1)
    restart(boards, one, two, gone)
    assert not told(one, GenerationBegun)
    boards.part(gone)
    restart(boards, one, two)
    boards.put(one, "a", 2)
    assert told(one, GenerationBegun)


@pytest.mark.parametrize("epoch", [0, 1])
def test_a_restart_in_a_large_mesh_asks_only_neighbours(monkeypatch, epoch):
    monkeypatch.setattr(restart_check, "ASKED_LIMIT", 3)
    boards = Boards(6)
    one, *others = boards.peers
    one.overlay, one.disk_epoch = Everybody([peer.peer for peer in others[:2]]), epoch
    restart(boards, one, *others)
    boards.put(one, "a", 1)
    asked = asked_by(boards)
    restart(boards, one, *others)
    assert set(asked) == set(others[:2] if epoch else ())
    assert len(told(one, GenerationBegun)) == 1 - epoch


def test_a_lost_question_is_repeated_only_to_those_that_have_not_answered():
    boards = Boards(3)
    one, two, three = boards.peers
    boards.put(one, "a", 1)
    asked = []

    def loses(_, receiver, message):
        if isinstance(message, AskOwn):
            asked.append(receiver)
            return receiver is three and asked.count(three) < 3
        return False

    boards.loses = loses
    restart(boards, one, two, three)
    assert (asked.count(two), asked.count(three)) == (1, 3)
    assert not told(one, GenerationBegun)


def reboot(boards, peer):
    peer.disk_epoch += 1
    restart(boards, *dict.fromkeys((peer, *boards.peers)))


@pytest.mark.parametrize(
    ("limit", "text"),
    [
        ("GENERATIONS_LIMIT", "7 generations of writes, which"),
        ("KEPT_CHAINS_LIMIT", "7 generations"),
    ],
)
def test_a_write_that_needs_a_chain_beyond_a_limit_is_refused(monkeypatch, limit, text):
    monkeypatch.setattr(chains, limit, 8)
    boards = Boards(2)
    one, two = boards.peers
    for number in range(7):
        reboot(boards, one)
        boards.put(one, "a", number)
    boards.put(one, "a", "in the last chain")
    reboot(boards, one)
    with pytest.raises(Refused, match=f"OverQuota.*the limit of {text}"):
        boards.put(one, "a", "refused")
    assert [boards.value(peer, "a") for peer in (one, two)] == ["in the last chain"] * 2


def test_a_new_writer_beyond_the_limit_is_refused_and_earlier_ones_go_on(monkeypatch):
    monkeypatch.setattr(chains, "WRITERS_BEGUN_LIMIT", 1)
    boards = Boards(2)
    one, two = boards.peers
    boards.put(one, "a", 1)
    with pytest.raises(Refused, match="the limit of 1 peers that have ever written"):
        boards.put(two, "b", 1)
    reboot(boards, one)
    boards.put(one, "a", 2)
    assert boards.value(two, "a") == 2


def test_chains_that_are_begun_at_once_fit_and_a_member_without_room_says_so(monkeypatch):
    monkeypatch.setattr(chains, "KEPT_CHAINS_LIMIT", 8)
    boards = Boards(4)
    one, *others = boards.peers
    for number in range(6):
        reboot(boards, one)
        boards.put(one, "a", number)
    boards.loses = lambda _, receiver, __: receiver is not one
    requests = [boards.put(peer, f"b{number}", 1) for number, peer in enumerate(others)]
    assert [boards.value(one, f"b{number}") for number in range(3)] == [1, 1, None]
    assert one.board.freshness.why_stale == TOO_MANY_CHAINS
    assert not [it for it in told(others[2], BoardWritten) if it.request == requests[2]]
