"""Exclusive tasks, against the log that granted their leases.

The blocks are read a second time, by a ledger of the checkers' own: which lease each token is of,
and when it was renewed. What attempts did is what the world saw of their handlers.

Invariants:
    exclusive-token: every attempt has a token that the log has granted, of its own, greater than
        those of the attempts at its task before it. Only the first attempt that runs after a
        suspension may have the token of the one before.
    exclusive-suspended: nothing else runs under the key of a suspended workflow, unless a process
        ended meanwhile, faults or a change of leader let its lease run out, or a task below it
        needs that key.
    exclusive-time: no attempt under a key begins after one with a greater token, or beside one
        whose peer is not stopped. Where clocks are right.
    exclusive-result: the result that counts is of the last attempt, and the log has renewed its
        lease since its handler ended.
"""

from collections.abc import Iterator
from functools import partial

import msgspec

from protocols.machine import MILLISECOND_NS, SECOND_NS, Instant
from protocols.partitions.events import LeadershipEnded
from protocols.tasks.events import AttemptsFailed, AttemptsStarted, TasksAccepted, TasksSettled
from protocols.tasks.messages import ANEW, AWAY, SPENT
from protocols.voting.blocks import Block, Order
from protocols.voting.ledger import Acquire, Release, Renew
from simulations.checkers.voting.ordered_log import OneLog
from simulations.models.ledger import LedgerModel
from simulations.world.clock import EPOCH_WALL_NS
from simulations.world.observations import JobFinished, JobHanded, PeerStopped
from simulations.world.peer import SimulatedPeer
from simulations.world.world import Violation, World

Attempt = tuple[str, int]
LOOKED_EVERY_NS = SECOND_NS
OVERRULED = ("ok", "failed", "rejected", ANEW, SPENT)
"""An attempt that ends like this counts as suspended where undo steps are due."""


class _Handed(msgspec.Struct):
    """An attempt that agents were given, and which others were with agents then."""

    attempt: Attempt
    token: int
    peer: bytes
    beside: tuple[int, ...]
    suspended: tuple["_Handed", ...]
    """The last attempts of the workflows that were suspended when this one began."""
    is_calm: bool
    """No fault had happened when it began."""
    ended: Instant = 0
    status: str = ""


class _Granted(msgspec.Struct):
    """A lease as the log has it."""

    name: str
    renewed_ms: int = 0
    is_released: bool = False


