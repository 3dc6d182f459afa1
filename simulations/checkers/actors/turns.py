"""Calls of actors end only in the ways that the rules of actors allow, whatever their handlers do.

Invariants:
    answered-by-turn: a stand-in never runs. Its result is that of its turn, and the result of a
        call that was read by steering is that of the turn which has read it.
    reasoned-turn-end: only a call with ``busy="reject"`` fails because its actor is busy, and only
        a call with ``busy="interrupt"`` interrupts, in both cases beside another turn of the same
        actor. A deadlock ends only a call that has waited long while its caller held a key. A turn
        is otherwise cancelled only on request, or with its caller if it has no idempotency key.
        A delivery is never interrupted, and no call is cancelled because another's caller left.
"""

import re

import msgspec

from protocols.actors import mailboxes
from protocols.chains.waits import POSTER
from protocols.tasks.events import Settled, TasksSettled
from protocols.tasks.state.task import CANCELLED, DONE, EXPIRED, FAILED
from simulations.world.actor_facts import BUSY, DEADLOCK, INTERRUPTED, ActorCall
from simulations.world.clock import SKEW_MOST_NS
from simulations.world.observations import CancelAsked, ChainCancelAsked, JobHanded
from simulations.world.peer import SimulatedPeer
from simulations.world.world import Violation, World


class TurnsEndByTheRules:
    """Compares the end of each call of an actor with the other calls of that actor."""

    hears = (TasksSettled, JobHanded, CancelAsked, ChainCancelAsked)

    def __init__(self) -> None:
        self._cancelled: set[str] = set()
        self._cancelled_chains: set[str] = set()
        self._given_up: set[str] = set()
        self._results: dict[str, set[bytes]] = {}
        """A key that is used again after its retention has several."""
        self._passed_on: dict[str, None] = {}

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Judge each end when it is told."""
        calls = world.turns.calls
        match event:
            case CancelAsked():
                (self._given_up if event.gives_up else self._cancelled).add(event.task)
            case ChainCancelAsked():
                self._cancelled_chains.add(event.chain)
            case JobHanded() if event.task in calls and calls[event.task].stands_for:
                raise Violation(f"answered-by-turn: the stand-in {event.task} runs at {peer.name}")
            case TasksSettled():
                for end in event.settled:
                    if end.task in calls:
                        self._ended(world, calls[end.task], end)

    def _ended(self, world: World, call: ActorCall, end: Settled) -> None:
        if end.state == DONE:
            self._results.setdefault(end.task, set()).add(bytes(end.value))
            if not end.producer:
                self._passed_on[end.task] = None
        elif not call.stands_for:
            turns = (end.task, *call.readers)
            if not any(self._has_reason(world, task, end) for task in turns):
                raise Violation(
                    f"reasoned-turn-end: {end.task} is {end.state}: {end.error_kind}: "
                    f"{end.error_message}"
                )

    def _has_reason(self, world: World, task: str, end: Settled) -> bool:
        calls = world.turns.calls
        call, how = calls[task], (end.state, end.error_kind)
        named = (each for each in re.findall(r"task (\w+)", end.error_message) if each != task)
        turns = [calls[each].turn for each in named if each in calls]
        others = [each for each in turns if each.address == call.turn.address]
        callers = [calls[each] for each in world.lineage.stand_ins.get(task, ())]
        if how == (FAILED, BUSY) and not end.producer:
            world.coverage["a busy actor rejects a call"] += 1
            return call.turn.busy == "reject" and bool(others) and not end.attempts
        if how == (CANCELLED, INTERRUPTED):
            world.coverage["a turn is interrupted"] += 1
            return not call.is_delivery and any(each.busy == "interrupt" for each in others)
        if how == (EXPIRED, DEADLOCK):
            world.coverage["a wait for a key is taken for a deadlock"] += 1
            error_ns = 2 * SKEW_MOST_NS + sum(peer.clocks.moved_ns for peer in world.peers)
            waited_ns = world.now - call.stored_at + error_ns
            may_deadlock = not call.has_deadline and any(each.may_deadlock for each in callers)
            return may_deadlock and waited_ns >= mailboxes.DEADLOCK_NS
        if end.state != CANCELLED or task in self._cancelled:
            return True
        text = end.error_message
        if POSTER in text or not self._cancelled_chains.isdisjoint(text.split()):
            return True
        if task != end.task:
            return False
        if task in self._given_up:
            return True
        world.coverage["a turn is cancelled with its caller"] += 1
        return not call.key and any(
            each.ends or each.parent in world.turns.undoing for each in callers
        )

    def finish(self, world: World) -> None:
        """Compare the results that were passed on with those that were told of their turns."""
        for task in self._passed_on:
            told = [self._results.get(each) for each in world.turns.answerers(task)]
            if not any(each is None or each & self._results[task] for each in told):
                raise Violation(f"answered-by-turn: {task} has another result than its turn")
