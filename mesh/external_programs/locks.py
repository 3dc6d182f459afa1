"""Runs a command while this process holds a lease of the strong board. This is `mesh lock`.

The guard is told when the lease ends, counted from before it was requested, and each renewal puts
that off. So the command ends in time whatever happens to this process or to its peer. The lease is
released only when the guard has reported that none of the command's processes is left.
"""

import contextlib
import math
import os
import platform
import random
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from mesh.external_programs.guard import now
from mesh.external_programs.guarded import Deadlines, Ending, Guard, Order
from mesh.local.errors import NoPeer, Refused
from mesh.local.generated.strong import StrongBoard
from mesh.local.requests.strong_requests import Grant

MARGIN_S = 2.0
"""How long before the lease ends the command is killed. The clock that grants it may be a second
behind, and the one that lets it expire a second ahead."""
RENEWALS = 6
"""How often a lease is renewed in its time to live."""
PAUSES_S = (0.05, 0.5)
"""The first and the longest pause between two tries."""
RELEASE_S = 5.0
"""How long a release is waited for. A lease that is not released expires."""
UNSETTLED = (
    "NoQuorum", "NoElectorate", "OutcomeUnknown", "Unknown", "Busy", "Unavailable", "WritesMissing",
)  # fmt: skip
PASSED_ON = (
    signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM, signal.SIGUSR1, signal.SIGUSR2,
)  # fmt: skip
FROM_KEYBOARD = (signal.SIGINT, signal.SIGQUIT)


class Lock:
    """One turn at a named lease.

    Attributes:
        token: The fencing token, once the lease is held.
        is_lost: Whether the command was ended because the lease could not be renewed.
    """

    def __init__(self, board: StrongBoard, name: str, ttl_s: float, grace_s: float) -> None:
        self._board, self._name, self._ttl_s = board, name, ttl_s
        self._grace_s = min(grace_s, (ttl_s - MARGIN_S) / 4)
        # This tells its own lease from others', if an answer is lost. A token adds a prefix.
        self._holder = f"process {os.getpid()} on {platform.node()[:64]} ({os.urandom(4).hex()})"
        self._ends_at = self._limit_at = 0.0
        self._has_ended = threading.Event()
        self.token = 0
        self.is_lost = False

    def acquire(self, wait_s: float, waiting: Callable[[str], None]) -> str:
        """Wait for the lease. Return "" once it is held, or else what was in the way.

        `waiting` is told what is in the way before each pause.

        Raises:
            Refused: The lease can never be granted.
        """
        give_up_at, pause_s = now() + wait_s, PAUSES_S[0]
        while obstacle := self._try():
            if now() >= give_up_at:
                break
            waiting(obstacle)
            time.sleep(max(0.0, min(pause_s * random.uniform(0.5, 1.5), give_up_at - now())))
            pause_s = min(2 * pause_s, PAUSES_S[1])
        return obstacle

    def run(self, guard: Guard, words: Sequence[str], limit_s: float) -> Ending:
        """Run a command on this process's streams, for `limit_s` at most, and release the lease."""
        self._limit_at = now() + limit_s
        env = {**os.environ, "MESH_LOCK": self._name, "MESH_FENCING_TOKEN": str(self.token)}
        group = os.getpgrp() if shares_terminal() else 0
        grace_s = self._grace_s
        order = Order(words, env, Path.cwd(), grace_s, grace_s, self._deadlines(), group=group)
        keeping = threading.Thread(target=self._keep, args=(guard,), daemon=True)
        with _passing_signals(guard, shares_group=bool(group)):
            # A signal has to follow the order, or the guard would have no command for it.
            mask = signal.pthread_sigmask(signal.SIG_BLOCK, PASSED_ON)
            guard.start(order, [0, 1, 2])
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)
            keeping.start()
            while (ending := guard.receive()) is None:
                pass
        self.is_lost |= ending.is_overdue and self._deadlines().term_at < self._limit_at
        if guard.is_alive:  # Otherwise some processes may be left, so the lease has to expire.
            self._has_ended.set()
            keeping.join(RELEASE_S)
        return ending

    def _try(self) -> str:
        try:
            asked_at = now()
            grant = self._board.lease(self._name, ttl=self._ttl_s, holder=self._holder)
            holding = self._board.held(self._name) if grant is None else None
            if holding is not None and not holding.holder.endswith(self._holder):
                return f"it is held by {holding.holder}"
            if holding is not None:
                grant = Grant(name=self._name, token=holding.token, ends=0.0)
            if grant is None:
                return "it was held a moment ago"
            self.token, self._ends_at = grant.token, asked_at + self._ttl_s
            is_fresh = holding is None and now() < asked_at + self._ttl_s / RENEWALS
            return "" if is_fresh or self._renew() else "it ended before it could be used"
        except (Refused, NoPeer) as error:
            if isinstance(error, Refused) and error.kind not in UNSETTLED:
                raise
            return str(error)

    def _renew(self) -> bool:
        asked_at = now()
        if self._board.renew(self._grant(), ttl=self._ttl_s) is None:
            return False
        self._ends_at = asked_at + self._ttl_s
        return True

    def _keep(self, guard: Guard) -> None:
        """Renew the lease until the command has ended, and then release it."""
        pause_s = self._ttl_s / RENEWALS
        while not self._has_ended.wait(pause_s):
            try:
                if not self._renew():
                    self.is_lost = True
                    guard.stop(0)
                    return
                guard.renew(self._deadlines())
                pause_s = self._ttl_s / RENEWALS
            except (Refused, NoPeer):
                pause_s = PAUSES_S[0]
        for _ in range(2):  # The first try may be lost with its peer.
            with contextlib.suppress(Refused, NoPeer):
                self._board.release(self._grant())
                return

    def _grant(self) -> Grant:
        return Grant(name=self._name, token=self.token, ends=math.inf)

    def _deadlines(self) -> Deadlines:
        term_at = min(self._ends_at - MARGIN_S - self._grace_s, self._limit_at)
        return Deadlines(term_at, term_at + self._grace_s)


def shares_terminal() -> bool:
    """Return whether a command should stay in this process's job, so that it can use its terminal.

    Only on Linux can a guard find the processes of a command that has no group of its own.
    """
    return sys.platform == "linux" and _foreground_group() is not None


def _foreground_group() -> int | None:
    try:
        with open("/dev/tty", "rb", buffering=0) as terminal:
            return os.tcgetpgrp(terminal.fileno())
    except OSError:
        return None


@contextlib.contextmanager
def _passing_signals(guard: Guard, *, shares_group: bool) -> Iterator[None]:
    def pass_on(number: int, _: object) -> None:
        is_typed = shares_group and number in FROM_KEYBOARD and _foreground_group() == os.getpgrp()
        if not is_typed:  # The terminal has sent that to the command too.
            guard.pass_on(number)

    heeded = [each for each in PASSED_ON if signal.getsignal(each) != signal.SIG_IGN]
    before = {each: signal.signal(each, pass_on) for each in heeded}
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)
