"""Takers who work off a queue through the peers' real services, and the checks of what they saw.

They fail tasks, give them back, overrun their leases and then report after all. Each request goes
to a random peer, and is repeated elsewhere if it gets no answer, and sometimes even if it does.

Invariants:
    one-taker: no two takes get a task under the same fencing number.
    one-result: a task accepts one result, from its last taker, and its caller gets that result.
    predecessors-first: nobody takes a task before a result was sent for each of its predecessors.
    repeats-agree: a report that has ended an attempt is accepted again.
    queue-is-worked-off: once faults have ended, every accepted task gets its result.
"""

import random
from collections.abc import Callable
from functools import partial
from typing import Any

import msgspec

from protocols.errors import Refused
from protocols.machine import MILLISECOND_NS, SECOND_NS
from protocols.tasks.bounds import Terms
from protocols.tasks.commands import TaskSpec
from protocols.tasks.events import ChildrenSettled, TasksSettled
from simulations.clients.callers import Callers, Manner
from simulations.handlers.hosting import ask_some_peer
from simulations.workloads.programs import encoded
from simulations.workloads.takers import QUEUE, TakerLoad
from simulations.world.peer import SimulatedPeer
from simulations.world.world import Violation, World

LEASE_MS = 2000
PAUSE_NS = 400 * MILLISECOND_NS
PASSING = ("Unavailable", "OutcomeUnknown", "Busy", "UnknownQueue")
VERBS = ("finish", "finish", "finish", "finish", "renew", "fail", "give_back")
Work = dict[str, Any]


