"""Gives an actor's key to one turn at a time, in the order of arrival.

    new       -> holding    the key is free
    new       -> queued     it is not
    queued    -> holding    the holder has ended or released the key, and this turn is first
    queued    -> joined     the holder has read it (`steer`), so it ends when the holder does
    holding   -> released   its handler gives up the key, or is retried where it had done so
    released  -> as new     its handler wants the key back, or its undo steps are due

A turn and its actor are in one partition, so each transition is one commit, and needs no lease. A
queued turn only waits, and is paged out like any other such task.

A turn *arrives* in the commit that accepts it, or when its delay ends. A query never takes the key.
What a call does if it finds the key taken depends on `busy`:

- `queue`: waits.
- `reject`: fails as `ActorBusy`.
- `interrupt`: waits, and cancels the holder as `Interrupted` unless that is the delivery of an
  event. It also cancels the previous interrupting call if that has not started.
- `steer`: waits. If the holder reads it with a `steer` step, it leaves the mailbox and ends as the
  holder does. It can be redriven only once that turn has succeeded, and then takes its result.

A turn without a history takes the newest version when it gets the key, unless its caller named one.
A redriven turn arrives again, and fails as `MemoryChanged` if it had read the memory and that has
changed since.

Invariants:
    one-key-holder: a turn holds an actor's key exactly if the actor's row names it.
"""

import heapq
from collections.abc import Callable
from contextlib import suppress

import msgspec
from msgspec.structs import replace

from protocols.actors.expiry import ActorExpiry
from protocols.actors.memory import Memory
from protocols.actors.messages import Awaited
from protocols.errors import Refused
from protocols.machine import MILLISECOND_NS, SECOND_NS, Now
from protocols.tasks.bounds import Address, Turn
from protocols.tasks.causes import chains_in
from protocols.tasks.channels import Channels
from protocols.tasks.context import LeaderContext
from protocols.tasks.lifecycle.addressing import chain_below
from protocols.tasks.lifecycle.attempts import Attempts
from protocols.tasks.lifecycle.outcomes import Outcomes, told_of
from protocols.tasks.messages import ACQUIRE, DONE, RELEASE, MemoryOperation
from protocols.tasks.parameters import CLOCK_LOOK_NS, NEVER
from protocols.tasks.parts import Part, WorkLists
from protocols.tasks.placement.gate import Gate
from protocols.tasks.placement.pools import Pools
from protocols.tasks.placement.scheduler import pool_of
from protocols.tasks.placement.versions import Versions
from protocols.tasks.records import StepSnapshot
from protocols.tasks.rows.actor_rows import Actor
from protocols.tasks.state.steps import Steps
from protocols.tasks.state.task import (
    CANCELLED,
    DEAD,
    EXPIRED,
    FAILED,
    FINISHED,
    INTERRUPTED,
    UNFINISHED,
    WAITING,
    Task,
    steps_of,
)
from protocols.wire import encode

DEADLOCK_NS = 60 * SECOND_NS
"""How long a call waits for a key while its caller holds another one, unless it has a deadline."""
STOPPING_NS = 15 * SECOND_NS
"""How long a cancelled turn keeps the key if its worker reports nothing about it."""
AGAIN_NS = 50 * MILLISECOND_NS
HANDOVERS_PER_STEP = 128
"""Without this limit, a long mailbox of turns that fail at once would be emptied in one step."""
AWAITED_LIMIT = 64
"""How many of the steps that a suspended holder waits for are checked for a deadlock."""
JOINED_LIMIT, JOINED_BYTES = 256, 4 * 1024 * 1024
"""How many calls can wait for the turn that has read them, and how many bytes one step reads."""


