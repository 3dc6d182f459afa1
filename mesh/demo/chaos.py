"""Kills the peer that leads the audit's tasks, half-way, and tells how the mesh gets over it."""

import threading
import time

import msgspec

from mesh.demo.crew import Arrival
from mesh.demo.face import DemoMesh, Outcome
from mesh.demo.narration import FAULT, GOSSIP, TASKS, Narrator, about

POLL_S = 0.05
HALF = 0.5
"""The share of the work that is done before the kill."""
GONE = ("dead", "left", "crashed", "down")
"""The words for a member that is no more."""


class Kill(msgspec.Struct, kw_only=True):
    """One kill. Seconds; `known_after` is 0 until the mesh knows of the death."""

    peer: str
    after: float
    tasks_done: int
    known_after: float = 0.0


class Chaos:
    """The half-way kill of one run, and the recovery from it.

    Args:
        mesh: where peers are killed.
        narrator: who hears of it.
        wanted: False to leave every peer be, and only watch for tasks that ran again.
    """

    def __init__(self, mesh: DemoMesh, narrator: Narrator, wanted: bool) -> None:
        self.kills: list[Kill] = []
        self.rerun: list[str] = []
        self._mesh = mesh
        self._narrator = narrator
        self._wanted = wanted
        self._begin = time.monotonic()
        self._stop = threading.Event()
        self._watcher: threading.Thread | None = None

    def see(self, arrival: Arrival, what: str, done: int, share: float) -> None:
        """Takes note of one ended task, and kills half-way.

        Args:
            arrival: the end of the task.
            what: the task in words.
            done: how many tasks have ended.
            share: of the estimated work, how much they were.
        """
        outcome = arrival.outcome
        if outcome.attempts > 1:
            self._tell_rerun(outcome, what)
        if self._wanted and share >= HALF:
            self._wanted = False
            self._kill(done)

    def close(self) -> None:
        """Stops watching."""
        self._stop.set()
        if self._watcher is not None:
            self._watcher.join()

    def _tell_rerun(self, outcome: Outcome, what: str) -> None:
        self.rerun.append(what)
        if len(self.rerun) == 1:
            who = f" by {outcome.producer}" if outcome.producer else ""
            self._narrator.say(about(TASKS, f"re-run: {what}, attempt {outcome.attempts}{who}"))

    def _kill(self, done: int) -> None:
        client = self._mesh.connect()
        try:
            victim = client.home
            others = [row for row in client.peers() if row["name"] != victim]
        finally:
            client.close()
        if all(row["state"] != "alive" for row in others):
            self._narrator.say(about(FAULT, "there is no second peer, so none is killed"))
            return
        kill = Kill(peer=victim, after=time.monotonic() - self._begin, tasks_done=done)
        self._mesh.kill(victim)
        self.kills.append(kill)
        text = f"killed {victim}, which leads the audit's tasks, with SIGKILL, and deleted its disk"
        self._narrator.say(about(FAULT, text))
        self._watcher = threading.Thread(
            target=self._watch, args=(kill, time.monotonic()), name="watcher", daemon=True
        )
        self._watcher.start()

    def _watch(self, kill: Kill, since: float) -> None:
        """Asks until the members have the victim down as dead."""
        client = self._mesh.connect()
        try:
            while not self._stop.is_set():
                rows = [row for row in client.peers() if row["name"] == kill.peer]
                if not rows or rows[0]["state"] in GONE:
                    kill.known_after = time.monotonic() - since
                    text = (
                        f"{kill.peer} is known to be dead, {kill.known_after:.2f} s after the kill"
                    )
                    self._narrator.say(about(GOSSIP, text))
                    return
                self._stop.wait(POLL_S)
        finally:
            client.close()
