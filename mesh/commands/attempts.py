"""Runs a command for one attempt at a task: its environment, its log, its lease and its errors."""

import os
import signal
import threading
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple

from mesh.agent import Context
from mesh.agent.masking.redaction import redactor
from mesh.agent.outcome import Cancelled, Explained, NoRetry, RetryAfter
from mesh.agent.vault import with_secrets
from mesh.commands import streams
from mesh.commands.guard import GRACE_S, now
from mesh.commands.guarded import Deadlines, Ending, Guard, Order
from mesh.commands.output import BadOutput, Output, OutputTooLarge
from mesh.commands.worktrees import Worktree, without_repository
from mesh.definitions.quantities import size_text

LATER, DO_NOT_RETRY = os.EX_TEMPFAIL, os.EX_DATAERR
OFFER = "MESH_OFFER"
"""The variable by which `mesh offer` describes its agent to a worker process."""
WITHHELD = ("MESH_TOKEN", "MESH_WORKER_TOKEN", "MESH_MCP_TOKEN", "MESH_UI_TOKEN", OFFER)
QUOTED_LIMIT = 1500
"""How many characters an error quotes from the end of each stream."""
LOG_LINES, LOG_LINES_A_SECOND = 1000, 20
"""How many lines of stderr may reach the log at once, and how quickly that allowance grows back."""
LOG_LINE_BYTES, LOGGED_CHARACTERS = 64 * 1024, 4000
ASK_S = 0.5
"""How often the peer is asked about a lease."""
OVERRUN_S = 0.5
"""How long after the peer would stop an attempt its processes are killed. The key passes on a
second after that moment at the earliest."""
ASSUMED_LEASE_S = 5.0
"""What a lease has left at least while it is renewed in time. An older peer does not say."""
TIMEOUT_SLACK_S = 5.0
"""How long after its timeout the guard ends a command by itself, because the worker has not."""


class CommandFailed(Explained):
    """A command has failed, and may be tried again."""


class CommandRefused(Explained, NoRetry):
    """A command cannot do its task, so it is not tried again."""


class CommandBusy(Explained, RetryAfter):
    """A command has asked to be tried again later."""


class Program(NamedTuple):
    """A command, and how it is run. The values of `env` may refer to secrets."""

    words: Sequence[str]
    cwd: Path
    env: Mapping[str, str]
    grace_s: float
    later_s: float


def check_not_stopped(ctx: Context) -> None:
    """Raise `Cancelled` if the attempt was told to stop."""
    if ctx.cancelled:
        raise Cancelled("the command was stopped")


class Attempt:
    """One run of a program for a handler."""

    def __init__(self, ctx: Context, program: Program, output: Output) -> None:
        self._ctx, self._program, self._output = ctx, program, output
        self._name = Path(program.words[0]).name
        self._stdout, self._stderr = streams.Tail(), streams.Tail()
        self._log = _Log(ctx)
        self._lease = _Lease(ctx) if ctx.fencing_token else None
        self._deadlines = Deadlines()

    def run(self, stdin: bytes, told: Mapping[str, str], worktree: Worktree | None) -> Ending:
        """Run the program until none of its processes is left.

        Raises:
            Cancelled: The attempt was stopped.
            OutputTooLarge: It has printed too much.
        """
        order = self._order(told, worktree)
        try:
            ending = streams.run(order, stdin, self._take_stdout, self._take_stderr, self._look)
        except OutputTooLarge as error:
            raise OutputTooLarge(self._told(str(error))) from None
        finally:
            self._log.end()
        self._output.end()
        return ending

    def result(self, ending: Ending) -> object:
        """Return the result of a run that has ended, or raise the error that its status means."""
        status = ending.status
        if ending.is_overdue:
            what = "its lease could not be renewed" if self._lease else "its time was up"
            raise CommandFailed(self._told(f"its guard stopped it, because {what}"))
        if ending.error:
            raise CommandFailed(ending.error)
        if status < 0:
            raise CommandFailed(
                self._told(f"it was ended by a signal: {signal.strsignal(-status)}")
            )
        if status == LATER:
            text = self._told(f"it exited with status {status}, to be tried again later")
            raise CommandBusy(self._program.later_s, text)
        if status:
            kind = CommandRefused if status == DO_NOT_RETRY else CommandFailed
            raise kind(self._told(f"it exited with status {status}"))
        if self._output.failure is not None:
            raise CommandFailed(self._told("it reported a failure in its output"))
        try:
            return self._output.result()
        except BadOutput as error:
            raise BadOutput(self._told(str(error))) from None

    def _order(self, told: Mapping[str, str], worktree: Worktree | None) -> Order:
        ctx, program = self._ctx, self._program
        cwd = program.cwd if worktree is None else worktree.cwd
        env = {name: value for name, value in os.environ.items() if name not in WITHHELD}
        env = env if worktree is None else without_repository(env)
        env |= {name: with_secrets(value) for name, value in program.env.items()}
        env |= {
            "PWD": str(cwd),
            "MESH_SKILL": ctx.skill,
            "MESH_TASK": ctx.task,
            "MESH_ATTEMPT": str(ctx.attempt),
            "MESH_IDEMPOTENCY_KEY": ctx.idempotency_key,
            "MESH_FENCING_TOKEN": str(ctx.fencing_token),
            **told,
        }
        grace_s = orphan_grace_s = program.grace_s
        if self._lease is not None:
            # The key passes on as soon as the attempt has ended, or its worker has died.
            grace_s, orphan_grace_s = min(grace_s, GRACE_S), 0.0
            self._deadlines = self._lease.first_deadlines()
        elif (left_s := ctx.time_left) is not None:
            term_at = now() + left_s + TIMEOUT_SLACK_S
            self._deadlines = Deadlines(term_at, term_at + grace_s)
        held = () if worktree is None else (worktree.fileno(),)
        check_not_stopped(ctx)
        return Order(program.words, env, cwd, grace_s, orphan_grace_s, self._deadlines, held)

    def _look(self, guard: Guard) -> None:
        check_not_stopped(self._ctx)
        if self._lease is not None and (latest := self._lease.deadlines()) > self._deadlines:
            self._deadlines = latest
            guard.renew(latest)

    def _take_stdout(self, piece: bytes) -> None:
        self._stdout.take(piece)
        self._output.take(piece)

    def _take_stderr(self, piece: bytes) -> None:
        self._stderr.take(piece)
        self._log.take(piece)

    def _told(self, what: str) -> str:
        lines = [f"{self._name}: {what}"]
        for name, tail in (("stderr", self._stderr), ("stdout", self._stdout)):
            if text := redactor.clean(tail.text):  # A secret that is cut could not be masked.
                lines.append(f"{name}: {'…' * (len(text) > QUOTED_LIMIT)}{text[-QUOTED_LIMIT:]}")
        return "\n".join(lines)


