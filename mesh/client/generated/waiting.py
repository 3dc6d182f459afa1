# Made of mesh/client/async_waiting.py by `make unasync`: change that one.
"""Waiting for tasks, and no longer than their deadlines; for synchronous code."""

import contextlib
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Any, Protocol

from mesh.client.core import Awaited, ClientCore, ClientTask, Submission, advice_for
from mesh.client.mapping import MapWindow
from mesh.client.outcome import Outcome, outcome_of, value_of
from mesh.local.errors import ConnectionLost, NoPeer
from mesh.local.messages import Welcome
from mesh.local.workers.handler_slot import Refuse, while_waiting


class Carrier(Protocol):
    """What a client needs of a transport."""

    @property
    def welcome(self) -> Welcome | None:
        """What the home peer said of itself."""

    @property
    def core(self) -> ClientCore:
        """What it carries messages for."""

    def usable(self) -> "Carrier":
        """This one, or, where a signal's handler has interrupted it, one beside it."""

    def elsewhere(self) -> "Carrier":
        """Another connection, for tasks that this one's home has no room for."""

    def connect(self) -> None:
        """Connects to the first live peer."""

    def close(self) -> None:
        """Closes the connection."""

    def do(self, act: Callable[[], object]) -> None:
        """Lets `act` change the core, and sends what follows from it."""

    def note(self, act: Callable[[], object]) -> None:
        """Lets `act` change the core where nothing is to be sent."""

    def wait(self, done: Awaited, timeout: float | None = None) -> bool:
        """Waits until `done()`; False where the timeout came first."""


def submit_and_wait(
    carrier: Carrier,
    entry: ClientTask,
    is_enough: Callable[[ClientTask], object] = lambda entry: False,
) -> Carrier:
    """Submits a task, and waits until it has ended, or `is_enough`; says who carries it.

    Where its caller is cancelled or interrupted, or no peer is there, nobody can ask for the
    task: it is given up.
    """

    def is_over(each: ClientTask) -> object:
        return is_enough(each) or each.is_crowded_out

    while carrier.core.is_full:
        carrier = carrier.elsewhere()
    while True:
        try:
            carrier.do(partial(carrier.core.adopt, entry))
            wait_for_end(carrier, entry, None, is_over)
        except BaseException:
            with contextlib.suppress(ConnectionLost):  # then there is nobody to tell
                carrier.do(partial(carrier.core.give_up, entry))
            raise
        if entry.outcome is not None or is_enough(entry):
            return carrier
        carrier.note(partial(carrier.core.release, entry))
        if entry.is_crowded_out:  # it was not on its way again
            carrier = carrier.elsewhere()


def wait_for_end(
    carrier: Carrier,
    entry: ClientTask,
    timeout: float | None = None,
    is_enough: Callable[[ClientTask], object] = lambda entry: False,
    changing: ClientTask | Submission | None = None,
) -> bool:
    """Waits until a task has ended, or `is_enough`, and no longer than its deadline.

    Args:
        carrier: who has submitted it.
        entry: the task.
        timeout: seconds after which this is False.
        is_enough: what else ends the wait.
        changing: what rings for that; without it, the task does.
    """
    if entry.outcome is not None or is_enough(entry):
        return True
    with while_waiting() as refuse_stuck:
        return _wait_for_end(carrier, entry, timeout, is_enough, changing or entry, refuse_stuck)


def _wait_for_end(
    carrier: Carrier,
    entry: ClientTask,
    timeout: float | None,
    is_enough: Callable[[ClientTask], object],
    changing: ClientTask | Submission,
    refuse_stuck: Refuse,
) -> bool:
    core = carrier.core
    begun = core.clock()

    def is_done() -> object:
        return entry.outcome is not None or is_enough(entry)

    while True:
        if is_done():
            return True
        latest = core.until(entry)
        limits = [latest, None if timeout is None else begun + timeout]
        least = min((limit for limit in limits if limit is not None), default=None)

        def is_over(latest: float | None = latest) -> object:
            refuse_stuck(entry.id)
            # A peer that is full makes it less.
            return is_done() or core.until(entry) != latest

        left = None if least is None else max(0.0, least - core.clock())
        try:
            _wait_patiently(carrier, entry, Awaited(changing, is_over), left)
        except NoPeer as error:
            carrier.note(partial(core.give_up_on_restart, entry.order))
            if entry.outcome is not None:
                return True
            if entry.id or not (entry.is_sent or entry.is_elsewhere):
                raise
            raise NoPeer(f"{error}\n{advice_for(entry)}") from None
        if core.is_overdue(entry):
            carrier.note(partial(core.expire, entry))
        elif timeout is not None and core.clock() >= begun + timeout:
            return bool(is_enough(entry) or entry.outcome)


