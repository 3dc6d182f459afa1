"""Runs of a plan whose only load is the application of `simulations/workloads/refunds.py`.

Its peers serve votes with the production services. The checkers of an ordinary run do not apply,
because a restore rightly takes back what was acknowledged after its backup.

Invariants:
    refunds-end: every refund that was acknowledged, and not between a backup and its restore, is
        paid in the end and has its note. A dead letter among them can still be redriven.
"""

import random
from contextlib import closing
from functools import partial
from typing import Any

from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.voting.chain import FIRST_EPOCH
from simulations.checkers.cluster.blame import NobodyHonestIsBlamed
from simulations.checkers.nothing_left import CoresHoldTheirInvariants
from simulations.checkers.voting.refunds import RefundsAreRight
from simulations.faults.mesh_restores import RestoreInjector
from simulations.handlers.hosting import ObservedExecutor
from simulations.handlers.refunds import PATIENCE_NS, Refunds
from simulations.plan import Plan
from simulations.run import SETTLING_NS, Report
from simulations.workloads.refunds import NOTES, ResumeAsked, needs_bank
from simulations.world.clock import Clocks
from simulations.world.keyrings import keyrings_of
from simulations.world.peer import SimulatedPeer
from simulations.world.world import Layout, Violation, World

SKEW_NS = 400 * MILLISECOND_NS
LOOK_NS = 5 * SECOND_NS


class RefundRun:
    """One plan with refunds, about to be executed."""

    def __init__(self, plan: Plan) -> None:
        """Make the world of the plan, and name its first electors."""
        self.plan, scenario = plan, plan.scenario
        assert scenario.refunds is not None, "the scenario has refunds"
        rng = random.Random(f"{scenario.name} {plan.seed} refunds")
        self._refunds = refunds = Refunds(scenario.refunds, rng)
        self._checker = RefundsAreRight(plan)
        self.injector = RestoreInjector(
            plan.faults, scenario.rates.ambushes, refunds.vote, self._resume
        )
        self._agents = refunds.hosted(scenario.peers, lambda: self.world.now / SECOND_NS)
        count = scenario.peers - scenario.spares
        self.world: World = World(
            plan.seed,
            scenario.peers,
            plan.settings,
            checkers=(
                refunds,
                self._checker,
                NobodyHonestIsBlamed(),
                CoresHoldTheirInvariants(),
                self.injector,
            ),
            keyrings=keyrings_of(scenario.signatures),
            make_executor=partial(ObservedExecutor, self._agents),
            hosts=scenario.hosts,
            layout=Layout(scenario.partition_count, founders=count),
        )
        for peer in self.world.peers:
            peer.clocks, peer.skills = (
                Clocks(rng.randrange(SKEW_NS)),
                self._agents.skills[peer.name],
            )
        self._first = first = self.world.peers[:count]
        electors = (*first[1:], first[0])[: rng.choice(scenario.refunds.electors or (count,))]
        self.world.bundle = self.world.sign_roll(FIRST_EPOCH, tuple(it.peer for it in electors))
        self._states: dict[int, str] = {}

    def execute(self) -> Report:
        """Run the plan to its end.

        Raises:
            Violation: An invariant was broken. Its name comes first in the message.
        """
        world, scenario = self.world, self.plan.scenario
        duration_ns = round(scenario.duration_s * SECOND_NS)
        with closing(self._agents):
            for peer in self._first:
                peer.start()
            world.run(SETTLING_NS)
            self.injector.begin(world)
            self._refunds.begin(world, duration_ns)
            world.run(duration_ns)
            self.injector.make_peace(world)
            if not world.run_until(lambda: self.injector.is_done, PATIENCE_NS, SECOND_NS):
                raise Violation("refunds-end: a new peer does not become an elector")
            self._audit()
            digest = world.finish()
        count, coverage = len(self._states), dict(sorted((+world.coverage).items()))
        return Report(
            scenario.name, world.seed, digest, world.now / SECOND_NS, world.events, count,
            {"done": count}, coverage,
        )  # fmt: skip

    def _resume(self, world: World) -> None:
        def told(_: SimulatedPeer, answer: Any) -> None:
            if not isinstance(answer, dict) or answer["missing"]:
                world.after(SECOND_NS, partial(self._resume, world))

        world.observe(world.members[0], ResumeAsked())
        self._refunds.ask(world, "restore.resume", None, told)

    def _audit(self) -> None:
        """Open the bank, redrive the dead letters, and wait until every refund is complete.

        If a restored mesh still lacks electors, the operator accepts that after a while.
        """
        world, self._refunds.is_bank_open = self.world, True
        world.run(LOOK_NS)
        if self._checker.lacks_electors(world):
            world.run(PATIENCE_NS)
            self._resume(world)
        end = world.now + PATIENCE_NS
        while left := {i: it for i, it in self._checker.owed.items() if not self._is_complete(i)}:
            if world.now >= end:
                raise Violation(f"refunds-end: {[(it, self._states.get(it)) for it in left]}")
            for index, task in left.items():
                self._refunds.ask(world, "task", {"task": task}, partial(self._looked_up, index))
            world.run(LOOK_NS)

    def _looked_up(self, index: int, _: SimulatedPeer, task: Any) -> None:
        self._states[index] = task["state"] if isinstance(task, dict) else task.kind
        if self._states[index] == "dead":
            if not needs_bank(index):
                raise Violation(f"refunds-end: refund {index} has failed: {task['error']}")
            self.world.coverage["a dead letter is redriven"] += 1
            self._refunds.ask(self.world, "redrive", {"tasks": [task["task"]]}, lambda *_: None)

    def _is_complete(self, index: int) -> bool:
        boards = (peer.core.board for peer in self.world.members if peer.core is not None)
        is_noted = all(board.replica.read(f"{NOTES}{index}", 0) for board in boards)
        return self._states.get(index) == "done" and index in self._checker.paid and is_noted
