"""Tells a developer what goes wrong in a mesh, for `mesh dev` and `mesh.embedded`.

A thread reads the local peers' *signs*, a few counters that cost them next to nothing. The signs
decide when it takes a *look*, which runs the checks for the whole mesh:

=====================================================  =========================================
A task has died, or has ended with warnings            At once
A condition awaits confirmation, or a slot is in use   After `CONFIRM_S`
Anything else has changed                              After `BUSY_S`
Nothing has changed                                    After `IDLE_S`, for other hosts' partitions
=====================================================  =========================================

While look after look finds something, the pause between them doubles, so a flood is summed up.

Lists of tasks are already masked, so a notice shows nothing that `mesh tasks` would hide. A worker
tells its peer whether a single slot is only the default. Somebody who wrote `slots=1` has chosen
the queue.

The watch has these costs and limits:

- While work is going on, the checks run every five seconds in each watching process, and once more
  when it leaves. An idle mesh is checked once a minute.
- A look reads the newest 200 dead letters, runs with warnings and suspended runs. Further dead
  letters are counted, and an older suspended run is found stranded when it wakes.
- Nothing records what was reported, so each start reports again what is still there.
"""

import contextlib
import os
import re
import shlex
import threading
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec

from mesh.local.errors import MeshError
from mesh.local.ipc import one_shot_request
from mesh.local.ipc.discovery import MESH_FOLDER, sockets
from mesh.local.ipc.one_shot_request import NoAnswer, QuestionRefused
from mesh.local.notices.failures import IsLogged
from mesh.local.notices.finding import Finding
from mesh.local.notices.news import CONFIRM_S, Incomplete, News

TICK_S, BUSY_S, IDLE_S = 1.0, 5.0, 60.0
LONGEST_PAUSE_S = 30.0
ASK_S = 5.0
LEAVING_S = 5.0
"""How long the last look may take, if peers are slow or frozen."""
NOTICES_LIMIT = 10
"""The most findings that one look shows. It counts the others."""
_COMMAND = re.compile(r"`(mesh [a-z][^`]*)`")


class Signs(msgspec.Struct, frozen=True):
    """A peer's answer to the verb ``signs``, as in docs/reference/local-protocol.md."""

    boot: int = 0
    dead: int = 0
    warned: int = 0
    attempts: int = 0
    open: int = 0
    skills: tuple[str, ...] = ()
    loading: bool = False
    full: tuple[str, ...] = ()
    waited: tuple[str, ...] = ()


