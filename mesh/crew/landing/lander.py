"""Keeps a crew's queue while that is this host's turn. `queue` has the rules, and this the I/O.

Nothing here has to survive. An item's progress says that it is queued, and its workflow waits for a
message with the verdict. So a host that takes over reads the blackboard and the branch, and only
repeats the tests of what had not landed.
"""

import contextlib
import logging
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from queue import Empty, SimpleQueue

import msgspec

from mesh import MeshError, Refused
from mesh.crew.board import ITEMS, ORDERS, PROGRESS
from mesh.crew.errors import Unreachable, is_passing
from mesh.crew.host import Host
from mesh.crew.landing import testers
from mesh.crew.landing.presence import Beacon, keeper
from mesh.crew.landing.proposals import Proposal, Proposer, stopped_by
from mesh.crew.landing.queue import Answer, Build, Entry, Land, Queue, Start, Stop
from mesh.crew.landing.testers import Run, Trial
from mesh.crew.records import BASE, Place, Progress, Verdict, clipped

TICK_S = 0.25
LOOK_S, FETCH_S = 1.0, 5.0
"""How often the branch is read while changes are queued, and how often a remote's is fetched."""
RELOAD_S = 60.0
"""How often everything is read again, in case the watch has missed a change."""
HANDOVER_S = 120.0
"""For how long a host fails to reach the remote before it lets another try. That repeats tests."""
REST_S = 3.0
"""How long a host gets no test after one that it could not carry out."""
PLACES_LIMIT, NOTE_BYTES = 100, 400
"""How many of the queue's changes people are shown, and how much of each note."""
NEVER = float("-inf")

Objection = Callable[[float], Verdict | None]
"""Returns None if the items are as the backlog has had them since a time, and else why not."""


class Lander:
    """One host's thread, which keeps the queue or waits for its turn to."""

    def __init__(
        self, host: Host, beacon: Beacon, objection: Objection, warn: Callable[[str], None]
    ) -> None:
        self._host, self._beacon, self._objection, self._warn = host, beacon, objection, warn
        self._term: _Term | None = None
        self._said: set[str] = set()
        self._is_ending = False

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        """Take part. At the end, the running tests are waited for, unless the host is stopped."""
        self._beacon.open()
        self._host.watch(self._hear, self._reload)
        thread = threading.Thread(target=self._run, name="crew-queue", daemon=True)
        thread.start()
        try:
            yield
        finally:
            self.wind_down()
            thread.join()

    def wind_down(self) -> None:
        """Start no further test, and leave the queue to another host once none is running."""
        self._is_ending = True
        self._beacon.tell(slots=0)
        if (term := self._term) is not None:
            term.wake()

    def _hear(self, key: str) -> None:
        if (term := self._term) is not None:
            term.hear(key)

    def _reload(self) -> None:
        if (term := self._term) is not None:
            term.loaded_at = NEVER

    def _run(self) -> None:
        host, beacon = self._host, self._beacon
        while not host.stopped.is_set():
            hosts = beacon.hosts
            for notice in (it for each in hosts.values() for it in each.notices):
                self._say(notice)
            if keeper(hosts) == beacon.name:
                self._term = self._term or _Term(host, beacon, self._objection, self._say)
                self._step(self._term)
            else:
                self._resign()
                host.stopped.wait(TICK_S)
            if self._is_ending and not (self._term and self._term.is_testing):
                break
        self._resign()
        beacon.tell(since=None)

    def _step(self, term: "_Term") -> None:
        try:
            term.step(starts=not self._is_ending)
        except Exception as error:
            if not is_passing(error):
                # Its changes would otherwise wait for ever, and the run with them.
                logging.getLogger(__name__).debug("the queue has failed", exc_info=True)
                self._say(why := f"the queue has failed: {error!r}")
                term.give_up(Verdict("obstacle", clipped(why, NOTE_BYTES)))
            else:
                term.note_outage(str(error))
            self._host.stopped.wait(1)

    def _resign(self) -> None:
        if self._term is not None:
            self._term.stop()
            self._term = None
            self._beacon.tell(places=[], notices=[])

    def _say(self, text: str) -> None:
        if text not in self._said:
            self._said.add(text)
            self._warn(text)


