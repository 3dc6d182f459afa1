"""The main process of `mesh worker`: it keeps two links, and connects its handlers to one of them.

No handler runs here, so a busy one delays no heartbeat, and a stuck one can be killed. All slots
are offered over the *active* link. When its peer stops or is lost, the *standby* link takes its
place, and the running attempts move there (`session`). Those that cannot are stopped or killed, so
they do not run beside new ones. `handover` replaces a process in which a handler does not stop.

A worker with attempts and without a standby is *searching*: it dials other peers for as long as the
lease of its last link would have lasted. After that it is *cut off*: only its plain attempts go on,
until it finds a peer or the time for an outage is over.

An attempt is *plain* if it is not a workflow, turn, delivery or reaction, and has neither an
exclusive key nor a limit on concurrency.

An outage, in which no peer is in reach, goes through these steps:

1. From three seconds after the last answered heartbeat, the supervisor holds the handlers'
   messages. It also keeps the end of each plain attempt that took a second or more, until a later
   heartbeat is answered.
2. When the lease ends, it stops the attempts that are not plain. It stops a plain one at its
   timeout or deadline, or at the end of `--outage`, and refuses its held writes.
3. The peer does not count the silence against their timeouts, because they may have ended in time.
   It reports the attempts as lost, and their tasks are queued as usual.
4. Back at any peer, the worker declares its agents as sick, so that it gets no new attempt at those
   tasks, and brings its attempts as in a move. Their leaders adopt them again.
5. It reports its true health, and passes on the held messages.

An attempt that was stopped during the outage is brought together with its end, so it counts as
refused. When a refused attempt ends, the peer tells all members what it has spent
(`SpentLate`), and its leader charges what is not paid yet. A plain attempt that was refused and
does not stop makes the process retire, so that the others can finish.
"""

import math
import random
import signal
import socket
from collections.abc import Callable
from concurrent.futures import Future
from functools import partial
from typing import Any, Protocol

import zmq

from mesh.definitions.limits import OUTAGE_S
from mesh.local.ipc.codec import ProtocolError, pack
from mesh.local.messages import Ping
from mesh.local.workers.worker_command import EXIT_BAD_AGENT
from mesh.runtime.remote.clock import now
from mesh.runtime.remote.dialling import Dialler
from mesh.runtime.remote.handlers import STOPPING, HandlerProcess
from mesh.runtime.remote.handover import Handover, close_dialled, dial_in_thread
from mesh.runtime.remote.link import Link, LinkLost, PeerGone
from mesh.runtime.remote.wire import BEAT_S, LEASE_S, WINDOW_BYTES
from protocols.errors import ConfigurationError

LINKS = 2
CHOICE_S = 0.5
"""How long the first link waits for a second one, whose peer may have fewer workers."""
SEARCH_REDIAL_S, REDIAL_S, STANDBY_REDIAL_S = 0.1, 1.0, 5.0
ALONE_REDIAL_S = 30.0
"""A worker keeps looking although its peer knows no other, because that may have been revoked."""
RESTART_S = (0.1, 10.0)
"""The first and the longest pause before handlers that keep failing to start are tried again."""
MOVE_S = 4.0
"""The least time for attempts without a lease to move. It ends before a peer gives a worker up."""
RETURN_S = 20.0
"""The time for attempts to arrive after an outage. The peer stops asking for them sooner."""
ANSWER_S = 1.0
"""How long after a peer's last call the worker still waits for the answers to writes."""
OBSTACLES_LIMIT = 64
"""How many different reasons for not moving are reported for one link."""
STOP_S = 1.0
"""How long an attempt that no peer holds may take to stop, before its process is killed."""
KILLED, NO_STANDBY = "was killed to stop its attempts", "no other peer is ready to take over"
_IN, _OUT = int(zmq.POLLIN), int(zmq.POLLOUT)


class Reporter(Protocol):
    """Tells the operator what the worker does."""

    def working_for(self, peer: str) -> None:
        """Report the peer that the worker takes work from, or "". This is called every second."""

    def warn(self, text: str) -> None:
        """Report a problem that does not stop the worker."""