class _Lease:
    """Until when an exclusive attempt may run, counted from before its peer was asked."""

    def __init__(self, ctx: Context) -> None:
        self._ctx = ctx
        self._stop_at = self._ask_at = 0.0
        self._is_known = threading.Event()
        # In a test mesh, leases are in virtual time, and nobody can be asked.
        ask = getattr(ctx._port, "ask_lease", None)  # noqa: SLF001
        self._ask: Callable[[Callable[[float | None], None]], None] = (
            partial(ask, ctx._job.job) if ask else lambda answered: answered(None)  # noqa: SLF001
        )

    def first_deadlines(self) -> Deadlines:
        """Wait for the peer's answer. The worker may have been frozen since it got the job."""
        self.deadlines()
        while not self._is_known.wait(streams.LOOK_S):
            check_not_stopped(self._ctx)
            self.deadlines()
        return self.deadlines()

    def deadlines(self) -> Deadlines:
        """Return the latest deadlines, and ask the peer again if it is time."""
        if now() >= self._ask_at:
            self._ask_at = now() + ASK_S
            self._ask(partial(self._answered, now()))
        return Deadlines(self._stop_at + OVERRUN_S - GRACE_S, self._stop_at + OVERRUN_S)

    def _answered(self, asked_at: float, left_s: float | None) -> None:
        if left_s != 0:
            self._stop_at = max(self._stop_at, asked_at + (left_s or ASSUMED_LEASE_S))
        self._is_known.set()


class _Log:
    """Writes a command's stderr to its task's log, and reports what a flood has cost."""

    def __init__(self, ctx: Context) -> None:
        self._ctx = ctx
        self._line = b""
        self._allowed, self._counted_at = float(LOG_LINES), now()
        self._dropped = 0

    def take(self, piece: bytes) -> None:
        grown = (now() - self._counted_at) * LOG_LINES_A_SECOND
        self._allowed, self._counted_at = min(LOG_LINES, self._allowed + grown), now()
        *lines, self._line = (self._line + piece).split(b"\n", int(max(0, self._allowed)))
        for line in lines:
            self._write(line)
        if self._allowed < 1 or b"\n" in self._line:
            whole, _, self._line = self._line.rpartition(b"\n")
            self._dropped += len(whole) + bool(whole)
        if len(self._line) > LOG_LINE_BYTES:
            self._write(self._line)
            self._line = b""

    def end(self) -> None:
        self._write(self._line)
        self._report_gap()

    def _write(self, line: bytes) -> None:
        if self._allowed < 1:
            self._dropped += len(line)
            return
        text = redactor.clean(line.decode(errors="replace")).rstrip()
        for start in range(0, len(text), LOGGED_CHARACTERS):
            self._allowed -= 1
            self._ctx.log(text[start : start + LOGGED_CHARACTERS])
        if self._allowed >= LOG_LINES_A_SECOND:
            self._report_gap()

    def _report_gap(self) -> None:
        if self._dropped:
            self._ctx.log(
                f"{size_text(self._dropped)} of stderr were left out of this log, which takes "
                f"{LOG_LINES:,} lines at once and then {LOG_LINES_A_SECOND} a second",
                level="warning",
            )
            self._dropped = 0