class _Term:
    """The time for which this host keeps the queue."""

    def __init__(
        self, host: Host, beacon: Beacon, objection: Objection, warn: Callable[[str], None]
    ) -> None:
        self._host, self._beacon, self._objection, self._warn = host, beacon, objection, warn
        self._queue, self._proposer = Queue(), Proposer(host)
        self._news: SimpleQueue[str | tuple[int, Verdict] | None] = SimpleQueue()
        self._unread: dict[str, None] = {}
        self._asking: dict[str, Progress] = {}
        """The progress of each item that is queued, and `_proposals` those without a verdict."""
        self._proposals: dict[str, Proposal] = {}
        self._verdicts: dict[str, Verdict] = {}
        self._unsent: dict[str, None] = {}
        self._runs: dict[int, Run] = {}
        self._ready_at: dict[str, float] = {}
        """When each change has entered the queue, or its latest test has ended."""
        self._resting: dict[str, float] = {}
        self._has_begun = False
        self._failing_since: float | None = None
        self.loaded_at = self._looked_at = self._fetched_at = NEVER

    @property
    def is_testing(self) -> bool:
        """Whether a test is running."""
        return bool(self._runs)

    def hear(self, key: str) -> None:
        """Take the key of an entry that has changed. Any thread may call this."""
        kind, _, id = key.removeprefix(self._host.names.key("")).partition("/")
        if kind in (PROGRESS, ITEMS, ORDERS):
            self._news.put(id)

    def wake(self) -> None:
        """End the wait for news. Any thread may call this."""
        self._news.put(None)

    def step(self, *, starts: bool) -> None:
        """Wait briefly for news, and do all that can be done."""
        self._take_news(TICK_S * self._has_begun)
        if not self._has_begun:
            testers.cancel_all(self._host)
            self._has_begun = True
        while not self._host.stopped.is_set() and keeper(self._beacon.hosts) == self._beacon.name:
            self._send()
            if not self._queue.has_answers:  # They are for the requests that it has now.
                self._read()
            self._queue.slots = len(self._runs) + len(self._free_slots()) if starts else 0
            match self._queue.next(time.monotonic()):
                case None:
                    break
                case Answer(id, verdict):
                    self._answer(id, verdict)
                case Stop(number) if number in self._runs:
                    self._runs.pop(number).stop()
                case Start() as start:
                    self._start(start)
                case Build() as build:
                    self._build(build)
                case Land() as land:
                    self._land(land)
            self._take_news(0)
        self._show(self._queue.places())

    def note_outage(self, note: str) -> None:
        """Show why nothing goes on."""
        self._show([msgspec.structs.replace(it, note=note) for it in self._queue.places()])

    def give_up(self, verdict: Verdict) -> None:
        """Answer all changes alike, and begin with an empty queue."""
        self.stop()
        self._queue = Queue()
        for id in [it for it in self._asking if it not in self._verdicts]:
            self._answer(id, verdict)

    def stop(self) -> None:
        """Cancel the running tests."""
        while self._runs:
            self._runs.popitem()[1].stop()

    def _show(self, places: list[Place]) -> None:
        shown = [
            msgspec.structs.replace(it, note=clipped(it.note, NOTE_BYTES))
            for it in places[:PLACES_LIMIT]
        ]
        self._beacon.tell(places=shown, notices=[*self._queue.notices.values()])

    # Reading.

    def _take_news(self, wait_s: float) -> None:
        with contextlib.suppress(Empty):
            news = self._news.get(timeout=wait_s)
            while True:
                if isinstance(news, str):
                    self._unread[news] = None
                elif news is not None:
                    self._take_result(*news)
                news = self._news.get_nowait()
        hosts = self._beacon.hosts
        for number in [it for it, run in self._runs.items() if run.name not in hosts]:
            self._take_result(number, Verdict("held"))

    def _take_result(self, number: int, verdict: Verdict) -> None:
        if (run := self._runs.pop(number, None)) is None:
            return
        run.stop()
        self._ready_at[run.item] = time.monotonic()
        if verdict.kind not in ("passed", "failed"):
            if verdict.note and run.name not in self._resting and not self._host.stopped.is_set():
                self._warn(f"a test is started again, because {verdict.note}")
            self._resting[run.name] = time.monotonic() + REST_S
        self._queue.tested(number, verdict)

    def _read(self) -> None:
        board, now = self._host.board, time.monotonic()
        if now > self.loaded_at + RELOAD_S:
            found = board.all_recorded().values()
            self._unread |= {it.id: None for it in found if it.queued or it.contested}
            self._unread |= dict.fromkeys(self._asking)
            self.loaded_at = now
        for id in [*self._unread]:
            self._take(board.recorded(id))
            del self._unread[id]
        if self._proposals and now > self._looked_at + LOOK_S:
            is_urgent = now > self._fetched_at + FETCH_S
            with contextlib.suppress(Unreachable):  # Tests go on, and a landing will say so.
                self._host.branch.refresh(is_urgent=is_urgent)
            self._looked_at = time.monotonic()
            self._fetched_at = self._looked_at if is_urgent else self._fetched_at
            self._look_at_tips()

    def _take(self, progress: Progress) -> None:
        """Bring the queue in line with an item's progress, its text and its orders."""
        id, queue, earlier = progress.id, self._queue, self._asking.pop(progress.id, None)
        queued = progress.queued if progress.workflow else None
        is_same = earlier is not None and earlier.queued == queued
        if queued is not None:
            self._asking[id] = progress
        if is_same and id in self._verdicts:
            assert earlier is not None, "it has been answered"
            if progress.version > earlier.version:  # It has asked again.
                self._unsent[id] = None
            return
        is_lively = (
            not progress.pauses and time.time() < progress.turned + self._host.settings.timeout
        )
        is_resolving = bool(progress.workflow) and is_lively
        queue.claim(id, self._host.branch.of(id), progress.contested if is_resolving else ())
        if not is_same:
            queue.withdraw(id)
            for kept in (self._proposals, self._verdicts, self._unsent, self._ready_at):
                kept.pop(id, None)
        with self._about(id):
            if id in self._proposals:
                if self._proposer.is_outdated(self._proposals[id]):
                    self._answer(id, Verdict("outdated"))
            elif queued is not None:
                self._enter(self._proposer.read(progress, queued))

    def _enter(self, proposal: Proposal) -> None:
        id, queued = proposal.item.id, proposal.queued
        (tip, bases), branch = self._proposer.tip(proposal.item), self._host.branch.of(id)
        self._queue.moved(branch, tip)
        self._queue.enter(
            Entry(id, branch, queued.since, proposal.paths, queued.goal, len(bases) > 1)
        )
        self._proposals[id], self._ready_at[id] = proposal, time.monotonic()

    def _look_at_tips(self) -> None:
        for id, proposal in [*self._proposals.items()]:
            with self._about(id):
                self._queue.moved(self._host.branch.of(id), self._proposer.tip(proposal.item)[0])

    @contextlib.contextmanager
    def _about(self, id: str) -> Iterator[None]:
        """Have an error end one change's stay, and hold up no other."""
        try:
            yield
        except (MeshError, TimeoutError) as error:
            self._answer(id, stopped_by(error))

    # Acting.

    def _answer(self, id: str, verdict: Verdict) -> None:
        self._queue.withdraw(id)
        self._proposals.pop(id, None)
        if id in self._asking:
            self._verdicts[id], self._unsent[id] = verdict, None

    def _send(self) -> None:
        client = self._host.board.client.options(patience=testers.PATIENCE_S)
        for id in [*self._unsent]:
            progress = self._asking[id]
            assert progress.queued is not None, "it has asked"
            verdict = msgspec.to_builtins(self._verdicts[id])
            try:
                client.send(progress.workflow, progress.queued.ticket, verdict)
            except Refused as refused:  # Its workflow may have ended.
                if is_passing(refused):
                    raise
            del self._unsent[id]

    def _free_slots(self) -> list[str]:
        """Return the host of each free slot, those of the host with the fewest tests first."""
        now, busy = time.monotonic(), Counter(run.name for run in self._runs.values())
        free = [
            (number, name)
            for name, presence in self._beacon.hosts.items()
            if now >= self._resting.get(name, NEVER)
            for number in range(busy[name], presence.slots)
        ]
        return [name for _, name in sorted(free, key=lambda it: it[0])]

    def _start(self, start: Start) -> None:
        test, number, proposal = start.test, start.number, self._proposals[start.test.id]
        if not (free := self._free_slots()):  # Its host has left just now.
            self._queue.tested(number, Verdict("held"))
            return
        is_old, is_remote = proposal.queued.goal == "old-tests", free[0] != self._beacon.name
        trial = Trial(
            test.id, test.commit, proposal.base if is_old else start.parent, is_old, start.flaked
        )
        with self._about(test.id):
            if is_remote:
                changes = [self._proposals[id].change for id in (*start.ahead, test.id)]
                trial = msgspec.structs.replace(
                    trial,
                    known=list(self._proposer.tip(proposal.item)[1]),
                    with_contents=[it.snapshot for it in changes if it and it.snapshot.contents],
                )
            self._runs[number] = Run(
                self._host, free[0], trial, lambda it: self._news.put((number, it)),
                is_remote=is_remote,
            )  # fmt: skip

    def _build(self, build: Build) -> None:
        with self._about(build.id):
            outcome = self._proposer.build(self._proposals[build.id], build)
            if isinstance(outcome, Verdict):
                self._answer(build.id, outcome)
            else:
                self._queue.built(build, outcome)

    def _land(self, land: Land) -> None:
        if land.id != BASE and (objection := self._objection(self._ready_at[land.id])):
            if objection.kind == "held":
                self._queue.hold(land.id, objection.note, time.monotonic())
            else:
                self._answer(land.id, objection)
            return
        failing_since, self._failing_since = self._failing_since or time.monotonic(), None
        try:
            verdict = self._proposer.land(self._proposals[land.id], land)
        except (MeshError, TimeoutError) as error:
            verdict = stopped_by(error)
            if is_passing(error) and time.monotonic() > failing_since + HANDOVER_S:
                self._beacon.go_last()
            elif is_passing(error):
                self._failing_since = failing_since
        if verdict is None:
            self._look_at_tips()
        elif verdict.kind == "landed":
            self._queue.landed(land.id)
            self._looked_at = self._fetched_at = time.monotonic()  # The swap has shown the tip.
        elif verdict.kind == "held":
            self._queue.hold(land.id, verdict.note, time.monotonic())
        else:
            self._answer(land.id, verdict)
