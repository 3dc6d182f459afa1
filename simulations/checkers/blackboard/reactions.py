"""Holds a run's reactions to the rules of `simulations/models/reaction_history.py`.

Of the task engine's own state it reads only which tasks became dead letters or were superseded,
because no client waits for a reaction.

Invariants:
    reaction-old-code: once all peers host a new version of a reaction, new changes go to that.
    reaction-rejected: only a value that does not fit, or a hop beyond the limit, is rejected.
"""

from functools import partial

import msgspec

from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.reactions.reactions import LOST_NS
from protocols.scores import MILLION
from protocols.tasks.bounds import UNBOUND
from protocols.tasks.events import TasksSettled
from protocols.tasks.state import missing_writes
from protocols.tasks.state.task import DEAD, SUPERSEDED
from simulations.checkers.blackboard.board import lasting, latest_ms, readings
from simulations.checkers.blackboard.orders import Orders
from simulations.clients.posters import Posters
from simulations.models.reaction_history import Handling, ReactionHistory, Rule, State, Write
from simulations.workloads.reactions import (
    COUNTS,
    HEAT,
    HOPS,
    LEVEL,
    LOOPS,
    MISFIT,
    NOTES,
    ORDERS,
    URGENT,
    VersionRan,
)
from simulations.world.observations import DiskForgot, RedriveAsked, WriteBegan
from simulations.world.peer import SimulatedPeer
from simulations.world.replica_disks import committed_heads, logged_heads
from simulations.world.world import Violation, World

RULES = (
    Rule("mirror", NOTES, deletes=True, rejects=lambda name: name.startswith(MISFIT)),
    Rule("escalate", NOTES, selects=lambda name: name.startswith(URGENT)),
    Rule("overflow", COUNTS, above=LEVEL),
    Rule("alarm", HEAT, above=LEVEL),
    Rule("echo", LOOPS, rejects=lambda name: name.count("+") >= HOPS),
)
REJECTIONS = ("InvalidInput", "TooManyHops")
PATIENCE_NS = 300 * SECOND_NS + missing_writes.PATIENCE_NS
"""A task may wait for a lost write before it becomes a dead letter."""
REST_NS = 3 * SECOND_NS


