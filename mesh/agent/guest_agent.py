"""An embedded agent whose coroutines run on the application's event loop.

The application may block that loop, and may even be waiting for one of those coroutines. A
blocking client runs them itself (`process/nested_turns.py`), so that the loop does not count as
blocked. Otherwise a worker on the mesh's own loop *stands in*, and the first one leaves, as in a
reload.

==================================================  ==============================================
When                                                Then
==================================================  ==============================================
The loop is stopped, or blocked for `BLOCKED_S`     A stand-in takes the jobs that have not begun.
The loop is blocked for `LOST_S`                    Begun attempts fail, without a retry.
The loop runs again                                 The stand-in leaves, and a worker takes over.
==================================================  ==============================================

These times count checks, so a frozen process is not at fault. See docs/design/workers.md.

A begun coroutine cannot move, and a blocked loop cannot be told from slow code. Its attempt fails
without a retry, because an error is better than a repeated payment. Plain skills have a second
worker, which never needs that loop.

Shared clients can still fail on the stand-in, so its first use is logged as a warning, and that
failure is not retried. The loop's methods for callbacks, timers, tasks and executors are wrapped,
which adds a Python call to the application's own uses. The application's own connections are never
changed, because that would put all its traffic at risk for the sake of a call that it should not
make.
"""

import contextlib
import copy
import inspect
import logging
import os
import threading

from mesh.agent.declaration.agent import Agent
from mesh.agent.embedded_worker import EmbeddedWorker, HostedAgent, shared_loop
from mesh.agent.failures.foreign_loop import handlers_moved
from mesh.agent.process.application_loop import ApplicationLoop
from mesh.local.errors import MeshError
from mesh.local.ownership import Ownership

CHECK_S = 0.1
BLOCKED_S, LOST_S = 5.0, 60.0
STALL_S = 0.5
"""A handler that keeps the loop for so long is named in a warning."""
BUSY_SHARE = 0.1
"""A thread that computes for this share of its time is hardly waiting. Its time counts so much."""

_log = logging.getLogger("mesh.embedded")


def split(agent: Agent) -> tuple[Agent, Agent]:
    """Return the part of an agent that needs an asyncio loop, and the rest."""
    polled = [each.function for each in (agent.bidding, agent.checking) if each]
    needs_all = any(map(inspect.iscoroutinefunction, polled))
    guest, rest = copy.copy(agent), copy.copy(agent)
    guest.skills, rest.skills = {}, {}
    for key, skill in agent.skills.items():
        is_async = needs_all or skill.is_async or (skill.quote and skill.quote.is_async)
        (guest if is_async and agent.loop == "asyncio" else rest).skills[key] = skill
    return guest, rest


class GuestAgent(HostedAgent):
    """Keeps an agent connected, on the application's loop whenever that runs."""

    def __init__(self, agent: Agent, ownership: Ownership, loop: ApplicationLoop) -> None:
        self._application = loop
        self._answered = threading.Event()
        self._answered.set()
        self._blocked_s = self._stalled_s = self._cpu_s = 0.0
        self._stalling: set[str] = set()
        self._has_warned = False
        super().__init__(agent, ownership, loop)
        loop.on_shutdown.append(self._disconnect_guests)

    def _guests(self) -> list[EmbeddedWorker]:
        return [each for each in self._workers() if each.loop is self._application]

    def _disconnect_guests(self) -> None:
        """Have their attempts count as lost, because their handlers are not at fault."""
        for worker in self._guests():
            worker.disconnect()

    def _await_end(self) -> None:
        while not self._worker.ended.wait(CHECK_S):
            self._close_ended()
            with contextlib.suppress(MeshError, OSError):  # The next check tries again.
                self._check()

    def _check(self) -> None:
        loop = self._application
        held = {task for worker in self._guests() for task in worker.tasks()}
        before, self._cpu_s = self._cpu_s, loop.cpu_s()
        if loop.locked_out_s >= BLOCKED_S:
            loop.stuck |= held
        if self._answered.is_set():
            self._blocked_s = self._stalled_s = 0.0
            if self._worker.loop is not loop:
                self._move_to(loop)
            elif held or self._agent.checking:  # Without its health checks, no job would come.
                self._answered = threading.Event()
                loop.post(self._answered.set)
        elif loop.is_held_by_application():
            is_busy = self._cpu_s - before > BUSY_SHARE * CHECK_S
            self._blocked_s += CHECK_S * BUSY_SHARE if is_busy else CHECK_S
            self._relieve(held)
        else:
            self._stalled_s += CHECK_S
            if self._stalled_s >= STALL_S:
                self._name_stalling_skill()

    def _name_stalling_skill(self) -> None:
        jobs = dict(pair for it in self._guests() for pair in it.skills_on_loop().items())
        handlers = {
            getattr(inspect.unwrap(skill.function), "__code__", None): skill.name
            for skill in self._agent.skills.values()
        }
        skill = self._application.holder_among(jobs, handlers)
        if skill and skill not in self._stalling:
            self._stalling.add(skill)
            _log.warning(
                "skill %s blocks the event loop, and so holds up the whole application: await "
                "instead of blocking, or pass own_loop=True to mesh.embedded",
                skill,
            )

    def _relieve(self, held: set[str]) -> None:
        loop = self._application
        if self._worker.loop is loop:
            if not loop.is_running or self._blocked_s >= BLOCKED_S:
                self._stand_in()
        elif held and self._blocked_s >= LOST_S:
            text = (
                f"the application has blocked its event loop for {LOST_S:g} s after an attempt of "
                f"agent {self._agent.name} had begun on it. It is not retried, because that might "
                "repeat an effect: await instead of blocking, or pass own_loop=True to "
                "mesh.embedded, and then use `mesh redrive`"
            )
            _log.error(text)
            for worker in self._guests():
                worker.give_up("LoopBlocked", text)

    def _stand_in(self) -> None:
        if not self._has_warned:
            self._has_warned = True
            _log.warning(
                "the application has blocked its event loop, so agent %s runs on another loop "
                "meanwhile, where a task that uses a shared HTTP client or pool can fail: await "
                "the client of `async with mesh.embedded(…)` instead of blocking, or pass "
                "own_loop=True and share no such objects",
                self._agent.name,
            )
        handlers_moved.set()
        self._move_to(shared_loop("asyncio", os.getpid()), until=self._answered)