class Mailboxes(Part):
    """Queues the calls (turns) of each actor at one leader, and gives its key to one at a time."""

    def __init__(
        self,
        context: LeaderContext,
        pools: Pools,
        gate: Gate,
        versions: Versions,
        outcomes: Outcomes,
        attempts: Attempts,
        channels: Channels,
        expiry: ActorExpiry,
        end_open_step: Callable[[Task, StepSnapshot, Now], None],
    ) -> None:
        self._store = context.store
        self._partitions = context.partitions
        self._pools = pools
        self._gate = gate
        self._versions = versions
        self._outcomes = outcomes
        self._attempts = attempts
        self._channels = channels
        self._expiry = expiry
        self._end_open_step = end_open_step
        self._catalogue = context.catalogue
        self._timers: list[tuple[int, str]] = []
        self._timed: dict[str, int] = {}
        """When each task is looked at again. Other entries of `_timers` are stale."""
        self._handovers = 0

    # Arriving.

    def admits(self, task: Task, now: Now) -> bool:
        """Take or queue for the actor's key, and return whether a turn may start.

        A query needs no key, nor does a turn that goes on where it had released the key. A turn
        that may not start is left to wait, or has been failed.
        """
        turn = turn_in(task)
        if task.turn.joined:
            if task.redriven_wall:
                self._gate.touch(task)
            return self._wait(task, f"the turn {task.turn.joined}, which has read it")
        if not turn.is_query and not self._enters(task, turn, now):
            return False
        self._versions.follow_deployment(task, now)
        return True

    def _enters(self, task: Task, turn: Turn, now: Now) -> bool:
        name = turn.address.name
        if not task.turn.has_arrived:
            actor = self.actor_of(task)
            if actor.holder and turn.busy == "reject" and not task.attempts:
                text = f"the actor {name} is busy with the task {actor.holder}, so nothing was done"
                return self._fail(task, "ActorBusy", f"{text}; make a new call later", now)
            if actor.holder and turn.busy == "interrupt" and not task.redriven_wall:
                self._interrupt(task, actor, now)
            self._arrive(task, actor, now)
        if task.turn.is_released and task.ending is None and not _acquires(task):
            return True
        if not self.acquire(task, now):
            self._limit_wait(task, now)
            return self._wait(task, f"the key of the actor {name}")
        if task.turn.seen is not None and task.ending is None:
            actor = self.actor_of(task)
            if task.turn.has_read and task.turn.seen != (actor.memory, actor.revision):
                text = (
                    f"the memory of the actor {name} has changed since this turn read it, so a "
                    "redrive would continue with stale values; make a new call instead"
                )
                return self._fail(task, "MemoryChanged", text, now)
            self._gate.note_turn(task, seen=None)
        return True

    def _arrive(self, task: Task, actor: Actor, now: Now) -> None:
        if 0 < actor.expires_wall_ns <= now.certain_wall_ns:
            self._partitions.change(task.partition).actors.forget_memory(actor)
        actor.turns += 1
        self._save_as_used(task, actor, now)
        # A redrive may have taken the turn back to before its last `release` or `acquire`.
        steps = steps_of(task)
        is_released = _has_released(steps, steps.ended)
        self._gate.note_turn(
            task, has_arrived=True, is_released=is_released, until_wall_ns=0,
            seen=None if is_released else task.turn.seen, abandoned=None,
        )  # fmt: skip

    def _interrupt(self, task: Task, actor: Actor, now: Now) -> None:
        """Stop the holder and the queued interrupting call, which has stopped those before it."""
        text = f"a newer call of its actor (task {task.id}) interrupted it"
        for task_id in filter(None, (actor.holder, actor.interrupter)):
            older = self._load(task_id, task, now)
            # Nobody would send the event of a delivery again.
            if older is not None and older.state in UNFINISHED and older.bounds.event is None:
                self._attempts.stop(older, CANCELLED, INTERRUPTED, text, now)
        actor.interrupter = task.id

    def acquire(self, task: Task, now: Now) -> bool:
        """Take the actor's key for a turn or queue it for the key, and return whether it has it.

        A turn that has already asked for the key is not queued again.
        """
        if not (task.turn.holds_key or task.turn.ticket):
            actor = self.actor_of(task)
            if actor.holder:
                actors = self._partitions.change(task.partition).actors
                ticket = actors.enqueue(turn_in(task).address, actor, task.id)
                # A released turn may have had a timer for the calls that it awaited.
                self._gate.note_turn(task, ticket=ticket, until_wall_ns=0)
            else:
                self._grant(task, actor, now)
            self.save(task, actor, now)
        return task.turn.holds_key

    def _limit_wait(self, task: Task, now: Now) -> None:
        may_deadlock = task.bounds.chain and task.ending is None
        if may_deadlock and not (task.envelope.deadline_wall_ns or task.turn.until_wall_ns):
            self._gate.note_turn(task, until_wall_ns=now.wall_ns + DEADLOCK_NS)
            self._gate.touch(task)

    def _wait(self, task: Task, what: str) -> bool:
        task.waits_for = what
        self._gate.put_off(task)
        return False

    def _fail(self, task: Task, kind: str, text: str, now: Now) -> bool:
        self._attempts.stop(task, FAILED, kind, text, now)
        return False

    # Leaving.

    def look(self, task: Task, now: Now) -> None:
        """Update an actor's mailbox after one of its turns has changed, was loaded or timed out.

        For example, a turn that has ended passes the actor's key on, and one that has waited for
        the key too long fails as a deadlock.
        """
        turn = task.turn
        if task.state in FINISHED and turn.has_arrived:
            self._leave(task, now)
        elif turn.joined and task.state in (CANCELLED, EXPIRED):
            self._leave_reader(task, now)
        elif turn.joined and task.redriven_wall and task.state == WAITING:
            self._take_result_of_reader(task, now)
        elif turn.holds_key and _has_acquired_to_fail(task):
            self._release_for_retry(task, now)
        elif chain_below(task) and not turn.ticket:
            self._watch_holder(task, now)
        elif task.state in UNFINISHED and (until := turn.until_wall_ns):
            if now.wall_ns < until:
                self.look_again(task, min(until - now.wall_ns, CLOCK_LOOK_NS), now)
                return
            self._end_deadlock(task, task.bounds.chain, now)

    def _watch_holder(self, task: Task, now: Now) -> None:
        """Limit the wait of a holder, or of any task below one, for turns that do not know it."""
        steps, until = steps_of(task), task.turn.until_wall_ns
        awaited = [steps.by_place.get(place) for place in steps.awaited[:AWAITED_LIMIT]]
        children = [step.child for step in awaited if step is not None and step.child]
        if not children or task.state in FINISHED:
            if until:
                self._gate.note_turn(task, until_wall_ns=0)
            return
        if now.wall_ns >= until:
            loaded = [self._load(child, task, now) for child in children]
            calls = [each for each in loaded if each is not None and _may_wait_for_ever(each)]
            if not (until or calls or None in loaded):
                return
            for call in calls if until else ():
                if call.turn.is_forwarded:  # Its turn then checks for a deadlock.
                    report = Awaited(call.envelope.stands_for, call.id, chain_below(task))
                    self._channels.post(call.partition, report.task, report)
            until = now.wall_ns + DEADLOCK_NS
            self._gate.note_turn(task, until_wall_ns=until)
        self.look_again(task, min(until - now.wall_ns, CLOCK_LOOK_NS), now)

    def end_if_stuck(self, task: Task, chain: tuple[Address, ...], now: Now) -> None:
        """End a turn as `ActorDeadlock` if it has long been queued for its actor's key.

        The turns that wait for it hold the keys of the actors in `chain`. It goes on waiting if it
        has a deadline or undo steps to run, or if a pause may be the cause.
        """
        is_old = now.wall_ns - task.accepted_wall >= DEADLOCK_NS
        if task.turn.ticket and is_old and task.ending is None and not task.expires_wall:
            self._end_deadlock(task, chain, now)

    def _waits_for_pause(self, task: Task, now: Now) -> bool:
        """Return whether a pause may be why a turn waits, or may have been until recently."""
        pauses = self._gate.pauses
        if pauses.changed_wall and 0 <= now.wall_ns - pauses.changed_wall < DEADLOCK_NS:
            return True
        if not pauses.by_target:
            return False
        return pauses.may_delay(self._load(self.actor_of(task).holder, task, now) or task)

    def _end_deadlock(self, task: Task, chain: tuple[Address, ...], now: Now) -> None:
        if self._waits_for_pause(task, now):
            if task.turn.until_wall_ns:
                self._gate.note_turn(task, until_wall_ns=now.wall_ns + DEADLOCK_NS)
                self._gate.touch(task)
            return
        path = " -> ".join([each.name for each in (*chain, turn_in(task).address)])
        text = (
            f"it waited {DEADLOCK_NS // SECOND_NS} s for a key that the task "
            f"{self.actor_of(task).holder} holds, which may be a deadlock: {path}; call actors "
            "in one order, use ctx.submit without awaiting the result, or give the call a "
            "deadline to let it wait longer"
        )
        self._gate.note_turn(task, until_wall_ns=0)
        self._attempts.stop(task, EXPIRED, "ActorDeadlock", text, now)

    def _leave(self, task: Task, now: Now) -> None:
        if not self._end_joined(task, now) or self._may_still_run(task, now):
            self.look_again(task, AGAIN_NS, now)
            return
        state, actor = task.turn, self.actor_of(task)
        if state.holds_key:
            if actor.queued and self._handovers >= HANDOVERS_PER_STEP:
                self.look_again(task, 1, now)
                return
            if not self._hand_over(task, actor, now):
                self.look_again(task, AGAIN_NS, now)
                return
            may_go_stale = state.has_read or task.ending is not None
            if may_go_stale and state.seen is None and task.state != DONE:
                self._gate.note_turn(task, seen=(actor.memory, actor.revision))
        self._depart(task, actor)
        self._save_as_used(task, actor, now)

    def _depart(self, task: Task, actor: Actor) -> None:
        self._dequeue(task, actor)
        actor.turns -= 1
        self._gate.note_turn(task, has_arrived=False, holds_key=False, partial=None)

    def _dequeue(self, task: Task, actor: Actor) -> None:
        if task.turn.ticket:
            actors = self._partitions.change(task.partition).actors
            actors.dequeue(turn_in(task).address, actor, task.turn.ticket)
            self._gate.note_turn(task, ticket=0, until_wall_ns=0)
            if actor.interrupter == task.id:
                actor.interrupter = ""

    def _may_still_run(self, task: Task, now: Now) -> bool:
        """Return whether the holder's handler was told to stop, and may not have stopped yet."""
        if task.turn.holds_key and self._gate.lingering.runs(task):
            return True
        last = task.history[-1] if task.history and task.turn.holds_key else None
        if last is None or last.status != "cancelled" or last.is_over:
            return False
        is_recent = abs(now.latest_wall_ns - task.settled_wall) < STOPPING_NS
        return is_recent and self._catalogue.is_here(last.peer)

    def release(self, task: Task, now: Now) -> bool:
        """Give up a running turn's key. Return False if that has to be tried again shortly."""
        if task.turn.holds_key:
            actor = self.actor_of(task)
            if not self._hand_over(task, actor, now):
                return False
            self.save(task, actor, now)
            left = (actor.memory, actor.revision)
            self._gate.note_turn(task, holds_key=False, is_released=True, has_read=False, left=left)
        return True

    def _release_for_retry(self, task: Task, now: Now) -> None:
        """Take back the `acquire` of a failed attempt, because its retry goes on before that."""
        steps = steps_of(task)
        if _has_released(steps, steps.ended[:-1]) and not self.release(task, now):
            self.look_again(task, AGAIN_NS, now)
            return
        before = steps.size
        steps.drop(steps.ended[-1:])
        self._store.steps_bytes += steps.size - before
        self._store.touch(task)
        self._gate.touch(task)

    def _hand_over(self, task: Task, actor: Actor, now: Now) -> bool:
        """Pass the key on. Return False, with nothing changed, if the next turn is not loaded."""
        actors = self._partitions.change(task.partition).actors
        if not actor.queued:
            self._keep_partial(task, actor)
            actor.holder = ""
            return True
        (first,) = actors.waiting(turn_in(task).address, 1)
        following = self._load(first, task, now, can_wait=True)
        if following is not None:
            self._handovers += 1
            self._keep_partial(task, actor)
            self._dequeue(following, actor)
            self._grant(following, actor, now)
        return following is not None

    def _keep_partial(self, task: Task, actor: Actor) -> None:
        """Append the partial answer of a cancelled holder, which is about to pass its key on."""
        if task.turn.partial is not None and task.state == CANCELLED:
            name, item = task.turn.partial
            memory = Memory(self._partitions.change(task.partition).actors, actor)
            with suppress(Refused):  # The name holds a value, and not a list.
                memory.apply([MemoryOperation("append", name, (msgspec.Raw(item),))])

    def _grant(self, task: Task, actor: Actor, now: Now) -> None:
        actor.holder = task.id
        self._gate.note_turn(task, holds_key=True)
        if task.state in FINISHED:
            return  # It has just ended, and passes the key on when it is looked at.
        has_changed = task.turn.left not in (None, (actor.memory, actor.revision))
        overtaken = task.turn.overtaken + has_changed
        self._gate.note_turn(task, is_released=False, left=None, overtaken=overtaken)
        for step in _acquires(task):
            ended = replace(step, state=DONE, value=acquired(task), ended_wall_ns=now.wall_ns)
            self._end_open_step(task, ended, now)
        is_suspended = task.steps is not None and task.steps.awaited
        if task.state == WAITING and not (is_suspended or task.due_wall):
            self._outcomes.due(task)

    # Steering.

    def steer(self, task: Task, now: Now) -> list[Task]:
        """Merge the `steer` calls at the mailbox's front into the running turn, and return them.

        This stops at the first call with another skill, version, principal or chain, or at a limit.
        """
        actor, room = self.actor_of(task), JOINED_LIMIT - len(task.turn.steered)
        if not (task.turn.holds_key and actor.queued and room):
            return []
        joined: list[Task] = []
        actors, size = self._partitions.change(task.partition).actors, 0
        for task_id in actors.waiting(turn_in(task).address, room):
            call = self._load(task_id, task, now)
            if call is None or not _may_join(call, task) or size + call.size > JOINED_BYTES:
                break
            self._depart(call, actor)
            self._gate.note_turn(call, joined=task.id)
            self._outcomes.depend(task, call.envelope.vector, now)
            if call.state == WAITING:
                self._outcomes.due(call)  # The gate says what it waits for now.
            joined.append(call)
            size += call.size
        self.save(task, actor, now)
        self._gate.note_turn(task, steered=(*task.turn.steered, *[call.id for call in joined]))
        return joined

    def abandon(self, task: Task, why: str, now: Now) -> None:
        """Cancel a turn whose caller has left, as soon as no call merged into it is waiting."""
        if task.turn.steered:
            self._gate.note_turn(task, abandoned=why)
        else:
            self._attempts.stop(task, CANCELLED, "Cancelled", why, now)

    def _leave_reader(self, call: Task, now: Now) -> None:
        reader = self._load(call.turn.joined, call, now)
        if reader is not None and reader.state in UNFINISHED and call.id in reader.turn.steered:
            others = [each for each in reader.turn.steered if each != call.id]
            self._gate.note_turn(reader, steered=tuple(others))
            if reader.turn.abandoned is not None:
                self.abandon(reader, reader.turn.abandoned, now)

    def _take_result_of_reader(self, call: Task, now: Now) -> None:
        """End a call that was redriven after the turn that had read it, as that turn has."""
        reader = self._load(call.turn.joined, call, now)
        if reader is not None and reader.state == DONE:
            self._outcomes.end_like(call, told_of(reader), now)
            self._pools.touch(pool_of(call))

    def _end_joined(self, task: Task, now: Now) -> bool:
        """End the calls that a turn has read as the turn has. Return whether all have ended."""
        if not task.turn.steered:
            return True
        # Only the turn that read them is a dead letter, so that a redrive handles them once.
        end = replace(told_of(task), state=FAILED if task.state == DEAD else task.state)
        left, size = list(task.turn.steered), 0
        while (
            left and size < JOINED_BYTES and self._partitions.page_in(left[0], task.partition, now)
        ):
            call = self._store.tasks.get(left.pop(0))
            if call is not None and call.state in UNFINISHED and call.turn.joined == task.id:
                size += call.size + len(end.value)
                self._outcomes.end_like(call, end, now)
                self._pools.touch(pool_of(call))
        self._gate.note_turn(task, steered=tuple(left))
        return not left

    # Rows and timers.

    def actor_of(self, task: Task) -> Actor:
        """Return the actor of a turn."""
        return self._partitions.by_number[task.partition].actors.get(turn_in(task).address)

    def save(self, task: Task, actor: Actor, now: Now) -> None:
        """Write the changed record of a turn's actor to its partition, and schedule its expiry."""
        led = self._partitions.change(task.partition)
        led.actors.put(turn_in(task).address, actor)
        self._expiry.actors_changed(led, now)

    def _save_as_used(self, task: Task, actor: Actor, now: Now) -> None:
        # A turn may be months old, and its own expiry could delete what is now meant to be kept.
        turn, newest = turn_in(task), self._catalogue.actor_of(task.envelope.skill, "")
        terms = newest if newest is not None and newest.type == turn.address.type else turn
        actor.used_wall_ns, actor.expire_ms = now.latest_wall_ns, terms.expire_ms
        self.save(task, actor, now)

    def _load(self, task_id: str, beside: Task, now: Now, can_wait: bool = False) -> Task | None:
        if not (can_wait and self._partitions.has_loaded_enough):
            self._partitions.page_in(task_id, beside.partition, now, can_wait)
        return self._store.tasks.get(task_id)

    def look_again(self, task: Task, after_ns: int, now: Now) -> None:
        """Set a timer that has the gate check a turn again within `after_ns`."""
        if (due := now.monotonic_ns + after_ns) < self._timed.get(task.id, NEVER):
            self._timed[task.id] = due
            heapq.heappush(self._timers, (due, task.id))

    def wake(self, now: Now) -> None:
        """Have the gate look again at the turns whose timers have expired."""
        self._handovers = 0
        while self._timers and self._timers[0][0] <= now.monotonic_ns:
            due, task_id = heapq.heappop(self._timers)
            if self._timed.get(task_id) == due:
                del self._timed[task_id]
                if (task := self._store.tasks.get(task_id)) is not None:
                    self._gate.touch(task)

    def work_lists(self) -> WorkLists:
        """Return the timers of the turns that wait."""
        return (self._timers,)

    def deadline(self) -> int:
        """Return when the earliest timer expires for checking a waiting turn again."""
        return self._timers[0][0] if self._timers else NEVER

    def check(self) -> None:
        """Assert that a turn holds its actor's key exactly if the actor's row names that turn."""
        for task in self._store.tasks.values():
            if task.turn.has_arrived:
                is_named = self.actor_of(task).holder == task.id
                assert task.turn.holds_key == is_named, "one-key-holder: the actor's row disagrees"
                may_run = task.turn.holds_key or task.turn.is_released
                assert may_run or task.current is None, (
                    "one-key-holder: a turn runs without the key"
                )