class Takers:
    """The takers of a run, and the clients who give them work."""

    hears = (TasksSettled, ChildrenSettled)

    def __init__(self, load: TakerLoad, callers: Callers, rng: random.Random) -> None:
        self._load = load
        self._callers = callers
        self._rng = rng
        self._unsubmitted = load.tasks
        self._accepted: list[str] = []
        self._tickets: dict[str, dict[int, str]] = {}
        """By task and fencing number."""
        self._sent: dict[str, set[str]] = {}
        """The results that were sent for each task. Each is the ticket with which it was sent."""
        self._results: dict[str, str] = {}
        """The result that a taker or a caller was told each task has."""

    def begin(self, world: World, duration_ns: int) -> None:
        """Declare the queue, and then plan its tasks and start the takers."""

        def declared(_: Any) -> None:
            for number in range(self._load.tasks):
                world.after(self._rng.randrange(duration_ns), partial(self._submit, world, number))
            for number in range(self._load.count):
                self._take(world, f"taker-{number}")

        if self._load.tasks:
            queue = {"queue": QUEUE, "lease_ms": LEASE_MS, "retries": 1000}
            self._ask(world, "declare", queue, declared)

    def _submit(self, world: World, number: int) -> None:
        rng = self._rng
        homes = [each for each in world.homes if each.core and each.core.tasks.queue(QUEUE)]
        if not homes:
            world.after(SECOND_NS, partial(self._submit, world, number))
            return
        after = tuple(rng.sample(self._accepted[-4:], min(len(self._accepted), rng.randrange(3))))
        spec = TaskSpec(
            QUEUE, encoded({"number": number}), priority=rng.randrange(2),
            terms=Terms(after=after) if after else None,
        )  # fmt: skip
        self._unsubmitted -= 1
        manner: Manner = rng.choice(("submitted", "awaited"))
        self._callers.submit(world, rng.choice(homes), (spec,), manner, self._note_accepted)

    def _note_accepted(self, peer: SimulatedPeer, tasks: tuple[str, ...]) -> None:
        self._accepted += tasks

    # A taker's loop.

    def _take(self, world: World, taker: str) -> None:
        def taken(work: Work | None) -> None:
            if work is None:
                world.after(PAUSE_NS, partial(self._take, world, taker))
            else:
                self._check_take(world, work)
                self._work(world, taker, work)

        if self._unsubmitted or not self._callers.are_served or self._unfinished():
            key = f"{self._rng.getrandbits(64):x}"
            self._ask(world, "take", {"queue": QUEUE, "taker": taker, "key": key}, taken)

    def _work(self, world: World, taker: str, work: Work) -> None:
        longest_ms = LEASE_MS * 3 if self._rng.random() < 0.3 else LEASE_MS // 4
        pause_ns = self._rng.randrange(longest_ms * MILLISECOND_NS)
        world.after(pause_ns, partial(self._report, world, taker, work, self._rng.choice(VERBS)))

    def _report(
        self, world: World, taker: str, work: Work, verb: str, is_repeat: bool = False
    ) -> None:
        task, ticket = work["task"], work["ticket"]

        def answered(told: Work | Refused) -> None:
            if isinstance(told, Refused):
                if is_repeat or told.kind not in ("TicketVoid", "LeaseExpired"):
                    raise Violation(f"repeats-agree: {verb} of {ticket} gets {told.message}")
                world.coverage["a void ticket is refused"] += 1
            elif verb == "renew":
                self._work(world, taker, work)
                return
            elif verb == "finish":
                world.coverage["a taker finishes a task"] += 1
                self._check_result(task, ticket)
            if not (isinstance(told, Refused) or is_repeat) and self._rng.random() < 0.3:
                self._report(world, taker, work, verb, is_repeat=True)
            else:
                self._take(world, taker)

        if verb == "finish":
            self._sent.setdefault(task, set()).add(ticket)
        result = {"value": ticket} if verb == "finish" else {}
        self._ask(world, verb, {"ticket": ticket, **result}, answered)

    def _ask(self, world: World, verb: str, arguments: Work, then: Callable[[Any], None]) -> None:
        """Repeat a request until it has an answer, or a refusal that will not pass."""

        def ended(told: Any, refused: Refused | None) -> None:
            if refused is not None and refused.kind in PASSING:
                world.after(PAUSE_NS, partial(self._ask, world, verb, arguments, then))
            elif refused is not None and "ticket" not in arguments:
                raise Violation(f"queue-is-worked-off: {verb} gets {refused.message}")
            else:
                then(refused or told)

        ask_some_peer(world, self._rng, lambda it: it.answers[f"work.{verb}"](arguments), ended)

    # The checks.

    def _check_take(self, world: World, work: Work) -> None:
        task, number = work["task"], work["fencing_token"]
        if self._tickets.setdefault(task, {}).setdefault(number, work["ticket"]) != work["ticket"]:
            raise Violation(f"one-taker: two takes have got {task} with the number {number}")
        if early := [each for each in work["after"] if each not in self._sent]:
            raise Violation(f"predecessors-first: {task} is taken before {early}")
        world.coverage["a task is taken again"] += number > 1
        world.coverage["a task is taken after its predecessors"] += bool(work["after"])
        if task in self._results:
            self._check_result(task, self._results[task])

    def _check_result(self, task: str, ticket: str) -> None:
        if self._results.setdefault(task, ticket) != ticket:
            raise Violation(f"one-result: {task} has accepted {self._results[task]} and {ticket}")
        tickets = self._tickets.get(task, {})
        if ticket not in self._sent.get(task, ()) or tickets[max(tickets)] != ticket:
            raise Violation(f"one-result: {task} has the result {ticket}, and the takes {tickets}")

    def event(self, world: World, peer: SimulatedPeer, event: msgspec.Struct) -> None:
        """Compare the results that callers get with those that takers have sent."""
        assert isinstance(event, TasksSettled | ChildrenSettled), "it hears nothing else"
        for end in event.settled if self._load.tasks else ():
            if end.task in self._tickets and end.state == "done":
                self._check_result(end.task, msgspec.msgpack.decode(end.value))

    def _unfinished(self) -> list[str]:
        return [task for task in self._accepted if task not in self._results]

    def finish(self, world: World) -> None:
        """Check that no task is lost."""
        if self._unsubmitted or self._unfinished():
            raise Violation(f"queue-is-worked-off: {self._unfinished()[:5]} have no result")
