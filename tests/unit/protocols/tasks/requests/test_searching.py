"""Tasks are looked up, listed, cancelled and redriven at any peer, whoever keeps them."""

import msgspec
import pytest

from protocols.errors import Refused
from protocols.identity import text_id
from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.tasks import commands, events, messages
from protocols.tasks.messages import REDRIVEN_LIMIT
from protocols.tasks.operations.cancel import SIGNED_TAG
from protocols.tasks.requests import scatter_gather
from protocols.tasks.search import lists
from protocols.wire import Signed, encode
from tests.support.protocols.members import down
from tests.support.tasks.listing import answer, listed, plain
from tests.support.tasks.mesh import Peer, failing, hanging, peer_id, spec

# Lists.


def test_any_peer_lists_the_tasks_of_all_the_newest_first() -> None:
    made = plain("a", "b", "c")
    ids = []
    for name in "abc":
        ids += made[name].submit(spec(value="secret"))
        made.run(20 * MILLISECOND_NS)
    for name in "abc":
        told = listed(made, name)
        assert [view.task for view in told.views] == ids[::-1]
        assert [view.leader for view in told.views] == [peer_id(each) for each in "cba"]
        assert not told.silent
        assert {bytes(view.value) for view in told.views} == {b"\xc0"}
    assert [view.task for view in listed(made, "b", limit=2).views] == ids[:0:-1]
    assert not listed(made, "b", states=("dead",)).views


def test_long_lists_come_in_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in (lists, scatter_gather):
        monkeypatch.setattr(module, "LISTED_LIMIT", 10)
    made = plain("a", "b", "c")
    for name in "bc":
        for _ in range(5):
            made[name].submit(*[spec()] * 5)
            made.run(MILLISECOND_NS)
    made.run(SECOND_NS)
    told = listed(made, "a", limit=50)
    assert len({view.task for view in told.views}) == 50
    assert (told.silent, told.left) == ((), 0)
    assert len([m for _, _, m in made.sent if isinstance(m, messages.TasksTold) and m.views]) == 6
    times = [view.accepted_wall_ns for view in told.views]
    assert times == sorted(times, reverse=True)
    few = listed(made, "a", limit=27)
    assert few.views == told.views[:27]
    assert few.left == 23


def test_pages_without_end_do_not_hold_a_list_up() -> None:
    made = plain("a", "b")
    (task,) = made["b"].submit(spec())
    made.run(20 * MILLISECOND_NS)
    view = msgspec.Raw(msgspec.msgpack.encode(made["b"].view(task)))
    made.drop = lambda sender, to, message: (
        isinstance(message, messages.TasksTold) and (sender.name == "b")
    )
    made["a"].command(commands.ListTasks(1, limit=9000))
    asked = next(m for _, _, m in made.sent if isinstance(m, messages.TasksWanted))
    for skip in range(19):
        made["a"].receive(made["b"], messages.TasksTold(asked.request, (view,), skip, 99))
        made.run(SECOND_NS)
    (told,) = made["a"].seen(events.TasksListed)
    assert told.silent == (peer_id("b"),)


def test_who_does_not_list_its_tasks_is_named() -> None:
    made = plain("a", "b")
    (task,) = made["b"].submit(spec())
    made.run(20 * MILLISECOND_NS)
    made.drop = lambda sender, to, message: sender.name == "c"
    made["a"].command(commands.ListTasks(1))
    made.run(1_900 * MILLISECOND_NS)
    assert not made["a"].seen(events.TasksListed)
    made.run(200 * MILLISECOND_NS)
    (told,) = made["a"].seen(events.TasksListed)
    assert [view.task for view in told.views] == [task]
    assert told.silent == (peer_id("c"),)


def test_a_lost_question_or_answer_is_repeated() -> None:
    made = plain("a", "b")
    (task,) = made["b"].submit(spec())
    made.run(20 * MILLISECOND_NS)
    lost: list[type] = []

    def drop(sender: Peer, to: Peer, message: msgspec.Struct) -> bool:
        kind = type(message)
        is_lost = kind in (messages.TasksWanted, messages.TasksTold) and lost.count(kind) < 1
        if is_lost and sender is not to:
            lost.append(kind)
        return is_lost and sender is not to

    made.drop = drop
    told = listed(made, "a")
    assert len(lost) == 2
    assert [view.task for view in told.views] == [task]
    assert not told.silent