def turn_in(task: Task) -> Turn:
    """Return the `Turn` of a task that calls an actor: the actor's address and its options."""
    bounds = task.envelope.bounds
    assert bounds is not None, "one-key-holder: the task belongs to no actor"
    assert bounds.turn is not None, "one-key-holder: the task belongs to no actor"
    return bounds.turn


def acquired(task: Task) -> msgspec.Raw:
    """Return the result of an `acquire` step, in which a turn takes its actor's key back.

    The result is how often the turn has found the actor's memory changed by others on getting the
    key back. The undo steps that are registered after that step send this count back.
    """
    return msgspec.Raw(encode(task.turn.overtaken))


def _acquires(task: Task) -> list[StepSnapshot]:
    """Return the open steps in which a turn waits to get its key back."""
    steps = task.steps
    if steps is None:
        return []
    return [steps.by_place[place] for place in steps.open if steps.by_place[place].kind == ACQUIRE]


def _may_wait_for_ever(child: Task) -> bool:
    """Return whether a child stands for a turn that would wait for its key without any limit.

    A one-way call has no chain, and a keyed turn has the chain and deadline of its first caller.
    """
    has_limit = (child.envelope.deadline_wall_ns or child.bounds.chain) and not child.key
    return child.bounds.turn is not None and not has_limit


