"""The checker of exclusive tasks catches what it is there for."""

from contextlib import nullcontext
from typing import Any

import msgspec
import pytest

from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.tasks.events import AttemptsFailed, AttemptsStarted, Settled, TasksSettled
from protocols.tasks.messages import JobKey
from protocols.voting.blocks import GENESIS, Block, sign_order
from protocols.voting.ledger import Acquire, Action, Release, Renew
from protocols.wire import encode
from simulations.checkers.voting.exclusive import ExclusiveTasks
from simulations.checkers.voting.ordered_log import OneLog
from simulations.models.certificates import Electorate
from simulations.world.clock import EPOCH_WALL_NS
from simulations.world.observations import JobFinished, JobHanded, PeerStopped
from simulations.world.world import Violation, World

NAME = "tasks/k"
BEGIN_MS = EPOCH_WALL_NS // MILLISECOND_NS + 1_000
"""The wall clocks' time when a world begins."""
FIRST, SECOND = BEGIN_MS * 2048, (BEGIN_MS + 600) * 2048
"""The tokens of the two leases in `granted`."""


class Bank:
    """Three peers that run, of which the first is a leader; what happens there, by hand."""

    def __init__(self, *, is_timely: bool = True) -> None:
        self.world = World(1, 3)
        self.world.elect(3)
        for peer in self.world.peers:
            peer.start(())
        electorate = Electorate()
        electorate.read(self.world)
        self.log = OneLog(electorate)
        self.checker = ExclusiveTasks(self.log, is_timely)

    def block(self, after_ms: int, *actions: Action) -> None:
        """The next block, so long after the world began."""
        height = len(self.log.blocks) + 1
        order = sign_order(self.world.peers[0].keyring, height, actions)
        self.log.blocks[height] = encode(Block(height, GENESIS, BEGIN_MS + after_ms, b"", (order,)))

    def granted(self, renewed_ms: int = 900) -> None:
        """Two leases under one key, the second renewed once more."""
        self.block(0, Acquire(NAME, "a", 10_000))
        self.block(500, Release(NAME, FIRST))
        self.block(600, Acquire(NAME, "b", 10_000))
        self.block(renewed_ms, Renew(NAME, SECOND, 10_000))

    def tell(self, where: int, event: msgspec.Struct) -> None:
        assert type(event) in self.checker.hears, "it would never hear of it"
        self.checker.event(self.world, self.world.peers[where], event)

    def begins(self, where: int, number: int, token: int, task: str = "t") -> None:
        self.tell(where, JobHanded(self.world.peers[0].peer, task, number, "work", token))

    def ends(self, where: int, number: int, task: str = "t") -> None:
        self.tell(where, JobFinished(self.world.peers[0].peer, task, number, "ok"))

    def suspends(self, number, token):
        """An attempt at "t" runs at the second peer, and its workflow is suspended."""
        self.tell(0, AttemptsStarted(self.world.peers[1].peer, "", "work", (JobKey("t", number),)))
        self.begins(1, number, token)
        self.tell(1, JobFinished(self.world.peers[0].peer, "t", number, "away"))

    def done(self, producer: int, task: str = "t") -> None:
        peer = self.world.peers[producer].peer
        fields: dict[str, Any] = {"error_kind": "", "error_message": "", "attempts": 1}
        settled = Settled(
            task, "done", msgspec.Raw(b"\xc0"), incomplete=False, producer=peer, confidence=-1,
            elapsed_us=1, **fields,
        )  # fmt: skip
        self.tell(0, TasksSettled((settled,)))

    def wait(self, ms: int) -> None:
        self.world.now += ms * MILLISECOND_NS

    def judge(self) -> None:
        self.checker.finish(self.world)


def test_attempts_one_after_another_and_the_result_of_the_last_are_right() -> None:
    bank = Bank()
    bank.granted()
    bank.begins(1, 1, FIRST)
    bank.wait(400)
    bank.ends(1, 1)
    bank.wait(300)
    bank.begins(2, 2, SECOND)
    bank.wait(100)
    bank.ends(2, 2)
    bank.done(2)
    bank.judge()
    assert bank.world.coverage["an exclusive task is done"] == 1


def test_a_token_that_nobody_granted_or_that_two_attempts_have_is_caught() -> None:
    bank = Bank()
    bank.granted()
    bank.begins(1, 1, FIRST + 1)
    with pytest.raises(Violation, match="exclusive-token: nobody granted"):
        bank.judge()
    bank = Bank()
    bank.granted()
    for number in (1, 2):
        bank.begins(1, number, FIRST)
        bank.ends(1, number)
    with pytest.raises(Violation, match="exclusive-token: two attempts"):
        bank.judge()