def test_nobody_misses_a_peer_that_left() -> None:
    made = plain("a", "b")
    made["a"].command(down(made["c"].id, "left"))
    assert not listed(made, "a").silent


# Dead letters.


def test_dead_letters_are_redriven_from_any_peer() -> None:
    made = plain("a", "b", "c")
    for name in "abc":
        made[name].run = failing()
    dead = [made[name].submit(spec())[0] for name in "ab"]
    made.run(5 * SECOND_NS)
    assert [made[name].view(task).state for name, task in zip("ab", dead, strict=True)] == [
        "dead", "dead",
    ]  # fmt: skip
    command = commands.RedriveTasks(50, (*dead, "nothing"))
    told = answer(made, "c", command, events.TasksRedriven)
    assert sorted(told.tasks) == sorted(dead)
    assert told.refused == (("nothing", "not known here"),)
    assert not told.silent
    made.run(5 * SECOND_NS)
    every = commands.RedriveTasks(51, skill="echo")
    assert sorted(answer(made, "b", every, events.TasksRedriven).tasks) == sorted(dead)


def test_no_more_dead_letters_are_named_than_fit_into_a_message() -> None:
    made = plain("a", "b")
    many = ("t",) * (REDRIVEN_LIMIT + 1)
    with pytest.raises(Refused, match="TooLarge"):
        made["a"].command(commands.RedriveTasks(1, many))


# Whose a cancellation is.


@pytest.mark.parametrize("name", ["a", "b"])
def test_a_cancellation_is_signed_by_the_peer_at_which_it_is_made(name: str) -> None:
    made = plain("a", "b")
    made["a"].run = made["b"].run = hanging
    (task,) = made["a"].submit(spec())
    made.run(20 * MILLISECOND_NS)
    command = commands.CancelTasks(9, task, "changed my mind", "ann")
    assert answer(made, name, command, events.CancelAnswered).state == "cancelled"
    view = made["a"].view(task)
    assert view.cancelled_by == f"{text_id(peer_id(name))} ann"
    assert view.error_message == "changed my mind"
    signed = msgspec.msgpack.decode(view.signature, type=Signed)
    assert (signed.author, signed.domain) == (peer_id(name), SIGNED_TAG)
    said = msgspec.msgpack.decode(signed.body, type=messages.Cancelled)
    assert (said.task, said.user, said.reason) == (task, "ann", "changed my mind")


def test_a_cancellation_with_a_wrong_signature_is_blamed_and_cancels_nothing() -> None:
    made = plain("a", "b")
    made["a"].run = made["b"].run = hanging
    task, other = made["a"].submit(spec(), spec())
    made.run(20 * MILLISECOND_NS)
    made["b"].command(commands.CancelTasks(1, "elsewhere", user="ann"))
    good = next(m for _, _, m in made.sent if isinstance(m, messages.CancelTask))
    for wrong in (
        messages.CancelTask(1, task, good.said, good.signature),
        messages.CancelTask(1, task, encode(messages.Cancelled(task, "ann", "", 0)), b"x" * 64),
        messages.CancelTask(1, other, b"\xc1", b""),
        messages.CancelTask(1, other),
    ):
        made["a"].receive(made["b"], wrong)
    assert [blame.peer for blame in made.blamed] == [peer_id("b")] * 4
    assert {made["a"].view(each).state for each in (task, other)} == {"running"}


def test_long_names_and_reasons_are_cut_where_they_are_signed() -> None:
    made = plain("a", "b")
    made["a"].run = made["b"].run = hanging
    (task,) = made["a"].submit(spec())
    made.run(20 * MILLISECOND_NS)
    command = commands.CancelTasks(9, task, "ü" * 4000, "é" * 200)
    assert answer(made, "b", command, events.CancelAnswered).state == "cancelled"
    assert set(made["a"].view(task).error_message) == {"ü"}
