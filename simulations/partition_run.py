"""Runs of a plan whose clients commit rows of their own, with tasks kept off the partitions.

Load and faults begin with the first start of the peers, because a mesh must be safe from then on.
When the faults have ended, the partitions have to serve again, and then come to rest.

Invariants:
    partitions-serve-again: soon after the last fault, every partition acknowledges a commit.
    operations-end: once faults have ended, evacuations, recoveries and comparisons succeed.
"""

import random
from collections.abc import Callable
from functools import partial

import msgspec

from mesh.core.settings import CoreSettings
from protocols.machine import MILLISECOND_NS, SECOND_NS
from simulations.checkers.cluster.blame import NobodyHonestIsBlamed
from simulations.checkers.cluster.partition_replicas import (
    MembershipChanges,
    StoredRowsAreWhole,
    find_fault,
)
from simulations.checkers.nothing_left import CoresHoldTheirInvariants
from simulations.clients.partitions import PartitionClients
from simulations.faults.partition_faults import PartitionInjector
from simulations.faults.partition_operator import Operator
from simulations.models.partition_history import History
from simulations.plan import Plan
from simulations.run import Report
from simulations.world.keyrings import keyrings_of
from simulations.world.peer import WATCHDOG_NS
from simulations.world.replica_disks import PartitionOnDisks, partitions_on
from simulations.world.world import Layout, Violation, World

STEP_NS = 500 * MILLISECOND_NS
RECONNECTED_NS = 10 * SECOND_NS
"""Gossip makes a healed mesh one again within this time."""
SERVING_ELECTIONS = 8
"""After that, a partition serves again within this many election timeouts."""
OPERATIONS_NS = 60 * SECOND_NS
REST_REPLACEMENTS = 10
"""Replicas come to rest within `OPERATIONS_NS` and this many times `replace_ns`."""


