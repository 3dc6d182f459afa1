"""Work that concerns a whole blackboard is spread over many steps, and still gets done."""

import msgspec
import pytest

from protocols.blackboard import expiries
from protocols.blackboard.commands import Edit
from protocols.blackboard.events import EntriesChanged, PeerReset
from protocols.blackboard.log import version_vectors
from protocols.blackboard.log.ops import decode_stored
from protocols.blackboard.messages import Delta
from protocols.blackboard.sync import anti_entropy, garbage_collection, repair
from protocols.blackboard.values import replica
from protocols.credentials import ROLE_PEER, ROLE_POLICIES
from protocols.errors import Refused
from protocols.machine import SECOND_NS, Now
from protocols.wire import encode
from tests.support.protocols.boards import QUICK, WALL_S, Boards

KEYS = [f"docs/{number:02}" for number in range(20)]
PORTION = 3


@pytest.fixture
def boards(monkeypatch):
    for module, name in (
        (expiries, "EXPIRIES_LIMIT"), (expiries, "SPANS_LIMIT"), (replica, "PORTION_OPS"),
        (repair, "SLICE"), (repair, "COLLECTED_LIMIT"), (garbage_collection, "COLLECTED_LIMIT"),
        (anti_entropy, "DELTA_BYTES"),
    ):  # fmt: skip
        monkeypatch.setattr(module, name, PORTION)
    made = Boards(3)
    made.peers[0].roles = (ROLE_PEER, ROLE_POLICIES)
    made.renew(made.peers[0], ends_s=3 * WALL_S)
    write_all(made, "put")
    return made


def write_all(boards, action, **more):
    boards.write(boards.peers[0], *[Edit(key, action, encode(1), **more) for key in KEYS])
    for peer in boards.peers:
        peer.told.clear()


def changed(peer):
    steps = [set(e.keys) & set(KEYS) for e in peer.told if isinstance(e, EntriesChanged)]
    assert max(map(len, steps)) == PORTION
    return sorted(set().union(*steps))


def test_expiry(boards):
    write_all(boards, "put", ttl_ms=10_000)
    boards.wait(11)
    assert changed(boards.peers[0]) == KEYS
    boards.wait(70)
    assert (changed(boards.peers[0]), len(boards.peers[0].board.replica)) == (KEYS, 0)


def test_a_new_policy_changes_every_mark_even_across_a_crash(boards):
    peer = boards.peers[0]
    boards.wait(6)
    before = set(peer.board.replica.marks("", 99))
    peer.restart(boards.now)
    boards.wait(3)
    assert set(peer.board.replica.marks("", 99)) == before
    boards.write(peer, Edit("mesh/policies/docs", "put", encode({"roles": ["curator"]})))
    peer.restart(boards.now)
    boards.wait(1)
    assert changed(peer) == KEYS
    assert not before & set(peer.board.replica.marks("", 99))


@pytest.mark.parametrize("spare", [0, 100])
def test_a_new_quota_holds_from_the_first_write(boards, spare):
    peer, refusals = boards.peers[0], []
    policy = {"quota_bytes": peer.board.replica.bytes + spare}
    boards.write(peer, Edit("mesh/policies/docs", "put", encode(policy)))
    for _ in KEYS:
        try:
            boards.write(peer, Edit("docs/z", "put", encode(1)))
            break
        except Refused as refusal:
            refusals.append(refusal)
    assert refusals[0].retry_after_ns
    assert (refusals[-1].kind == "OverQuota") == (not spare)
    assert bool(peer.board.read("docs/z", 0)) == bool(spare)
    peer.board.replica.check()


def test_a_delete_does_not_wait_until_a_new_quota_is_measured(boards):
    peer = boards.peers[0]
    boards.write(peer, Edit("mesh/policies/docs", "put", encode({"quota_bytes": 1500})))
    boards.write(peer, Edit(KEYS[0], "delete"), Edit(KEYS[-1], "delete"))
    boards.wait(1)
    peer.board.replica.check()
    with pytest.raises(Refused, match="OverQuota"):
        boards.write(peer, Edit("docs/more", "put", encode(1)))


def test_a_reset_by_pages_of_hashes_drops_only_what_was_deleted(boards, monkeypatch):
    monkeypatch.setattr(repair.Symbols, "difference", lambda *_: None)
    monkeypatch.setattr(repair, "SYMBOLS_LIMIT", repair.FIRST_SYMBOLS)
    monkeypatch.setattr(repair, "HASHES_PER_PAGE", PORTION)
    away = boards.peers[2]
    boards.wait(3)
    boards.part(away)
    boards.write(boards.peers[0], *[Edit(key, "delete") for key in KEYS[::2]])
    boards.wait(40)
    boards.meet(*boards.peers)
    boards.wait(30)
    assert sorted(away.live().values()) == KEYS[1::2]
    told = {key for each in away.told if isinstance(each, EntriesChanged) for key in each.keys}
    assert sorted(told) == KEYS[::2]


def test_a_reset(boards):
    away = boards.peers[2]
    boards.wait(3)
    boards.part(away)
    write_all(boards, "delete")
    boards.wait(40)
    boards.meet(*boards.peers)
    boards.wait(30)
    assert PeerReset in map(type, away.told)
    assert (changed(away), away.live()) == (KEYS, {})


def test_a_blackboard_with_many_gaps_arrives_although_that_takes_longer_than_a_session(monkeypatch):
    monkeypatch.setattr(version_vectors, "INTERVALS_LIMIT", 2)
    monkeypatch.setattr(anti_entropy, "DELTA_BYTES", 1)
    monkeypatch.setattr(anti_entropy, "LEAST_BYTES_PER_SECOND", 200)
    boards = Boards(2, msgspec.structs.replace(QUICK, session_ns=5 * SECOND_NS))
    writer, late = boards.peers
    boards.part(late)
    for key in KEYS:
        boards.put(writer, key, 1)
        boards.put(writer, key, 2)

    def delay(sender, receiver, message):
        if isinstance(message, Delta):
            boards.now = Now(boards.now.monotonic_ns + SECOND_NS, boards.now.wall_ns + SECOND_NS)
            late.absorb(late.board.wake(boards.now))

    boards.loses = delay
    boards.meet(writer, late)
    boards.wait(60)
    assert late.live() == writer.live()


def test_a_watcher_that_moves_hears_only_what_is_new(boards):
    one, other, _ = boards.peers
    cursor, pages = one.board.cursor(), []
    boards.put(one, "new", 1)
    while cursor != other.board.cursor():
        found, cursor, _ = other.board.changes("", cursor, 100, 0, PORTION)
        pages.append([change.key for change in found])
    assert pages == [[]] * 6 + [["default/new"]]


def test_an_extra_field_that_is_nested_too_deeply_does_not_stop_a_read(boards):
    op, _ = next(boards.peers[0].board.replica.live())
    nested = msgspec.Raw(b"\x91" * 100_000 + b"\xc0")
    assert decode_stored(encode([*msgspec.structs.astuple(op), nested])) == op