def _has_acquired_to_fail(task: Task) -> bool:
    """Return whether a turn awaits a retry, and took its key back only because of the error."""
    steps = task.steps
    if steps is None or not steps.ended or task.ending is not None:
        return False
    last, status = steps.by_place[steps.ended[-1]], steps.status
    has_failed = status.failed_attempt == task.attempts
    return has_failed and last.kind == ACQUIRE and last.place in status.causes


def _has_released(steps: Steps, ended: list[str]) -> bool:
    """Return whether a turn's key is released after these steps of its history."""
    for place in reversed(ended):
        step = steps.by_place[place]
        if step.kind in (RELEASE, ACQUIRE) and step.state == DONE:
            return step.kind == RELEASE
    return False


def _may_join(call: Task, holder: Task) -> bool:
    mine, theirs = holder.envelope, call.envelope
    is_alike = (mine.skill, mine.principal) == (theirs.skill, theirs.principal)
    if mine.version != theirs.version:
        return False  # Its input and its result may have other types.
    if not set(chains_in(theirs.cause)) <= set(chains_in(mine.cause)):
        return False  # Its chain would not wait for what the turn causes, or pay for it.
    is_new = call.state in UNFINISHED and not call.attempts
    return is_alike and is_new and turn_in(call).busy == "steer"