def test_a_later_attempt_with_a_lower_token_is_caught() -> None:
    bank = Bank(is_timely=False)
    bank.granted()
    bank.begins(1, 1, SECOND)
    bank.begins(2, 2, FIRST)
    with pytest.raises(Violation, match="exclusive-token: attempt 2 at t has a lower one"):
        bank.judge()


@pytest.mark.parametrize("task", ["t", "other"])
def test_two_attempts_at_once_under_one_key_are_caught(task: str) -> None:
    bank = Bank()
    bank.granted()
    bank.begins(1, 1, FIRST)
    bank.begins(2, 2, SECOND, task)
    with pytest.raises(Violation, match="exclusive-time: two attempts at once under tasks/k"):
        bank.judge()


@pytest.mark.parametrize("how", ["paused", "stopped"])
def test_beside_an_attempt_of_a_peer_that_is_held_up_or_gone_another_may_begin(how: str) -> None:
    bank = Bank()
    bank.granted()
    bank.begins(1, 1, FIRST)
    if how == "paused":
        bank.world.peers[1].paused_until = bank.world.now + SECOND_NS
    else:
        bank.tell(1, PeerStopped("crash"))
    bank.begins(2, 2, SECOND)
    bank.judge()


def test_an_attempt_that_begins_when_one_with_a_greater_token_has_is_caught() -> None:
    bank = Bank()
    bank.granted()
    bank.begins(2, 1, SECOND, "other")
    bank.ends(2, 1, "other")
    bank.begins(1, 1, FIRST)
    with pytest.raises(Violation, match=f"exclusive-time: {FIRST} of tasks/k begins too late"):
        bank.judge()


def test_a_result_of_an_earlier_attempt_is_caught() -> None:
    bank = Bank()
    bank.granted()
    bank.begins(1, 1, FIRST)
    bank.ends(1, 1)
    bank.begins(2, 2, SECOND)
    bank.done(1)
    with pytest.raises(Violation, match="exclusive-result: t is done by an earlier attempt"):
        bank.judge()


def test_a_result_that_nobody_asked_the_log_about_is_caught() -> None:
    bank = Bank()
    bank.granted(renewed_ms=700)
    bank.begins(2, 1, SECOND)
    bank.wait(800)
    bank.ends(2, 1)
    bank.done(2)
    with pytest.raises(Violation, match="exclusive-result: nobody asked the log about t"):
        bank.judge()


@pytest.mark.parametrize(
    ("task", "number", "is_right"), [("t", 2, True), ("t", 3, False), ("u", 2, False)]
)
def test_only_the_next_attempt_of_a_suspended_workflow_keeps_its_token(task, number, is_right):
    bank = Bank()
    bank.granted()
    bank.suspends(1, FIRST)
    bank.begins(2, number, FIRST, task)
    with nullcontext() if is_right else pytest.raises(Violation, match="exclusive-token: two"):
        bank.judge()


@pytest.mark.parametrize("is_lost", [False, True])
def test_a_workflow_keeps_its_token_over_a_refused_attempt_but_not_over_a_lost_one(is_lost):
    bank = Bank()
    bank.granted()
    bank.suspends(1, FIRST)
    worker = bank.world.peers[1].peer
    bank.tell(0, AttemptsStarted(worker, "", "work", (JobKey("t", 2),)))
    if is_lost:
        bank.tell(0, AttemptsFailed(worker, (("t", 2, "lost", "its peer is gone", True),)))
    bank.begins(2, 3, FIRST)
    with pytest.raises(Violation, match="exclusive-token: two") if is_lost else nullcontext():
        bank.judge()


@pytest.mark.parametrize(
    ("is_released", "is_paused", "is_right"),
    [(True, False, False), (True, True, False), (False, False, False), (False, True, True)],
)
def test_only_a_fault_takes_the_key_of_a_suspended_workflow(is_released, is_paused, is_right):
    bank = Bank()
    bank.block(0, Acquire(NAME, "a", 10_000))
    bank.block(500, Release(NAME, FIRST) if is_released else Renew(NAME, FIRST, 60_000))
    bank.block(61_000, Acquire(NAME, "b", 10_000))
    bank.suspends(1, FIRST)
    bank.world.peers[0].paused_until = int(is_paused)
    bank.begins(2, 1, (BEGIN_MS + 61_000) * 2048, "other")
    with nullcontext() if is_right else pytest.raises(Violation, match="exclusive-suspended"):
        bank.judge()