class ExclusiveTasks:
    """Takes note of attempts with tokens; the end of the run tells what they were."""

    hears = (
        JobHanded,
        JobFinished,
        PeerStopped,
        LeadershipEnded,
        TasksSettled,
        AttemptsStarted,
        AttemptsFailed,
        TasksAccepted,
    )

    def __init__(self, log: OneLog, is_timely: bool) -> None:
        """Takes the blocks, and whether clocks are right and nobody's hang."""
        self._log = log
        self._is_timely = is_timely
        self._handed: list[_Handed] = []
        self._open: dict[tuple[bytes, Attempt], _Handed] = {}
        self._done: dict[str, tuple[bytes, int]] = {}
        """By task: who did it, and how many attempts had been begun by then."""
        self._suspended: dict[str, _Handed] = {}
        self._parents: dict[str, str] = {}
        self._newest: dict[str, int] = {}
        """The attempt that a leader waits for; 0 for none."""
        self._never_run: set[Attempt] = set()
        """The attempts that were sent, and neither ran nor were lost. Workers refused them."""
        self._undone: dict[str, None] = {}
        self._has_stopped = False

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Follows attempts that have a token."""
        match event:
            case TasksAccepted():
                self._parents |= dict.fromkeys(event.tasks, event.parent)
            case JobHanded() if event.token:
                self._begun(world, peer, event)
            case JobFinished():
                attempt = (event.task, event.attempt)
                handed = self._open.pop((peer.peer, attempt), None)
                if handed is not None:
                    handed.ended = world.now
                    handed.status = AWAY if event.is_outage else event.status
                    if event.status == AWAY and self._newest.get(attempt[0]) == event.attempt:
                        self._suspended[attempt[0]] = handed
            case AttemptsStarted():
                for job in event.attempts:
                    self._awaits(job.task, job.attempt)
                    self._never_run.add((job.task, job.attempt))
            case AttemptsFailed():
                for task, number, *_ in event.attempts:
                    self._never_run.discard((task, number))
                    self._awaits(task, 0)
            case LeadershipEnded():
                self._has_stopped = True
            case PeerStopped():
                self._has_stopped = True
                self._suspended.clear()
                for key in [key for key in self._open if key[0] == peer.peer]:
                    del self._open[key]
            case TasksSettled():
                for settled in event.settled:
                    self._awaits(settled.task, 0)
                    if world.workflows.was_undone(settled):
                        self._undone[settled.task] = None
                    if settled.state == "done":
                        seen = (settled.producer, len(self._handed))
                        self._done.setdefault(settled.task, seen)

    def _awaits(self, task: str, attempt: int) -> None:
        self._newest[task] = attempt
        self._suspended.pop(task, None)

    def _begun(self, world: World, peer: SimulatedPeer, event: JobHanded) -> None:
        attempt = (event.task, event.attempt)
        self._never_run.discard(attempt)
        if not self._handed:
            self._look(world)
        beside = tuple(
            other.token
            for (where, _), other in self._open.items()
            if world.by_id[where].is_running and other.token != event.token
        )
        self._suspended.pop(attempt[0], None)
        is_calm = not (self._has_stopped or _had_trouble(world))
        suspended = tuple(self._suspended.values())
        handed = _Handed(attempt, event.token, peer.peer, beside, suspended, is_calm)
        self._handed.append(handed)
        self._open[peer.peer, attempt] = handed

    def _look(self, world: World) -> None:
        self._log.look(world)
        world.after(LOOKED_EVERY_NS, partial(self._look, world))

    # What the log says.

    def _grants(self) -> dict[int, _Granted] | None:
        """Every lease of the run by its token; None where blocks are kept by nobody any more."""
        model, blocks = LedgerModel(), self._log.blocks
        granted: dict[int, _Granted] = {}
        for height in range(1, max(blocks, default=0) + 1):
            if height not in blocks:
                return None
            block = msgspec.msgpack.decode(blocks[height], type=Block)
            for signed in block.orders:
                actions = msgspec.msgpack.decode(signed.body, type=Order).actions
                results = model.apply(height, block.time_ms, actions)
                for action, result in zip(actions, results, strict=True):
                    if not result.is_done or not isinstance(action, Acquire | Renew | Release):
                        continue
                    lease = granted.setdefault(result.version, _Granted(action.name))
                    if isinstance(action, Renew):
                        lease.renewed_ms = block.time_ms
                    lease.is_released |= isinstance(action, Release)
        return granted

    def finish(self, world: World) -> None:
        """Judges all attempts."""
        granted = self._grants()
        if granted is None:
            world.coverage["exclusive attempts that no block tells of"] += len(self._handed)
            return
        self._check_tokens(world, granted)
        self._check_suspensions(world, granted)
        if self._is_timely:
            self._check_time(granted)
        for handed in self._handed:
            world.coverage["an attempt is exclusive"] += 1
            if handed.status == "ok" and not self._counts(handed):
                world.coverage["a result of an exclusive attempt does not count"] += 1
        for task, (producer, seen) in self._done.items():
            attempts = list(self._of(task, seen))
            if attempts and not world.promises.may_repeat(task):
                world.coverage["an exclusive task is done"] += 1
                self._check_result(granted, attempts, producer)

    def _of(self, task: str, seen: int) -> Iterator[_Handed]:
        for handed in self._handed[:seen]:
            if handed.attempt[0] == task:
                yield handed

    def _counts(self, handed: _Handed) -> bool:
        """Whether its task is done by who had this attempt, as far as anybody was told."""
        done = self._done.get(handed.attempt[0])
        later = (each for each in self._handed if each.attempt[0] == handed.attempt[0])
        return done is not None and handed is max(later, key=lambda each: each.attempt[1])

    def _check_tokens(self, world: World, granted: dict[int, _Granted]) -> None:
        whose: dict[int, _Handed] = {}
        newest: dict[str, tuple[int, int]] = {}
        for handed in self._handed:
            task, number = handed.attempt
            if handed.token not in granted:
                raise Violation(f"exclusive-token: nobody granted {handed.token} of {task}")
            if world.promises.may_repeat(task):
                continue
            holder = whose.setdefault(handed.token, handed)
            if self._resumes(handed, holder):
                world.coverage["a suspended workflow keeps its token"] += 1
                whose[handed.token] = handed
            elif holder.attempt != handed.attempt:
                raise Violation(f"exclusive-token: two attempts have {handed.token} of {task}")
            before, token = newest.get(task, (0, 0))
            is_other = number != before and handed.token != token
            if is_other and (number > before) != (handed.token > token):
                raise Violation(f"exclusive-token: attempt {number} at {task} has a lower one")
            newest[task] = max((before, token), (number, handed.token))

    def _resumes(self, handed: _Handed, before: _Handed) -> bool:
        """Whether an attempt is the next one that runs after a suspension.

        `before` is the last attempt that ran with this token. Workers may have refused some since.
        """
        task, number = before.attempt
        is_overruled = before.status in OVERRULED and task in self._undone
        number += 1
        while (task, number) in self._never_run:
            number += 1
        is_next = handed.attempt == (task, number)
        return is_next and (before.status == AWAY or is_overruled)

    def _check_suspensions(self, world: World, granted: dict[int, _Granted]) -> None:
        for handed in self._handed:
            for other in handed.suspended:
                lease = granted[other.token]
                # An attempt with an earlier lease of the key was held up on its way.
                if lease.name != granted[handed.token].name or handed.token < other.token:
                    continue
                is_known = not world.promises.may_repeat(other.attempt[0])
                is_kept = is_known and (lease.is_released or handed.is_calm)
                if is_kept and not self._is_needed_below(other.attempt[0], lease.name, granted):
                    raise Violation(
                        f"exclusive-suspended: {handed.attempt[0]} runs under {lease.name} while "
                        f"{other.attempt[0]} is suspended"
                    )

    def _is_needed_below(self, workflow: str, name: str, granted: dict[int, _Granted]) -> bool:
        below = {each.attempt[0] for each in self._handed if granted[each.token].name == name}
        while below and workflow not in (below := {self._parents.get(each, "") for each in below}):
            below.discard("")
        return bool(below)

    def _check_time(self, granted: dict[int, _Granted]) -> None:
        newest: dict[str, int] = {}
        for handed in self._handed:
            name = granted[handed.token].name
            if any(granted[token].name == name for token in handed.beside):
                raise Violation(f"exclusive-time: two attempts at once under {name}")
            if handed.token < newest.get(name, 0):
                raise Violation(f"exclusive-time: {handed.token} of {name} begins too late")
            newest[name] = handed.token

    def _check_result(
        self, granted: dict[int, _Granted], attempts: list[_Handed], producer: bytes
    ) -> None:
        last = max(attempts, key=lambda handed: handed.attempt[1])
        task = last.attempt[0]
        if last.peer != producer or last.status != "ok":
            raise Violation(f"exclusive-result: {task} is done by an earlier attempt")
        ended_ms = (EPOCH_WALL_NS + last.ended) // MILLISECOND_NS
        if self._is_timely and granted[last.token].renewed_ms < ended_ms:
            raise Violation(f"exclusive-result: nobody asked the log about {task}")


def _had_trouble(world: World) -> bool:
    """Whether something has happened that can keep a leader from renewing a lease."""
    is_cut = world.coverage["frames lost"] or world.coverage["a frame without a link"]
    return bool(is_cut) or any(
        peer.paused_until or peer.clocks.jumped_ns or peer.clocks.drift_most_ppm
        for peer in world.peers
    )