class ReactionsFollowTheBoard:
    """Collects writes and handlings, and waits for the reactions after the faults."""

    hears = (
        Write, Handling, VersionRan, DiskForgot, WriteBegan, TasksSettled, RedriveAsked,
        *Orders.hears,
    )  # fmt: skip

    def __init__(self, posters: Posters) -> None:
        self._posters = posters
        self._orders = Orders()
        self._writes: list[tuple[SimulatedPeer, Write]] = []
        self._handlings: list[tuple[Handling, int]] = []
        self._unconfirmed: dict[str, str] = {}
        """The error kinds of dead letters that are in a log, which does not mean committed."""
        self._were_dead: set[str] = set()
        """Committed dead letters. After a redrive, their rows do not show that any more."""
        self._rejected: dict[str, None] = {}
        self._rest: tuple[dict[str, State], int] | None = None

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Take note of an observation."""
        self._orders.event(world, peer, event)
        match event:
            case Write():
                self._writes.append((peer, msgspec.structs.replace(event, time=world.now)))
            case Handling():
                self._handlings.append((event, world.now))
                if event.what == "start":
                    what = "an absent key" if event.state is None else event.key.partition("/")[0]
                    world.coverage[f"a reaction to {what}"] += 1
            case RedriveAsked(task) if task in self._unconfirmed and _is_dead(world, task):
                self._were_dead.add(task)
            case TasksSettled():
                self._were_dead.update(each.task for each in event.settled if each.state == DEAD)
                for task in (each.task for each in event.settled if each.error_kind == SUPERSEDED):
                    if begun := next((it for it, _ in self._handlings if it.task == task), None):
                        ended = Handling("superseded", begun.reaction, begun.key, task)
                        self._handlings.append((ended, world.now))
            case VersionRan(version) if self._rest is not None:
                world.coverage[f"a reaction in version {version}"] += 1
                if version != self._posters.versions[-1]:
                    raise Violation(f"reaction-old-code: {peer.name} runs version {version}")
            case DiskForgot(since):
                for writer, write in self._writes:
                    write.is_at_risk |= writer is peer and write.time >= since - SECOND_NS
            case WriteBegan() if self._writes:
                for head in logged_heads(event.write):
                    about = (head.envelope.bounds or UNBOUND).event
                    if about and about.change and head.end and head.end.state == DEAD:
                        dead = Handling(
                            "dead", about.change.reaction, about.key, head.accepted.task
                        )
                        self._handlings.append((dead, world.now))
                        self._unconfirmed[dead.task] = head.end.error_kind

    def audit(self, world: World) -> None:
        """Wait until the blackboard is handled, have every key changed, and wait again."""
        self._wait(world)
        world.run(REST_NS)
        self._wait(world)
        # A pheromone has only fallen once it has done so by the clock of every possible leader.
        earliest_ms = min(latest_ms([peer]) for peer in world.homes)
        self._rest = (_board(world, earliest_ms - REST_NS // MILLISECOND_NS), world.now)
        self._posters.audit(world)
        self._wait(world)
        if any(write.is_at_risk for _, write in self._writes):
            # What a leader does when it gives up a lost version is judged too.
            world.run(LOST_NS)
            self._wait(world)

    def _wait(self, world: World) -> None:
        is_handled = partial(self._is_handled, world)
        world.run_until(is_handled, PATIENCE_NS, SECOND_NS // 2)
        if lost := self._awaited_peers(world):
            for peer in lost:
                world.revoke(world.homes[0], peer)
            world.run_until(is_handled, PATIENCE_NS, SECOND_NS // 2)
        if self._unconfirmed:
            # A committed dead letter shows in a replica's rows only a moment later.
            world.run(SECOND_NS)
            world.run_until(is_handled, PATIENCE_NS, SECOND_NS // 2)
        self.finish(world)

    def _awaited_peers(self, world: World) -> list[SimulatedPeer]:
        """Return the lost peers that an operator must revoke, because a write may be only there."""
        missed = {key for _, key, _ in self._history(world).missed(_board(world))}
        if not missed or missed - {write.key for _, write in self._writes if write.is_at_risk}:
            return []
        return [peer for peer in world.peers if peer.is_gone and peer.peer not in world.revoked]

    def _is_handled(self, world: World) -> bool:
        peers = [peer for peer in world.members if peer.core is not None]
        if any(lasting(peer) != lasting(peers[0]) for peer in peers[1:]):
            return False
        for core in filter(None, [peer.core for peer in peers]):
            # A write that follows a lost one is held back for a while, and no reader can tell.
            if core.tasks.kept_undecided or core.board._store.has_more_to_give_up:  # noqa: SLF001
                return False
        if any(each.expires_ms for each in readings(peers[0], NOTES, latest_ms(peers)).values()):
            return False
        return not (self._history(world).missed(_board(world)) or self._order_faults(world))

    def _order_faults(self, world: World) -> list[str]:
        dead = {seen.key for seen, _ in self._handlings if seen.what == "dead"}
        return list(self._orders.faults(world, dead))

    def _history(self, world: World) -> ReactionHistory:
        for task, kind in list(self._unconfirmed.items()):
            was_redriven = task in self._were_dead and world.workflows.may_have_gone_on(task)
            if was_redriven or _is_dead(world, task):
                del self._unconfirmed[task]
                world.coverage[f"a reaction is a dead letter: {kind}"] += 1
                if kind in REJECTIONS:
                    self._rejected[task] = None
        history = ReactionHistory(RULES)
        for _, write in self._writes:
            history.wrote(write)
        for seen, time in self._handlings:
            if seen.key.startswith(ORDERS):
                continue
            if seen.what != "dead" or seen.task not in self._unconfirmed:
                history.handled(seen, time)
        if self._rest is not None:
            history.rested(*self._rest)
        return history

    def finish(self, world: World) -> None:
        """Judge everything so far."""
        if not self._writes:
            return
        history, board = self._history(world), _board(world)
        for invariant, key, evidence in (*history.violations(board), *history.missed(board)):
            raise Violation(f"{invariant}: at {key}, {evidence}")
        for fault in self._order_faults(world):
            raise Violation(fault)
        rejects = {rule.name: rule.rejects for rule in RULES}
        for seen, time in self._handlings:
            names = (each.name for each in history.writes[seen.key] if each.time <= time)
            if seen.task in self._rejected and not any(map(rejects[seen.reaction], names)):
                raise Violation(f"reaction-rejected: {seen}")


def _is_dead(world: World, task: str) -> bool:
    return any(each.end and each.end.state == DEAD for each in committed_heads(world.members, task))


def _board(world: World, wall_ms: int = 0) -> dict[str, State]:
    """Return what a client reads, by default now."""
    peers = [peer for peer in world.members if peer.core is not None]
    board: dict[str, State] = {}
    for prefix, unit in ((NOTES, 0), (LOOPS, 0), (COUNTS, 1), (HEAT, MILLION)):
        for key, entry in readings(peers[0], prefix, wall_ms or latest_ms(peers)).items():
            value = msgspec.msgpack.decode(entry.value)
            board[key] = value / unit if unit else value["name"]
    return board
