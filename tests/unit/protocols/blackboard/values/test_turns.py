"""An abandoned write does not take effect after a newer one."""

from contextlib import nullcontext

import pytest

from protocols.blackboard.commands import Edit
from protocols.blackboard.events import BoardWritten
from protocols.blackboard.log.ops import (
    EARLIER_TURNS_LIMIT,
    RETRIES_LIMIT,
    STEP_MARKS_LIMIT,
    Attempt,
    Turn,
)
from protocols.blackboard.messages import Delta, Push
from protocols.board_view import Extent
from protocols.errors import Refused
from protocols.wire import encode
from tests.support.protocols.boards import Boards, told

KEY = "default/k"
FIRST, SECOND = Turn(b"client", 1, True), Turn(b"client", 2, True)
OLD, NEW = Edit(KEY, "put", encode("old")), Edit(KEY, "put", encode("new"))
DELETE = Edit(KEY, "delete")


@pytest.mark.parametrize("is_cut_off", [False, True])
@pytest.mark.parametrize("next_turn", [SECOND, Turn(b"other", 1, True), None])
@pytest.mark.parametrize(
    ("old", "new", "wanted"),
    [
        (OLD, NEW, "new"),
        (OLD, DELETE, None),
        (DELETE, NEW, "new"),
        (OLD, Edit(KEY, "put", encode("brief"), ttl_ms=1), None),
        (Edit(KEY, "add", encode(1)), Edit(KEY, "remove", encode(1)), None),
        (Edit(KEY, "set", encode(1), "f"), Edit(KEY, "set", encode(2), "f"), {"f": 2}),
    ],
)
def test_an_abandoned_try_loses(old, new, wanted, next_turn, is_cut_off):
    boards = Boards(2)
    frozen, other = boards.peers
    boards.loses = lambda *_: is_cut_off
    boards.write(other, old, turn=FIRST)
    boards.write(other, new, turn=next_turn)
    boards.wait(1)
    version = other.board.key_versions.version(KEY, Extent(), boards.wall_ms)
    request = boards.write(frozen, old, turn=FIRST)
    boards.loses = lambda *_: False
    for _ in range(90):
        boards.wait(1)
        assert boards.value(other, "k") == wanted
    assert other.board.key_versions.version(KEY, Extent(), boards.wall_ms).digest == version.digest
    frozen.restart(boards.now)
    assert boards.value(frozen, "k") == wanted
    assert [each.request for each in told(frozen, BoardWritten)] == [request]
    assert [len(peer.board.replica) for peer in boards.peers] == [wanted is not None] * 2


def test_a_tombstone_waits_for_a_late_put_that_is_on_its_way():
    boards = Boards(2)
    frozen, other = boards.peers
    boards.loses = lambda sender, _, message: sender is frozen and isinstance(message, Push | Delta)
    boards.write(frozen, OLD, turn=FIRST)
    boards.loses, loses = (lambda *_: True), boards.loses
    boards.write(other, DELETE, turn=SECOND)
    boards.loses = loses
    boards.wait(15)
    assert boards.value(frozen, "k") is None
    assert len(other.board.replica) == 1


def test_a_task_may_write_again_after_somebody_else_but_not_after_the_next_task():
    boards = Boards(1)
    (peer,) = boards.peers
    task = Turn(b"reaction", 1, False)
    for edit, turn in (OLD, task), (DELETE, FIRST), (OLD, task):
        boards.write(peer, edit, turn=turn)
    assert boards.value(peer, "k") == "old"
    boards.write(peer, NEW, turn=Turn(b"reaction", 2, False))
    boards.write(peer, OLD, Edit("default/more", "put", encode(1)), turn=task)
    assert (boards.value(peer, "k"), boards.value(peer, "more")) == ("new", 1)


@pytest.mark.parametrize(("beyond", "wanted"), [(0, "new"), (1, "old")])
def test_a_cell_remembers_a_limited_number_of_sources(beyond, wanted):
    boards = Boards(1)
    (peer,) = boards.peers
    boards.write(peer, OLD, turn=FIRST)
    for source in range(EARLIER_TURNS_LIMIT + beyond):
        boards.write(peer, NEW, turn=Turn(bytes([source]), 1, True))
    boards.write(peer, OLD, turn=FIRST)
    assert boards.value(peer, "k") == wanted


@pytest.mark.parametrize(("beyond", "wanted"), [(0, "new"), (1, "old")])
def test_a_cell_remembers_its_last_steps_beside_its_sources(beyond, wanted):
    boards = Boards(2)
    peer, other = boards.peers
    boards.write(peer, DELETE, turn=FIRST)
    for source in range(EARLIER_TURNS_LIMIT - 1):
        boards.write(peer, NEW, turn=Turn(bytes([source]), 1, True))
    boards.write(peer, OLD, step=b"step")
    for step in range(STEP_MARKS_LIMIT - 1 + beyond):
        boards.write(peer, NEW, step=b"step %d" % step)
    boards.wait(1)
    boards.write(other, OLD, step=b"step")
    boards.write(other, DELETE, turn=FIRST)
    assert boards.value(other, "k") == wanted


