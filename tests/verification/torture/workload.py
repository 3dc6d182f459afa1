"""Starts operations at a steady rate, and in the end waits for them and audits every peer."""

import contextlib
import itertools
import random
import threading
import time
import traceback
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

from mesh import Client
from tests.verification.torture.actors_and_topics import undelivered
from tests.verification.torture.clients import ERRORS, Clients
from tests.verification.torture.cluster import Cluster, Stuck
from tests.verification.torture.history import (
    ENDED,
    SCHEDULE,
    Board,
    History,
    Recorder,
    Request,
    Schedule,
    read_ledger,
)
from tests.verification.torture.host import Host
from tests.verification.torture.operations import AT_SEVERAL_PEERS, KINDS, User
from tests.verification.torture.reactions import reactions_in

OPEN_LIMIT = 300
"""Operations under way, each a thread. No more are started beyond it."""
REMEMBERED_S = 1800
"""Older operations are neither revisited nor audited, which bounds the work of a long run."""
REVISIT_SHARE = 0.2
SCHEDULE_EVERY_S = 3


class Workload:
    """All users of a run.

    Attributes:
        users: one for each operation so far.
    """

    def __init__(
        self, run: Path, cluster: Cluster, recorder: Recorder, seed: int, shares_keys: bool
    ) -> None:
        self.users: list[User] = []
        self._run, self._cluster, self._recorder, self._seed = run, cluster, recorder, seed
        self._shares_keys = shares_keys
        self._clients = Clients(recorder)
        self._rng = random.Random(f"{seed}/workload")
        self._numbers = itertools.count(1)
        self._threads: list[threading.Thread] = []
        self._lock = threading.Lock()
        self._generator: threading.Thread | None = None
        self._stopping = threading.Event()
        self._first_tick: int | None = None

    @property
    def open(self) -> int:
        return sum(thread.is_alive() for thread in self._threads)

    def start(self, rate: float) -> None:
        self._stopping.clear()
        self._generator = self._spawn("", self._generate, rate)

    def add_schedule(self) -> None:
        deadline = time.monotonic() + self._cluster.patience_s
        cron = f"*/{SCHEDULE_EVERY_S} * * * * *"
        while self._first_tick is None:
            try:
                with Client(address=self._cluster.having("up")[0].socket) as client:
                    inputs = {"operation": SCHEDULE}
                    row = client.schedule(cron, "tick", inputs, name="tick", missed="all")
                self._first_tick = int(row["next"])
            except ERRORS as error:
                if time.monotonic() > deadline:
                    self._cluster.note("no service", detail=f"no schedule was added: {error}")
                    raise Stuck(str(error)) from error
                time.sleep(1)

    def remove_schedule(self) -> None:
        """Removes the schedule after `settle`, and waits until its runs have ended."""
        with Client(address=self._cluster.having("up")[0].socket) as client:
            client.unschedule("tick")
            self._first_tick = None
            self._eventually(lambda: all(t["state"] in ENDED for t in client.tasks(skill="tick")))

    def burst(self) -> None:
        """Submits tasks that are due later at all hosts, and returns right after the replies."""

        def submit(host: Host) -> None:
            for _ in range(3):
                user = self._new_user("delayed")
                user.submit(host)
                self._begin(user, user.follow)

        self._in_parallel("", submit, self._cluster.having("up"), self._cluster.patience_s)

    def expect_service(self, host: Host, kind: str) -> None:
        """Waits until a task has been accepted by this host and has ended there."""

        def is_served() -> bool:
            nonlocal user
            if not user.task:
                user.submit(host)
            if not user.task and not user.operation.keyed:
                user = self._new_user(kind)
            elif user.task:
                user.read(host)
            return user.has_ended

        user = self._new_user(kind)
        if not self._eventually(is_served):
            name = user.operation.name
            self._cluster.note("no service", [host], "the task did not end", operation=name)
        self._begin(user, user.follow)

    def leave_waiting(self, host: Host) -> Callable[[Host], None]:
        """Submits a keyless workflow that waits. Returns a function that expects it replicated."""
        user = self._new_user("mailbox", keyless=True)
        self._in_parallel(user.operation.name, user.submit, [host], self._cluster.patience_s)

        def expect_replication(host: Host) -> None:
            if user.task and not self._eventually(lambda: _copies(user.read(host)) > 1):
                why = "a task that was accepted alone got no second copy"
                self._cluster.note("stuck", [host], why, operation=user.operation.name)
            self._begin(user, user.follow)

        return expect_replication

    def settle(self) -> None:
        """Starts nothing more, and waits for as long as operations, runs or deliveries end."""
        self._stopping.set()
        if self._generator is not None:
            self._generator.join()
        times: set[int] = set()
        if self._first_tick is not None:
            schedule = Schedule(self._first_tick, SCHEDULE_EVERY_S, time.time())
            self._recorder.write(schedule)
            times = set(schedule.times)
        hosts = self._cluster.having("up")
        self._in_parallel("", lambda host: self.expect_service(host, "work"), hosts)

        def left() -> int:
            times.difference_update(round(each.due) for each in read_ledger(self._run))
            return self.open + len(times)

        self._wait_while_shrinking(left)
        self._wait_while_shrinking(lambda: len(undelivered(History.load(self._run))))
        self._settle_reactions(hosts)
        still_open = {thread.name for thread in self._threads if thread.is_alive()}
        for user in self.users:
            if not user.task and (name := user.operation.name) in still_open:
                why = "its submission was never acknowledged"
                self._cluster.note("no service", detail=why, operation=name)

    def _settle_reactions(self, hosts: list[Host]) -> None:
        """Waits until all peers read the same and nothing will expire, and then for reactions."""
        board: dict[str, str | float] | None = None

        def is_at_rest() -> bool:
            nonlocal board
            board, *others = map(self._clients.read_board, hosts)
            if board is None or any(other != board for other in others):
                return False
            return not any(str(state).startswith("brief") for state in board.values())

        if not self._eventually(is_at_rest):
            self._cluster.note("no service", detail="the peers do not agree on the blackboard")
            return
        self._recorder.write(Board(board))
        self._wait_while_shrinking(lambda: len(reactions_in(History.load(self._run)).missed(board)))

    def audit(self) -> None:
        """Reads every task that has ended at every peer."""
        users = [user for user in self._remembered() if user.has_ended]
        hosts = self._cluster.having("up")
        unread = {host: dict.fromkeys(users, "") for host in hosts}

        def read_all(host: Host) -> None:
            while unread[host]:
                for user in list(unread[host]):
                    reply = user.read(host)
                    if reply is not None and reply.state in ENDED:
                        del unread[host][user]
                    else:
                        unread[host][user] = reply.error or reply.state if reply else "NoPeer"
                time.sleep(1)

        for host in hosts:
            self._spawn("", read_all, host)
        self._wait_while_shrinking(lambda: sum(map(len, unread.values())))
        for host in hosts:
            for user, said in unread[host].copy().items():
                name = user.operation.name
                self._cluster.note("unreadable", [host], said or "nothing", operation=name)

    def _generate(self, rate: float) -> None:
        kinds = [kind for kind in KINDS if self._shares_keys or kind not in AT_SEVERAL_PEERS]
        weights = [KINDS[kind][0] for kind in kinds]
        while not self._stopping.wait(self._rng.expovariate(rate)):
            if self.open >= OPEN_LIMIT:
                continue
            user = self._new_user(*self._rng.choices(kinds, weights))
            self._begin(user, user.run)
            if self._shares_keys and self._rng.random() < REVISIT_SHARE:
                keyed = [each for each in self._remembered() if each.operation.keyed]
                with contextlib.suppress(IndexError):
                    old = self._rng.choice(keyed)
                    self._begin(old, old.revisit)

    def _remembered(self) -> list[User]:
        since = time.time() - REMEMBERED_S
        return [
            user
            for user in self.users
            if user.task and not user.operation.awaited and user.operation.time > since
        ]

    def _new_user(self, kind: str, keyless: bool = False) -> User:
        number = next(self._numbers)
        rng = random.Random(f"{self._seed}/{number}")
        user = User(kind, number, rng, self._cluster, self._clients, self._in_parallel)
        if keyless:
            user.drop_key()
        self._recorder.write(user.operation)
        self.users.append(user)
        return user

    # Threads. A request may block for ever, so nobody waits for one without a limit.

    def _begin(self, user: User, action: Callable[[], None]) -> None:
        thread = self._spawn(user.operation.name, action)
        with self._lock:
            self._threads = [each for each in (*self._threads, thread) if each.is_alive()]

    def _spawn(self, operation: str, action: Callable[..., Any], *given: Any) -> threading.Thread:
        def guarded() -> None:
            try:
                action(*given)
            except Exception:  # noqa: BLE001 - it becomes a violation
                detail = traceback.format_exc(-3)
                self._cluster.note("client crashed", detail=detail, operation=operation)

        thread = threading.Thread(target=guarded, name=operation, daemon=True)
        thread.start()
        return thread

    def _in_parallel(
        self,
        operation: str,
        action: Callable[[Any], Any],
        items: Iterable[Any],
        timeout_s: float | None = None,
    ) -> None:
        for thread in [self._spawn(operation, action, item) for item in items]:
            thread.join(timeout_s)

    def _eventually(self, holds: Callable[[], bool]) -> bool:
        held, given_up = threading.Event(), threading.Event()

        def poll() -> None:
            while not holds():
                if given_up.wait(0.5):
                    return
            held.set()

        self._spawn("", poll)
        held.wait(self._cluster.patience_s)
        given_up.set()
        return held.is_set()

    def _wait_while_shrinking(self, left: Callable[[], int]) -> None:
        least, deadline = float("inf"), 0.0
        while now_left := left():
            if now_left < least:
                least, deadline = now_left, time.monotonic() + self._cluster.patience_s
            elif time.monotonic() > deadline:
                return
            time.sleep(1)


def _copies(reply: Request | None) -> int:
    return reply.copies if reply else 0
