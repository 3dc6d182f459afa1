"""Following changes by a cursor: page after page, while more is written."""

import pytest

from protocols.blackboard.change_feed import ChangeFeed
from protocols.blackboard.commands import Edit
from protocols.blackboard.events import EntriesChanged
from protocols.blackboard.log.ops import PUT, Op
from protocols.blackboard.log.segments import NO_HEADER, op_hash, write_segment
from protocols.blackboard.store import Store
from protocols.blackboard.values import replica
from protocols.identity import Ed25519Keyring
from protocols.wire import encode
from tests.support.protocols.boards import MESH, Boards, told


@pytest.mark.parametrize("page", [1, 7, 100])
def test_pages_tell_each_key_as_it_is_once_its_last_change_was_told(page: int) -> None:
    boards = Boards(1)
    (one,) = boards.peers
    for number in range(60):
        boards.put(one, f"k{number}", 0)
    cursor, found, pages = b"", dict[str, int](), 0
    while True:
        changes, cursor, _ = one.board.changes("default/", cursor, page, 0)
        positions = [change.position for change in changes]
        assert positions == sorted(positions)
        for change in changes:
            assert change.entry is not None
            found[change.key] = change.entry.value[0]
        if len(changes) < page:
            break
        pages += 1
        if pages <= 20:
            boards.put(one, f"k{pages * 7 % 60}", pages)
    assert found == {f"default/k{number}": boards.value(one, f"k{number}") for number in range(60)}
    assert one.board.changes("default/", cursor, page, 0)[0] == []
    boards.put(one, "k3", 99)
    assert [each.key for each in one.board.changes("default/", cursor, page, 0)[0]] == [
        "default/k3"
    ]


@pytest.mark.parametrize(
    "edit",
    [
        Edit("default/k", "put", encode("brief"), ttl_ms=5_000),
        Edit("default/k", "add", encode("brief"), ttl_ms=5_000),
        Edit("default/k", "deposit", encode(4), half_life_ms=2_500),
    ],
    ids=["register", "set", "pheromone"],
)
def test_who_follows_is_told_of_an_end_as_of_a_delete(edit: Edit) -> None:
    boards = Boards(2)
    boards.write(boards.peers[0], edit)
    seen = [peer.board.changes("", b"", 9, boards.wall_ms) for peer in boards.peers]
    boards.wait(3)
    for peer, ((change,), cursor, _) in zip(boards.peers, seen, strict=True):
        assert change.entry is not None
        assert peer.board.changes("", cursor, 9, boards.wall_ms)[0] == []
    before = [len(told(peer, EntriesChanged)) for peer in boards.peers]
    boards.wait(3)
    for peer, count, (_, cursor, _) in zip(boards.peers, before, seen, strict=True):
        assert [each.keys for each in told(peer, EntriesChanged)[count:]] == [("default/k",)]
        (change,), _, _ = peer.board.changes("", cursor, 9, boards.wall_ms)
        assert (change.key, change.entry) == ("default/k", None)


def test_who_moves_to_another_peer_is_told_of_the_end_there() -> None:
    boards = Boards(2)
    one, other = boards.peers
    boards.write(one, Edit("default/k", "put", encode("brief"), ttl_ms=5_000))
    boards.put(one, "lasting", 1)
    cursor = one.board.cursor()
    boards.wait(6)
    changes, _, _ = other.board.changes("", cursor, 9, boards.wall_ms)
    assert [(each.key, each.entry) for each in changes] == [("default/k", None)]
    other.restart(boards.now)
    (again,), _, _ = other.board.changes("", cursor, 9, boards.wall_ms)
    assert (again.key, again.entry) == ("default/k", None)


def test_ends_of_what_was_written_over_are_forgotten() -> None:
    boards = Boards(1)
    (one,) = boards.peers
    for number in range(300):
        boards.write(one, Edit("default/k", "put", encode(number), ttl_ms=5_000 + number))
    boards.write(one, Edit("default/k", "put", encode("lasting")))
    before = len(told(one, EntriesChanged))
    boards.wait(10)
    assert len(told(one, EntriesChanged)) == before


def test_an_op_that_is_dropped_without_having_counted_hides_no_change(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(replica, "BESIDE_LIMIT", 1)
    keyring = Ed25519Keyring(b"w" * 32, MESH)
    store = Store(replica.Replica())

    def write(generation: int, keys: list[str]) -> list[bytes]:
        ops = [
            Op(keyring.peer, generation, at + 1, key, "register", b"", PUT, encode(at), (), 1)
            for at, key in enumerate(keys)
        ]
        encoded = [encode(op) for op in ops]
        segment = write_segment(keyring, generation, 1, NO_HEADER, encoded)
        store.keep(segment, list(zip(ops, encoded, strict=True)))
        return encoded

    feed = ChangeFeed(store, b"here")
    (set_aside,) = write(1, ["a/crowded"])
    write(2, ["a/crowded"])
    write(3, [f"a/{number}" for number in range(20)])
    cursor = feed.cursor()
    write(4, ["a/new"])
    store.drop(((keyring.peer, 1, 1, op_hash(set_aside)),))
    changes, _, _ = feed.changes("a/", cursor, 9, 0)
    assert [change.key for change in changes] == ["a/new"]