class Supervisor:
    """The main loop of `mesh worker`, which keeps links to peers and relays for its handlers."""

    def __init__(
        self,
        dialler: Dialler,
        handlers: HandlerProcess,
        restart: Callable[[], HandlerProcess],
        reporter: Reporter,
        drain_s: float,
        outage_s: float = OUTAGE_S,
    ) -> None:
        self._dialler = dialler
        self._handlers: HandlerProcess | None = handlers
        self._restart = restart
        self._reporter = reporter
        self._drain_s = drain_s
        self._outage_s = outage_s
        self._links: list[Link] = []
        self._active: Link | None = None
        self._dialling: Future[Link] | None = None
        self._dial_at = self._choose_at = self._beat_at = self._restart_at = self._pause_s = 0.0
        self._stop_at = self._moved_by = math.inf
        self._outlast_until = 0.0
        """When plain attempts have to stop if no peer has taken them."""
        self._is_cut_off = self._may_be_given_up = False
        self._stopped_by: dict[int, float] = {}
        """When each attempt that was told to stop should have ended."""
        self._seen: bytes | None = None
        """The version vector of the last peer through which the handlers could write."""
        self._wanted_links = LINKS
        self._told_goodbye: Link | None = None
        self._pings = self._signals = 0
        self._is_draining = self._is_settled = False
        self._peer = ""
        self._woken, self._wake = socket.socketpair()
        self._handover = Handover(dialler, restart, reporter.warn, self._wake)

    def run(self) -> None:
        """Work until SIGTERM or SIGINT, and then drain. A second signal stops at once.

        Raises:
            ConfigurationError: The token or the agents are refused for good, or a peer is too old.
        """
        self._wake.setblocking(False)
        signal.set_wakeup_fd(self._wake.fileno())
        for number in (signal.SIGTERM, signal.SIGINT):
            signal.signal(number, self._signalled)
        try:
            while not (self._signals and self._has_drained()):
                if not self._is_draining or self._active is not None or self._is_searching:
                    self._keep_links()
                if not self._is_draining:
                    self._keep_handlers()
                self._move()
                self._await_stops()
                self._release()
                self._hand_over()
                self._relay(self._wait())
                self._keep_time()
        finally:
            if self._handlers is not None:
                self._handlers.kill()
            for handlers in self._handover.processes:
                handlers.kill()
            self._reporter.working_for("")

    def _signalled(self, *_: object) -> None:
        self._signals += 1

    def _has_drained(self) -> bool:
        link, handlers = self._active, self._handlers
        if self._signals > 1 or now() >= self._stop_at:
            if self._handover.processes or not (handlers is None or handlers.is_idle):
                self._reporter.warn("stopping attempts that have not finished")
            return True
        if not self._is_draining:
            self._is_draining, self._stop_at = True, now() + self._drain_s
            for each in filter(None, (handlers, *self._handover.processes)):
                each.hand_over()
        if link is None or handlers is None:
            return not (self._is_searching or self._handover.links)
        if link is not self._told_goodbye and not link.is_moving:
            self._told_goodbye, self._is_settled = link, False
            link.outgoing += STOPPING
        if self._is_between_peers:
            return False
        if handlers.is_idle and not self._is_settled:
            self._ping(link)  # Its answer shows that all results have arrived, and no job follows.
        self._is_settled = handlers.is_idle
        return self._is_settled and handlers.pong == self._pings and not self._handover.links

    def _ping(self, link: Link) -> None:
        self._pings += 1
        link.outgoing += pack(Ping(request=self._pings))

    # Links.

    def _keep_links(self) -> None:
        if self._dialling is not None and self._dialling.done():
            dialled, self._dialling = self._dialling, None
            self._take(dialled)
        if len(self._links) > LINKS:
            self._drop_busiest_spare()
        if self._links and self._dialler.doors != self._links[0].doors:
            if len(self._links[0].doors) > len(self._dialler.doors) >= LINKS:
                self._wanted_links = LINKS + 1  # A peer that has just appeared has no workers.
            self._dialler.doors = self._links[0].doors
            self._dial_at = min(self._dial_at, now() + STANDBY_REDIAL_S)
        if (
            self._dialling is None
            and len(self._links) < self._wanted_links
            and now() >= self._dial_at
        ):
            linked = {link.key: link.address for link in self._links}
            self._dialling = dial_in_thread(partial(self._dialler.dial, linked), self._wake)

    def _lacks_link(self) -> bool:
        return not self._links or len(self._links) < min(LINKS, len(self._dialler.doors))

    def _take(self, dialled: Future[Link]) -> None:
        self._wanted_links = LINKS
        try:
            link = dialled.result()
        except LinkLost as lost:
            if not self._links:
                _give_up_if_final(lost)
            if not (self._links or self._is_searching):
                self._reporter.warn(
                    f"no peer accepts this worker yet, so it keeps trying ({lost}). If the peers "
                    "have moved, name one with --connect HOST:PORT"
                )
            standby_s = STANDBY_REDIAL_S if self._lacks_link() else ALONE_REDIAL_S
            self._redial_after(standby_s if self._links else REDIAL_S)
            return
        self._choose_at = now() + CHOICE_S if link.load and not self._links else 0.0
        self._links.append(link)

    def _drop_busiest_spare(self) -> None:
        """Never drop the only standby. A new link is none until its first heartbeat is answered."""
        spare = [each for each in self._links if each is not self._active and not each.closing]
        if len(spare) <= 1:
            return
        busiest = max(reversed(spare), key=lambda each: each.load)
        if self._standby(besides=busiest) or not self._standby():
            self._links.remove(busiest)
            busiest.close()

    def _redial_after(self, pause_s: float) -> None:
        if self._is_searching:
            pause_s = REDIAL_S if self._is_cut_off else SEARCH_REDIAL_S
        self._dial_at = now() + pause_s * random.uniform(0.5, 1.5)

    def _lose(self, link: Link, why: Exception) -> None:
        _give_up_if_final(why)
        self._links.remove(link)
        is_gone = isinstance(why, PeerGone)
        was_refused = link is self._active and not (is_gone or self._peer or self._signals)
        self._redial_after(STANDBY_REDIAL_S if was_refused else SEARCH_REDIAL_S)
        if not self._links and self._dialling is not None:
            # The search for a standby leaves out this peer, which may be the only reachable one.
            self._dialling.add_done_callback(close_dialled)
            self._dialling = None
        if link is self._active:
            self._active = None
            if self._handlers is not None:
                may_be_lost = is_gone and link.seen is None
                self._handlers.session.delivered(link.delivered_s if may_be_lost else math.inf)
                self._handlers.take_back_ends()
            if self._handlers is not None and not self._handlers.is_idle:
                if is_gone:
                    self._take_attempts_from(link, self._handlers)
                else:
                    self._end_handlers(KILLED)
            self._reporter.warn(f"left {link.peer}: {why}")
        link.close()  # This comes last, because it makes the peer run the attempts elsewhere.

    # Moving to another peer.

    def _take_attempts_from(self, link: Link, handlers: HandlerProcess) -> None:
        session, standby = handlers.session, self._standby()
        least_s = 0.0 if session.has_exclusive or standby is None else now() + MOVE_S
        if self._moved_by == math.inf:
            self._outlast_until = link.answered_s + self._outage_s
            self._may_be_given_up = not link.is_moving
        self._moved_by = min(self._moved_by, max(link.ends_s, least_s))
        is_late = now() + STOP_S >= self._moved_by
        is_late = is_late and (session.has_exclusive or not self._outlasting(handlers))
        obstacle = "a lease is about to end" if is_late else handlers.obstacle
        if standby is None and is_late:
            obstacle = NO_STANDBY
        if obstacle:
            self._end_handlers(f"{KILLED}, which cannot move: {obstacle}")
            return
        if not session.is_arriving:
            self._seen = link.seen
        for bond in session.bound(now(), has_vector=self._seen is not None).values():
            self._reporter.warn(f"stopping an attempt that cannot move: {bond}")
        handlers.start_over(self._seen)
        self._search(handlers)

    def _search(self, handlers: HandlerProcess) -> None:
        session = handlers.session
        if now() >= self._moved_by - STOP_S:
            outlasting = self._outlasting(handlers)
            if not (outlasting or self._is_cut_off):
                self._end_handlers(f"{KILLED}, which cannot move: {NO_STANDBY}")
                return
            if not self._is_cut_off:
                self._is_cut_off, left_s = True, self._outlast_until - now()
                self._reporter.warn(
                    f"cut off, so plain tasks go on for up to {left_s:.0f} s more, possibly beside "
                    "their retries; with `--outage 0` they would stop"
                )
            handlers.unsent += session.stop_all_but(outlasting)
            if not (outlasting and session.are_plain(session.stopping)):
                return
        if standby := self._standby():
            if self._is_cut_off:
                self._is_cut_off, self._moved_by = False, now() + RETURN_S
            handlers.start_over(self._seen)  # The attempts have run for longer by now.
            is_returning = self._may_be_given_up and bool(session.outlasting(now()))
            self._activate(standby, handlers, is_returning=is_returning)

    def _outlasting(self, handlers: HandlerProcess) -> set[int]:
        return handlers.session.outlasting(now()) if now() < self._outlast_until else set()

    def _await_stops(self) -> None:
        """Kill the handlers if an attempt does not stop. For a plain one, let the others finish."""
        handlers, link, before = self._handlers, self._active, self._stopped_by
        if handlers is None or not (handlers.session.stopping or before):
            return
        session = handlers.session
        self._stopped_by = {job: before.get(job, now() + STOP_S) for job in session.stopping}
        overdue = [job for job, by_s in self._stopped_by.items() if now() >= by_s]
        if not overdue:
            return
        if session.are_plain(overdue) and not handlers.is_done:
            handlers.is_asked_to_retire |= not self._is_between_peers
        elif link is None:
            self._end_handlers(f"{KILLED}, which cannot move: {NO_STANDBY}")
        elif not session.is_arriving or now() >= self._moved_by:
            self._lose(link, LinkLost("an attempt that could not move there did not stop"))

    @property
    def _must_hold(self) -> bool:
        """Whether the handlers' messages have to wait."""
        return self._is_between_peers or (self._active is not None and self._active.is_in_doubt)

    def _release(self) -> None:
        if self._handlers is not None and not self._must_hold:
            data = self._handlers.release()
            if self._active is not None:
                self._active.outgoing += data + self._handlers.session.take_costs()

    @property
    def _is_searching(self) -> bool:
        return self._active is None and self._handlers is not None and not self._handlers.is_idle

    def _standby(self, besides: Link | None = None) -> Link | None:
        """Return a link whose peer answers, and would take over the attempts."""
        others = [it for it in self._links if it not in (self._active, besides) and not it.closing]
        fresh_s = now() + LEASE_S / 2
        return next((it for it in others if it.takes_attempts and it.ends_s > fresh_s), None)

    @property
    def _is_between_peers(self) -> bool:
        link, handlers = self._active, self._handlers
        if link is None or handlers is None:
            return self._is_searching
        return link.is_moving or handlers.session.is_arriving

    def _move(self) -> None:
        """Leave a peer that has asked for it, or take the next step of a move."""
        if self._handlers is not None and self._is_searching:
            self._search(self._handlers)
        link, handlers = self._active, self._handlers
        if link is None or handlers is None:
            if not self._is_searching:
                self._moved_by, self._is_cut_off = math.inf, False
            return
        if self._moved_by == math.inf:
            if now() < link.move_by_s and not link.is_moving:
                self._leave(link, handlers)
            return
        session = handlers.session
        if now() >= self._moved_by - STOP_S:
            handlers.unsent += session.give_up()
        link.outgoing += session.to_peer
        session.to_peer.clear()
        if not session.is_arriving:
            self._moved_by = math.inf
        elif now() >= self._moved_by:
            self._lose(link, LinkLost("the attempts did not arrive there in time"))

    def _leave(self, link: Link, handlers: HandlerProcess) -> None:
        """Begin a move. Attempts that cannot move may finish first, while the peer waits."""
        session = handlers.session
        may_wait = now() < link.last_call_s + (ANSWER_S if session.is_writing else 0.0)
        bond = next(iter(session.bound(now()).values()), "") if may_wait else ""
        obstacle = (bond or handlers.obstacle) if self._standby() else NO_STANDBY
        if not obstacle:
            link.closing, link.is_moving = "the worker moves to another peer", True
        elif obstacle not in link.obstacles and len(link.obstacles) < OBSTACLES_LIMIT:
            link.obstacles.add(obstacle)
            self._reporter.warn(f"cannot move from {link.peer} yet: {obstacle}")

    # Handlers.

    def _keep_handlers(self) -> None:
        if self._handlers is None and now() >= self._restart_at:
            self._handlers = self._restart()
        handlers, usable = self._handlers, [link for link in self._links if not link.closing]
        if self._active or not (usable and handlers and handlers.is_registered):
            return
        if handlers.is_idle and (now() >= self._choose_at or not self._lacks_link()):
            handlers.start_over()
            self._activate(min(usable, key=lambda link: link.load), handlers)

    def _activate(self, link: Link, handlers: HandlerProcess, is_returning: bool = False) -> None:
        self._active = link
        link.outgoing += handlers.offer(is_returning=is_returning)
        self._ping(link)

    def _hand_over(self) -> None:
        is_leaving = self._is_draining or self._is_between_peers
        if is_leaving or self._handlers is None or self._active is None:
            self._handover.call_off()
        elif successor := self._handover.advance(self._handlers, self._active):
            self._links.remove(self._active)
            self._handlers, self._active = successor
            self._handlers.pong = self._pings
            self._links.append(self._active)

    def _end_handlers(self, what: str = "", kind: str = "WorkerCrashed") -> None:
        handlers, self._handlers, self._stopped_by = self._handlers, None, {}
        assert handlers is not None, "only a running process ends"
        status = handlers.kill()
        if status == EXIT_BAD_AGENT and not handlers.is_registered:
            raise ConfigurationError(
                "the agents cannot be loaded: fix the error that is shown above"
            )
        why = f"the handlers' process {what or f'ended with status {status}'}"
        self._reporter.warn(why)
        least_s, most_s = RESTART_S
        self._pause_s = min(most_s, max(least_s, 2 * self._pause_s)) if handlers.is_idle else 0.0
        self._restart_at = now() + self._pause_s
        if self._active is not None:
            self._active.outgoing += handlers.last_words(kind, why)
            self._active.closing, self._active = why, None

    # The loop.

    def _wait(self) -> dict[Any, int]:
        """Send what can be sent, and wait for input or for the next deadline."""
        processes = {self._handlers: self._active} | self._handover.processes
        links = dict.fromkeys(self._links, self._handlers) | self._handover.links
        watched: list[tuple[Any, int]] = [(self._woken.fileno(), _IN)]
        for handlers, its in processes.items():
            if handlers is not None:
                handlers.flush()
                reads = _IN if its is None or len(its.outgoing) < WINDOW_BYTES else 0
                if handlers is self._handlers and self._must_hold:
                    reads = _IN if handlers.can_hold else 0
                watched.append((handlers.socket.fileno(), reads | (_OUT if handlers.unsent else 0)))
        for link, handlers in links.items():
            link.flush(has_room=handlers is None or len(handlers.unsent) < WINDOW_BYTES)
            watched += [(link.socket, _IN), (link.monitor, _IN)]
        time = now()
        deadlines = [self._dial_at, self._choose_at, self._restart_at, self._stop_at]
        deadlines += [self._moved_by - STOP_S, self._moved_by, *self._stopped_by.values()]
        due = min(self._beat_at, *[each for each in deadlines if each > time], time + BEAT_S)
        due = min([due, *[link.ends_s for link in links]])
        return dict(zmq.zmq_poll(watched, max(0, int((due - time) * 1000) + 1)))

    def _relay(self, ready: dict[Any, int]) -> None:
        if self._woken.fileno() in ready:
            self._woken.recv(256)
        handlers = self._handlers
        if handlers is not None and ready.get(handlers.socket.fileno(), 0) & ~_OUT:
            if (data := handlers.read(hold=self._must_hold)) is None:
                self._end_handlers()
            elif self._active is not None:
                self._active.outgoing += data
        for link in list(self._links):
            try:
                self._read(link, ready)
            except (LinkLost, ProtocolError) as lost:
                self._lose(link, lost)
        self._handover.relay(ready)

    def _read(self, link: Link, ready: dict[Any, int]) -> None:
        for data in link.receive(ready):
            if link is self._active and self._handlers is not None:
                link.outgoing += self._handlers.give(data, is_moving=link.is_moving)
                self._is_settled = self._is_settled and self._handlers.is_idle

    def _keep_time(self) -> None:
        if is_due := now() >= self._beat_at:
            self._beat_at = now() + BEAT_S
            standby = self._standby()
            for link in self._links:
                link.beat(None if standby is None else standby.load)
            self._handover.beat()
            if self._handlers is not None and self._active is not None:
                self._handlers.session.delivered(self._active.delivered_s)
            if self._handlers is not None and (fault := self._handlers.fault()):
                self._end_handlers(*fault)
        is_offered = self._handlers is not None and self._handlers.pong == self._pings
        peer = self._active.peer if self._active and is_offered and not self._signals else ""
        if is_due or peer != self._peer:
            self._peer = peer
            self._reporter.working_for(peer)


def _give_up_if_final(why: Exception) -> None:
    if isinstance(why, LinkLost) and why.is_final:
        raise ConfigurationError(str(why))