def _wait_patiently(
    carrier: Carrier, entry: ClientTask, done: Awaited, timeout: float | None
) -> None:
    """Waits like the carrier, but outlasts an outage while an unaccepted task has patience left."""
    core, patience = carrier.core, entry.order.options.patience
    begun = core.clock()
    try:
        carrier.wait(done, timeout)
    except NoPeer:
        if entry.id or not patience:
            raise
        seconds = patience if timeout is None else min(patience, timeout)
        while (left := begun + seconds - core.clock()) > 0:
            with contextlib.suppress(NoPeer):
                if carrier.wait(done, left):
                    return
        if seconds == patience and not core.is_connected:
            raise


def _wait_for_any(
    carrier: Carrier, order: Submission, outstanding: Mapping[int, ClientTask]
) -> None:
    """Waits until one of the tasks of a map has ended."""
    first = next(iter(outstanding.values()))
    wait_for_end(carrier, first, None, lambda each: order.done, order)
    if carrier.core.is_late(order):
        overdue = [entry for entry in outstanding.values() if carrier.core.is_overdue(entry)]
        carrier.note(partial(carrier.core.expire_all, overdue))


def in_order(
    transport: Carrier, order: Submission, window: MapWindow, *, return_exceptions: bool
) -> Iterator[Any]:
    """The values of a map in the order of its inputs; raises the first error in that order."""
    carrier = transport.usable()
    waiting: deque[ClientTask] = deque()
    try:
        while True:
            while chunk := window.refill(carrier.core):
                waiting.extend(chunk)
                carrier.do(partial(carrier.core.submit, chunk))
                if window.is_slow and _has_ended(carrier, waiting[0]):
                    break
            if not waiting:
                return
            _resume(carrier, window)
            wait_for_end(carrier, waiting[0])
            while waiting and waiting[0].outcome is not None:
                value = value_of(window.take(waiting.popleft()), order.read)
                if isinstance(value, Exception) and not return_exceptions:
                    raise value
                yield value
                if window.has_room:
                    break
    finally:
        _forget(carrier, window)


def as_they_end(
    transport: Carrier, order: Submission, window: MapWindow
) -> Iterator[tuple[int, Outcome]]:
    """(index, outcome) of a map's inputs, as their tasks end."""
    carrier, done = transport.usable(), order.done
    try:
        while True:
            while chunk := window.refill(carrier.core):
                carrier.do(partial(carrier.core.submit, chunk))
                if window.is_slow and carrier.wait(Awaited(order, lambda: done), 0):
                    break
            if not window.outstanding:
                return
            _resume(carrier, window)
            _wait_for_any(carrier, order, window.outstanding)
            while done:
                entry = done.popleft()
                yield entry.index, outcome_of(window.take(entry), order.read)
                if window.has_room:
                    break
    finally:
        _forget(carrier, window)


def _has_ended(carrier: Carrier, entry: ClientTask) -> bool:
    """Whether it has, with what has come meanwhile."""
    return carrier.wait(Awaited(entry, lambda: entry.outcome is not None), 0)


def _resume(carrier: Carrier, window: MapWindow) -> None:
    """This may be a child, forked in the middle of the loop."""
    if not carrier.core.knows(window.outstanding.values()):
        entries = list(window.outstanding.values())
        carrier.do(partial(carrier.core.resume, entries))


def _forget(carrier: Carrier, window: MapWindow) -> None:
    carrier.note(partial(carrier.core.forget, list(window.outstanding.values())))