@pytest.mark.parametrize("turn", [None, Turn(b"reaction", 1, False)])
@pytest.mark.parametrize("editor", [{}, {"turn": SECOND}, {"step": b"other"}])
@pytest.mark.parametrize(
    ("old", "new", "wanted"),
    [
        (OLD, NEW, "new"),
        (OLD, DELETE, None),
        (OLD, None, "old"),
        (DELETE, NEW, "new"),
        (Edit(KEY, "add", encode(1)), Edit(KEY, "remove", encode(1)), None),
        (Edit(KEY, "set", encode(1), "f"), Edit(KEY, "set", encode(2), "f"), {"f": 2}),
    ],
)
def test_a_step_that_is_repeated_beyond_a_split_loses_to_an_edit_of_its_first_try(
    old, new, wanted, editor, turn
):
    boards = Boards(2)
    first, second = boards.peers
    boards.loses = lambda *_: True
    boards.write(first, old, step=b"step", turn=turn, attempt=Attempt(b"task", 1, 1))
    if new is not None:
        boards.write(first, new, **editor)
    boards.wait(1)
    boards.write(second, old, step=b"step", turn=turn, attempt=Attempt(b"task", 2, 2))
    boards.loses = lambda *_: False
    for _ in range(45):
        boards.wait(1)
        assert boards.value(first, "k") == wanted
    second.restart(boards.now)
    assert boards.value(second, "k") == wanted
    assert [len(peer.board.replica) for peer in boards.peers] == [wanted is not None] * 2


def test_a_try_is_told_from_an_inherited_mark():
    boards = Boards(1)
    (peer,) = boards.peers
    boards.write(peer, OLD, step=b"one")
    boards.write(peer, OLD, NEW, step=b"two")
    ((op, _),) = peer.board.replica.live()
    assert op.earlier == (Turn(b"two", 0, False), Turn(b"one", 0, True))


@pytest.mark.parametrize("is_cut_off", [False, True])
@pytest.mark.parametrize(("action", "wanted"), [("increment", 2), ("append", [2]), ("add", [2])])
def test_an_abandoned_delete_leaves_what_was_added_since(action, wanted, is_cut_off):
    boards = Boards(2)
    frozen, other = boards.peers
    boards.write(other, Edit(KEY, action, encode(1)))
    boards.loses = lambda *_: is_cut_off
    boards.write(other, DELETE, turn=FIRST)
    boards.write(other, Edit(KEY, action, encode(2)))
    boards.write(frozen, DELETE, turn=FIRST)
    boards.loses = lambda *_: False
    boards.wait(20)
    assert [boards.value(peer, "k") for peer in boards.peers] == [wanted] * 2


def test_writes_that_overtook_each_other_count_whatever_is_beside_them():
    boards = Boards(3)
    one, two, three = boards.peers
    boards.loses = lambda *_: True
    tries = [FIRST, Turn(b"other", 1, True)]
    for peer, turns in (one, tries), (two, tries[::-1]):
        for turn in turns:
            boards.write(peer, NEW, turn=turn)
    boards.write(three, DELETE, turn=Turn(b"third", 1, True))
    boards.loses = lambda *_: False
    boards.wait(20)
    assert [boards.value(peer, "k") for peer in boards.peers] == ["new"] * 3


@pytest.mark.parametrize("is_cut_off", [False, True])
@pytest.mark.parametrize(
    ("began_ms", "retries", "wanted"),
    [(10, 0, "new"), (10, RETRIES_LIMIT, "new"), (10, RETRIES_LIMIT + 1, "old"), (30, 0, "old")],
)
def test_a_put_loses_to_a_later_attempt_that_is_remembered(began_ms, retries, wanted, is_cut_off):
    boards = Boards(2)
    replaced, other = boards.peers
    boards.loses = lambda *_: is_cut_off
    boards.write(other, NEW, attempt=Attempt(b"task", 2, 20))
    for number in range(retries):
        boards.write(other, NEW, attempt=Attempt(b"first%d" % number, 1, 40))
        boards.write(other, NEW, attempt=Attempt(b"retry%d" % number, 2, 40))
    boards.wait(1)
    boards.write(replaced, OLD, attempt=Attempt(b"task", 1, began_ms))
    boards.loses = lambda *_: False
    boards.wait(30)
    replaced.restart(boards.now)
    assert [boards.value(peer, "k") for peer in boards.peers] == [wanted] * 2


REPLACED, SUCCESSOR = Attempt(b"task", 1, 10), Attempt(b"task", 2, 20)
OWN_FIELD, OTHER_FIELD = (Edit(KEY, "set", encode(1), name) for name in "fg")
COUNT = Edit(KEY, "increment", encode(1))


@pytest.mark.parametrize(
    ("writes", "edit", "is_refused", "wanted"),
    [
        ([(0, OLD, REPLACED)], DELETE, False, None),
        ([], DELETE, False, None),
        ([(0, COUNT, None)], DELETE, False, None),
        ([(0, OLD, REPLACED), (1, NEW, SUCCESSOR)], DELETE, False, "new"),
        ([(0, OLD, REPLACED)], NEW, True, "old"),
        ([(0, OLD, None)], DELETE, True, "old"),
        ([(1, COUNT, None)], DELETE, True, 1),
        ([(0, OWN_FIELD, REPLACED), (1, OTHER_FIELD, None)], DELETE, True, {"f": 1, "g": 1}),
        (
            [(0, OWN_FIELD, REPLACED), (1, OTHER_FIELD, None)],
            Edit(KEY, "unset", field="f"),
            False,
            {"g": 1},
        ),
    ],
)
def test_a_replaced_attempt_removes_only_its_own_writes(writes, edit, is_refused, wanted):
    boards = Boards(2)
    for peer, earlier, attempt in writes:
        boards.write(boards.peers[peer], earlier, attempt=attempt)
        boards.wait(1)
    with pytest.raises(Refused, match="taken over") if is_refused else nullcontext():
        boards.write(boards.peers[0], edit, attempt=REPLACED, is_replaced=True)
    boards.wait(1)
    assert [boards.value(peer, "k") for peer in boards.peers] == [wanted] * 2