class Watch:
    """Passes notices to `tell`, each as what is wrong and what to do. Both are safe to print."""

    def __init__(
        self, folder: Path, tell: Callable[[str, str], None], is_logged: IsLogged | None = None
    ) -> None:
        self._folder, self._tell = folder, tell
        self._news = News(is_logged)
        self._signs: dict[Path, Signs] | None = None
        """The peers' signs as they were read before the last round of checks."""
        self._is_complete = self._may_look_again = False
        self._looked_at = self._not_before = float("-inf")
        self._pause_s = 0.0
        self._deadline = float("inf")
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, name="mesh-notices", daemon=True)
        self.has_named_command = False
        """Whether any notice has recommended a command."""

    def start(self) -> None:
        """Watch in a thread, until `stop`."""
        self._thread.start()

    def stop(self) -> None:
        """End the thread, and report any findings that have not been reported yet."""
        self._stopping.set()
        self._deadline = time.monotonic() + LEAVING_S
        if self._thread.is_alive():
            self._thread.join(LEAVING_S)
        if not self._thread.is_alive() and (signs := self._read_signs()):
            is_due = self._patience_s(signs) < IDLE_S
            why = self._look(signs, time.monotonic(), is_last=True)[1] if is_due else ""
            self._may_look_again = not why
            if why:
                self._show(f"the last check for failures is incomplete: {why}", "run `mesh doctor`")

    def report_late_failures(self) -> None:
        """After `stop`, report the failures during the agents' shutdown, but no stranded tasks."""
        if self._may_look_again:
            self._may_look_again, self._deadline = False, time.monotonic() + LEAVING_S
            if (signs := self._read_signs()) and _progress(signs) != _progress(self._signs or {}):
                self._look(signs, time.monotonic(), with_conditions=False)

    def tick(self, now: float) -> None:
        """Read the peers' counters (signs), and run the checks if they are due."""
        if now < self._not_before or not (signs := self._read_signs()):
            return
        if now - self._looked_at < self._patience_s(signs):
            return
        self._looked_at = now
        found, _ = self._look(signs, now)
        if found:
            is_flood = now - self._not_before < 2 * TICK_S
            self._pause_s = min(2 * self._pause_s, LONGEST_PAUSE_S) if is_flood else TICK_S
            self._not_before = now + self._pause_s

    def _run(self) -> None:
        while not self._stopping.wait(TICK_S):
            self.tick(time.monotonic())

    def _patience_s(self, signs: dict[Path, Signs]) -> float:
        """Return how long after the last look the next one is due."""
        if self._signs is None or _failures(signs) != _failures(self._signs):
            return 0
        is_crowded = sum(each.open for each in signs.values()) > 1
        slots = {name for it in signs.values() for name in it.waited + it.full * is_crowded}
        if self._news.is_confirming or slots - self._news.queueing:
            return CONFIRM_S
        return IDLE_S if self._is_complete and signs == self._signs else BUSY_S

    def _look(
        self,
        signs: dict[Path, Signs],
        now: float,
        is_last: bool = False,
        with_conditions: bool = True,
    ) -> tuple[bool, str]:
        """Report what is new. Return whether there was any, and why the look is incomplete."""
        socket, every = next(iter(signs)), signs.values()

        def ask(verb: str, arguments: Any) -> Any:
            return self._ask(socket, verb, arguments)

        waited, full = (it for s in every for it in s.waited), (it for s in every for it in s.full)
        checks = [
            self._news.dead_letters(ask, sum(each.dead for each in every)),
            self._news.warnings(ask, sum(each.warned for each in every)),
            self._news.refused_voters(ask),
            self._news.queues(ask, waited, full),
        ]
        is_loading = any(each.loading for each in every)
        if with_conditions and not is_loading:
            checks.append(self._news.conditions(ask, now, is_last))
        found: list[Finding] = []
        why = ""
        for check in checks:
            try:
                for finding in check:
                    found.append(finding)  # What precedes an error is kept.
            except NoAnswer as error:
                why = str(error)
                break
            except (QuestionRefused, Incomplete) as error:
                why = why or str(error)
        self._signs, self._is_complete = signs, not why
        self._report(found)
        return bool(found), why

    def _read_signs(self) -> dict[Path, Signs]:
        """Return the signs of the local peers that answer."""
        signs: dict[Path, Signs] = {}
        with contextlib.suppress(MeshError, OSError):  # The folder may have been deleted.
            for _, socket in sockets(self._folder):
                with contextlib.suppress(NoAnswer, QuestionRefused):
                    signs[socket] = msgspec.convert(self._ask(socket, "signs", None), Signs)
        return signs

    def _ask(self, socket: Path, verb: str, arguments: Any) -> Any:
        if (left_s := min(ASK_S, self._deadline - time.monotonic())) <= 0:
            raise NoAnswer(f"it did not answer within {LEAVING_S:g} s", refused=False)
        return one_shot_request.ask(socket, verb, arguments, left_s)

    def _report(self, found: list[Finding]) -> None:
        # The totals are about the whole mesh, and account for whatever else is left out.
        named = [each for each in found if each.subject != "mesh"]
        for each in (*named[:NOTICES_LIMIT], *(it for it in found if it.subject == "mesh")):
            self._show(f"{each.check}: {each.subject}: {each.found}", each.remedy)
        if rest := Counter(each.check for each in named[NOTICES_LIMIT:]):
            counts = ", ".join(f"{count} about {check}" for check, count in rest.items())
            self._show(f"there are further notices: {counts}", "run `mesh doctor`")

    def _show(self, problem: str, remedy: str) -> None:
        self.has_named_command |= _COMMAND.search(remedy) is not None
        self._tell(_printable(problem), _printable(_with_folder(remedy, self._folder)))


def _with_folder(text: str, folder: Path) -> str:
    """Add ``--dir`` to the commands in a text, unless they find the folder by themselves."""
    with contextlib.suppress(OSError):
        if folder.resolve() == Path.cwd() / MESH_FOLDER and not os.environ.get("MESH_DIR"):
            return text
    option = f"--dir {shlex.quote(str(folder.absolute()))}"
    return _COMMAND.sub(lambda command: f"`{command[1]} {option}`", text)


def _failures(signs: dict[Path, Signs]) -> set[tuple[Path, int, int, int]]:
    """Return what changes when a task dies or ends with warnings, or a peer starts."""
    return {(socket, each.boot, each.dead, each.warned) for socket, each in signs.items()}


def _progress(signs: dict[Path, Signs]) -> object:
    """Return what also changes when an attempt ends, which may leave a warning with its run."""
    return _failures(signs), sum(each.attempts for each in signs.values())


def _printable(text: str) -> str:
    """Return a text that can neither drive a terminal nor forge a line of a log."""
    return "".join(each if each.isprintable() else " " for each in text)