class PartitionRun:
    """One plan with partitions, about to be executed."""

    def __init__(self, plan: Plan) -> None:
        """Make the world of the plan, give each peer a store, and found the partitions."""
        self.plan = plan
        scenario = plan.scenario
        assert scenario.partitions is not None, "the scenario has partitions"
        self._load = load = scenario.partitions
        self.history = history = History(load.count)
        self.clients = PartitionClients(load, history, self._rng("clients"))
        self.operator = Operator(load.count, history)
        self.injector = PartitionInjector(plan.faults, load, history, self.clients, self.operator)
        self._changes = MembershipChanges()
        first = scenario.peers - scenario.spares
        founders = min(first, load.founders or first)
        self.world = World(
            plan.seed,
            scenario.peers,
            msgspec.structs.replace(scenario.settings or CoreSettings(), tasks_on_partitions=False),
            checkers=(
                NobodyHonestIsBlamed(),
                CoresHoldTheirInvariants(),
                StoredRowsAreWhole(history),
                self.clients,
                self._changes,
                self.operator,
                self.injector,
            ),
            keyrings=keyrings_of(scenario.signatures),
            hosts=scenario.hosts,
            layout=Layout(load.count, load.replication, founders, load.zones),
        )
        self._first = self.world.peers[:first]
        for peer in self.world.peers:
            peer.disk.store.on_durable = partial(history.synced, peer.name)
        if load.fixed_membership:
            founded = partitions_on(self._first[:founders], load.count)
            self._changes.founded = [each.configurations[0] for each in founded]

    def _rng(self, purpose: str) -> random.Random:
        return random.Random(f"{self.plan.scenario.name} {self.plan.seed} {purpose}")

    def start(self) -> None:
        """Start the peers that are no spares, the faults, the operator and the load."""
        for peer in self._first:
            peer.start()
        self.injector.begin(self.world)
        self.operator.begin(self.world)
        self.clients.begin(self.world, self._duration_ns)

    def execute(self) -> Report:
        """Run the plan to its end.

        Raises:
            Violation: An invariant was broken. Its name comes first in the message.
        """
        world = self.world
        self.start()
        world.run(self._duration_ns)
        self.injector.make_peace(world)
        world.run_until(self._is_mended, OPERATIONS_NS + WATCHDOG_NS, STEP_NS)
        self._await_operator(lambda: not self.operator.recoveries)
        self._await_service()
        self.injector.unblock_drains(world)
        self._await_operator(lambda: self.injector.is_done)
        self.injector.evacuate_lost_peers(world)
        self._await_operator(lambda: self.injector.is_done)
        if self._load.fixed_membership:
            self._reboot_all()
        self.await_rest()
        digest = world.finish()
        coverage = dict(sorted((+world.coverage).items()))
        seconds = world.now / SECOND_NS
        return Report(
            self.plan.scenario.name, world.seed, digest, seconds, world.events, 0, {}, coverage
        )

    @property
    def _duration_ns(self) -> int:
        return round(self.plan.scenario.duration_s * SECOND_NS)

    def _is_mended(self) -> bool:
        """Return whether the last pause, orderly stop and hanging write have ended."""
        return all(
            peer.is_running and peer.disk.store.under_way is None for peer in self.world.members
        )

    def _await_operator(self, is_done: Callable[[], bool]) -> None:
        if not self.world.run_until(is_done, OPERATIONS_NS, STEP_NS):
            leaving = [peer.name for peer in self.injector.evacuations.under_way]
            raise Violation(
                f"operations-end: the peers {leaving} are not evacuated, and the partitions "
                f"{list(self.operator.recoveries)} are not recovered"
            )

    def _await_service(self) -> None:
        """Write to every partition until it has acknowledged one of these writes."""
        world, clients, before = self.world, self.clients, self.clients.number
        limit_ns = RECONNECTED_NS + SERVING_ELECTIONS * world.settings.partitions.election_ns
        end = world.now + limit_ns
        while waiting := [
            each for each in range(self._load.count) if clients.confirmed.get(each, 0) <= before
        ]:
            if world.now >= end:
                raise Violation(
                    f"partitions-serve-again: the partitions {waiting} have acknowledged nothing "
                    f"for {limit_ns / SECOND_NS:g} s"
                )
            for partition in waiting:
                clients.write_at_leaders(world, partition)
            world.run(STEP_NS)

    def _reboot_all(self) -> None:
        """Cut the power of all hosts for longer than it takes to replace a replica."""
        world, rng, peers = self.world, self._rng("reboot"), self.world.members
        for peer in peers:
            peer.is_gone = True
            peer.stop("power")
        world.run(2 * world.settings.partitions.replace_ns)
        for peer in rng.sample(peers, len(peers)):
            peer.is_gone = False
            peer.start()
            world.run(rng.randrange(STEP_NS))
        self._await_service()

    def await_rest(self) -> None:
        """Wait until the replicas are as they should be, stay so, and agree on their checksums.

        Raises:
            Violation: That takes too long.
        """
        world, parameters = self.world, self.world.settings.partitions
        end = world.now + OPERATIONS_NS + REST_REPLACEMENTS * parameters.replace_ns
        since, before = world.now, None
        self.clients.compared.clear()
        while True:
            peers = world.members
            partitions = partitions_on(peers, self._load.count)
            now = [each.configurations for each in partitions]
            fault = find_fault(peers, partitions, self._load.replication, self.history)
            if now != before:
                since, before = world.now, now
            fault = fault or self._compare(partitions)
            if fault is None and world.now - since > parameters.balance_ns:
                return
            if world.now >= end:
                raise fault or Violation("replicas-are-placed: replicas keep moving")
            world.run(2 * STEP_NS)

    def _compare(self, partitions: list[PartitionOnDisks]) -> Violation | None:
        """Compare the replicas of the partitions that have not had a comparison of them all."""
        waiting = [
            number
            for number, partition in enumerate(partitions)
            if self.clients.compared.get(number) != list(partition.configurations[0].members)
        ]
        for partition in waiting:
            self.clients.compare_at_leaders(self.world, partition)
        if waiting:
            return Violation(f"operations-end: the partitions {waiting} are never compared in full")
        return None
