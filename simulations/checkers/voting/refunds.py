"""Judges `simulations/workloads/refunds.py` by what its clients, its bank and its operator saw.

Invariants:
    votes-await-electors: a restored mesh decides with fewer electors than its backup had only after
        a resume.
    votes-outlast-joins: while no process or link fails, a vote is decided long before its close.
    payments-run-once: while only one clock is wrong, no exclusive task is started again.
    backup-is-restored: a refund that had ended before the backup is not paid again after a restore,
        and fencing tokens keep growing.
"""

import msgspec

from protocols.machine import SECOND_NS
from protocols.tasks.events import TasksSettled
from protocols.voting.events import BallotDecided, BallotEnded
from simulations.plan import Plan
from simulations.schedule import CHOSEN, Clock, Join
from simulations.workloads.refunds import (
    Acknowledged,
    BackupTaken,
    MeshRestored,
    PaymentBegun,
    ResumeAsked,
    Voted,
)
from simulations.world.peer import SimulatedPeer
from simulations.world.world import Violation, World

VOTE_NS = 25 * SECOND_NS


class RefundsAreRight:
    """Follows the refunds through a restore.

    Attributes:
        owed: The task of each refund that the mesh has to have, by its index.
        paid: The refunds of which the bank has seen a payment.
    """

    hears = (
        Acknowledged, BackupTaken, MeshRestored, PaymentBegun, ResumeAsked, Voted, TasksSettled,
        BallotDecided, BallotEnded,
    )  # fmt: skip

    def __init__(self, plan: Plan) -> None:
        wrong = {fault.peer for fault in plan.faults if isinstance(fault, Clock)}
        has_majority = plan.scenario.peers - plan.scenario.spares > 2 * len(wrong)
        is_outvoted = len(wrong) <= 1 and wrong.isdisjoint(CHOSEN) and has_majority
        self._is_calm = is_outvoted and all(isinstance(it, Clock | Join) for it in plan.faults)
        self.owed: dict[int, str] = {}
        self.paid: set[int] = set()
        self._done: set[str] = set()
        self._backup: tuple[dict[int, str], set[str], int] = ({}, set(), 0)
        self._final: set[str] = set()
        self._expected = self._token = self._old_token = 0

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Take what somebody saw."""
        match event:
            case Acknowledged():
                self.owed[event.index] = event.task
            case TasksSettled():
                self._done.update(each.task for each in event.settled if each.state == "done")
            case BackupTaken():
                electors = max(event.electors, self._expected)
                self._backup = dict(self.owed), set(self._done), electors
            case MeshRestored():
                self.owed, self._final, self._expected = self._backup
                self._done = set(self._final)
                self._old_token = self._token
            case ResumeAsked():
                world.coverage["fewer electors are accepted"] += 1
                self._expected = 0
            case PaymentBegun():
                self._check_payment(event)
            case BallotEnded():
                world.coverage["a ballot is given up"] += 1
            case BallotDecided() if self._expected and peer.core is not None:
                electors = len(peer.core.voting.read(event.certificate).electors)
                if electors < self._expected:
                    raise Violation(f"votes-await-electors: {electors} of {self._expected} decided")
            case Voted():
                self._check_vote(event)

    def lacks_electors(self, world: World) -> bool:
        """Return whether some member knows of fewer electors than the restored backup had."""
        rolls = (peer.core.voting.electorate for peer in world.members if peer.core is not None)
        return any(roll is not None and len(roll.electors) < self._expected for roll in rolls)

    def _check_payment(self, payment: PaymentBegun) -> None:
        if self._is_calm and payment.index in self.paid:
            raise Violation(f"payments-run-once: refund {payment.index} is paid again")
        if self.owed.get(payment.index) in self._final or payment.token <= self._old_token:
            raise Violation(f"backup-is-restored: {payment} after the token {self._old_token}")
        self.paid.add(payment.index)
        self._token = max(self._token, payment.token)

    def _check_vote(self, vote: Voted) -> None:
        if self._is_calm and (not vote.electors or vote.waited_ns > VOTE_NS):
            raise Violation(f"votes-outlast-joins: {vote}")
        if 0 < vote.electors < self._expected:
            raise Violation(f"votes-await-electors: {vote} lacks some of {self._expected}")

    def finish(self, world: World) -> None:
        """Do nothing, because the run itself asks for the ends of the refunds."""
