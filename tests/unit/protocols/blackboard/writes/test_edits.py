"""What one change to one part costs does not grow with the parts of its key."""

import sys
from collections.abc import Callable
from types import FrameType

import pytest

from protocols.blackboard.commands import Edit, WriteBoard
from protocols.wire import encode
from tests.support.protocols.boards import Boards

FEW, MANY = 100, 3_000
KEY, POLICY = "default/k", "mesh/policies/default"


def calls_of(work: Callable[[], object]) -> int:
    """How many functions are called, Python's own too: the same at every run."""
    count = 0

    def hear(frame: FrameType, event: str, argument: object) -> None:
        nonlocal count
        count += event in ("call", "c_call")

    before = sys.getprofile()
    sys.setprofile(hear)
    try:
        work()
    finally:
        sys.setprofile(before)
    return count


def edits(action: str, first: int, count: int) -> list[Edit]:
    return [Edit(KEY, action, encode(number)) for number in range(first, first + count)]


def cost(action: str, parts: int, removed: int, **policy: object) -> int:
    """Of one more part, where there are so many, and so many removed ones are not collected."""
    boards = Boards(1)
    (peer,) = boards.peers
    peer.roles = ("policies", "curator")
    peer.restart(boards.now, [])
    if policy:
        boards.write(peer, Edit(POLICY, "put", encode(policy)))
    for start in range(0, removed, MANY):
        boards.write(peer, *edits(action, start, min(MANY, removed - start)))
    if removed:
        boards.write(peer, Edit(KEY, "delete"))
    boards.write(peer, *edits(action, removed, parts))
    write = WriteBoard(1, (Edit(KEY, action, encode("one more")),))
    return calls_of(lambda: peer.board.submit(write, boards.now))


@pytest.mark.parametrize(
    ("action", "policy"),
    [("add", {}), ("append", {}), ("add", {"roles": ["curator"]}), ("add", {"quota_bytes": 10**9})],
)
def test_a_part_is_added_without_a_look_at_the_others(
    action: str, policy: dict[str, object]
) -> None:
    assert cost(action, MANY, 0, **policy) < 1.2 * cost(action, FEW, 0, **policy)


@pytest.mark.parametrize("policy", [{}, {"history": FEW}])
def test_what_was_removed_and_not_collected_yet_costs_nothing(
    policy: dict[str, object], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("protocols.blackboard.writes.edits.CELLS_LIMIT", MANY)
    action = "append" if policy else "add"
    assert cost(action, FEW, MANY - 1, **policy) < 1.2 * cost(action, FEW, 1, **policy)
