"""A client's connection to its home peer, over blocking sockets and without threads.

The thread that waits reads; where several wait, one of them reads for all. A peer that is
silent for `SILENCE_S` after a ping, or whose connection breaks, is left for the next one.

**Interruptions.** Ctrl-C, and whatever a signal's handler raises, may end a wait anywhere.
Nearly always that is while it waits for the socket: nothing is lost, and the connection stays.
Where it comes while bytes are read or written, the connection is given up, and the next use
connects to the same peer, for which the same keys are the same tasks. A handler that uses the
client that it has interrupted has a connection of its own for that (`usable`).

**Closing.** The cancel of an interrupted call is only repeated while somebody reads. So closing,
and the end of a program that has not closed its client, wait up to `CANCELS_S` for the answer.

**Forks.** A child forgets its parent's connection (`forks`).
"""

import atexit
import contextlib
import math
import os
import select
import socket
import threading
import time
import weakref
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from mesh.client import fork_safety, homes
from mesh.client.core import ClientCore
from mesh.client.homes import Addresses, Homes, Introduction, pause_of
from mesh.local.errors import ConnectionLost, MeshError, NoPeer, Unauthorized
from mesh.local.ipc.codec import RECEIVE_BYTES, ProtocolError, Unpacker, for_local
from mesh.local.ipc.connecting import connected
from mesh.local.messages import FromPeer, Welcome
from mesh.local.workers.handler_slot import handlers_turns

PING_S = 1.0
FAIL_OVER_S = 10.0
"""How long all peers may be unreachable before a wait gives up."""
PAUSE_S = 0.1
SHORTEST_WAIT_S = 0.001
CANCELS_S = 2.0
"""How long closing waits for the answers to the cancels of interrupted calls."""

_transports: "weakref.WeakSet[Transport]" = weakref.WeakSet()


class _Attempt(NamedTuple):
    """A connection whose peer has until the monotonic time `latest` to show that it is alive."""

    sock: socket.socket
    introduction: Introduction
    latest: float


class Transport:
    """Keeps a core connected to some live peer."""

    def __init__(self, core: ClientCore, addresses: Addresses, known: Homes | None = None) -> None:
        """Takes the core, and where peers may be; `connect` follows, or the first wait does it."""
        self._core = core
        self._addresses = addresses
        self._beside: Transport | None = None
        self._elsewhere: Transport | None = None
        self._homes = known or Homes()
        core.is_alone = self._homes.are_last
        self._begin()
        self._closed = False
        self._unfinished: _Attempt | None = None
        """An attempt that the next wait resumes. Short waits would otherwise never connect."""
        self._full_s = 0.0
        """When a full peer wants to be asked again, seconds; 0 where none is."""
        self.home = ""
        """The socket of the peer that this client is connected to."""
        self._welcome: Welcome | None = None
        fork_safety.follow(self)
        _transports.add(self)

    def _begin(self) -> None:
        """What a connection has, and what the threads of one process have."""
        self._lock = threading.RLock()
        self._turn = threading.Condition(self._lock)
        self._entered: dict[int, bool] = {}
        self._later: deque[Callable[[], object]] = deque()
        """What was to be noted while this thread was inside."""
        self._is_reading = False
        self._sock: socket.socket | None = None
        self._unpacker: Unpacker[FromPeer] = for_local()
        self._unsent = bytearray()
        self._heard = self._pinged = self._lost_at = 0.0

    def forked(self) -> None:
        """This process is a child: the connection is its parent's."""
        sock = self._sock
        self._begin()
        self._abandon_attempt()
        if sock is not None:
            sock.close()  # this copy alone: a shutdown would be the parent's, too
        self._core.forked(os.urandom(8).hex())

    @property
    def welcome(self) -> Welcome | None:
        """What the home peer said of itself."""
        return self._welcome

    @property
    def core(self) -> ClientCore:
        """What it carries messages for."""
        return self._core

    @property
    def is_entered(self) -> bool:
        """Whether this thread is inside already: a signal's handler has interrupted it."""
        return self._entered.get(threading.get_ident(), False)

    def usable(self) -> "Transport":
        """This one, or, where a signal's handler has interrupted it, one beside it.

        Raises:
            NoPeer, Refused: as `connect`.
        """
        if not self.is_entered:
            return self
        if self._beside is None:
            core = self._core.another(os.urandom(8).hex())
            beside = Transport(core, self._addresses, self._homes.beside(self.home))
            beside.connect()
            self._beside = beside
        return self._beside.usable()

    def elsewhere(self) -> "Transport":
        """Another connection, for tasks that this one's home has no room for."""
        with self._lock:
            if self._elsewhere is None:
                core = self._core.another(os.urandom(8).hex())
                self._elsewhere = Transport(core, self._addresses, self._homes.beyond(self.home))
            return self._elsewhere

    def connect(self, restart_timeout: float | None = None) -> None:
        """Connects to the first live peer; waits a while where peers are full or restart.

        Raises:
            NoPeer: none answers.
            Refused: a peer does not want this client.
        """
        begun = time.monotonic()
        until, full = begun + FAIL_OVER_S * self._homes.slowness, ""
        latest = math.inf if restart_timeout is None else begun + restart_timeout
        while (problems := self._try_all(until)) is not None:
            self._abandon_attempt()
            if refusal := self._homes.refusal(begun):
                raise refusal
            if self._homes.restarting_at >= begun and time.monotonic() < latest:
                time.sleep(PAUSE_S)
                begun = time.monotonic()
                until = begun + FAIL_OVER_S
                continue
            full = problems if self._full_s else full
            if time.monotonic() >= until:  # The last try may have had no time for an answer.
                raise NoPeer(full or problems)
            if not self._full_s:
                raise NoPeer(problems)
            time.sleep(self._full_s)

    def close(self) -> None:
        """Waits briefly for pending cancels, and closes the connection; whoever waits is told."""
        transports = self._with_others()
        try:
            _deliver_cancels(transports)
        finally:
            for each in transports:
                each._close()  # noqa: SLF001 - it is of this class

    def _with_others(self) -> list["Transport"]:
        """Returns this transport, and all that were opened for it."""
        transports = [self]
        for other in filter(None, (self._beside, self._elsewhere)):
            transports += other._with_others()  # noqa: SLF001 - it is of this class
        return transports

    def _close(self) -> None:
        self._closed = True
        if self.is_entered:
            # What was interrupted goes on after this, finds the connection closed, and ends.
            _shut_down(self._sock)
            return
        with self._lock:
            self._drop()
            self._abandon_attempt()

    # An interruption must never leave a mark behind that stops everything else. Python looks
    # for signals at calls and jumps only, so a plain assignment and the `try` that undoes it
    # are not torn apart, nor are the first words of a `finally`.

    def do(self, act: Callable[[], object]) -> None:
        """Lets `act` change the core, and sends what follows from it.

        Raises:
            ConnectionLost: the client was closed.
        """
        me = threading.get_ident()
        self._entered[me] = True
        try:
            with self._lock:
                self._refuse_closed()
                self._change(self._notice_hang_up)
                self._change(act)
                self._change(self._send)
                sock = self._sock
            while self._unsent and self._is_reading and sock is not None and sock is self._sock:
                # Whoever reads does not know of it, and sleeps.
                if not _is_ready(sock, select.POLLOUT, PING_S):
                    break
                with self._lock:
                    self._change(self._send)
        finally:
            self._entered[me] = False

    def note(self, act: Callable[[], object]) -> None:
        """Lets `act` change the core where nothing is to be sent.

        It may come from a generator that is collected in the middle of anything.
        """
        me = threading.get_ident()
        if self._entered.get(me):
            self._later.append(act)
            return
        self._entered[me] = True
        try:
            with self._lock:
                act()
        finally:
            self._entered[me] = False

    def wait(self, done: Callable[[], object], timeout: float | None = None) -> bool:
        """Reads until `done()`; False where the timeout came first.

        Raises:
            NoPeer: no peer can be reached any more.
            ConnectionLost: the client was closed.
        """
        begun = time.monotonic()
        # Whoever has no time at all still hears what has come.
        until = None if timeout is None else begun + max(timeout, SHORTEST_WAIT_S)
        me = threading.get_ident()
        self._entered[me] = True
        try:
            if (turns := handlers_turns()) is not None:
                with turns as run_handlers:
                    return self._wait_beside(run_handlers, done, begun, until)
            while True:
                is_over = self._wait_once(done, begun, until)
                if is_over is not None:
                    return is_over
        finally:
            self._entered[me] = False

    def _wait_beside(
        self, run: Callable[[], None], done: Callable[[], object], begun: float, until: float | None
    ) -> bool:
        """Waits in turns with embedded handlers that need this thread, and may use this client."""
        me, due = threading.get_ident(), begun + SHORTEST_WAIT_S
        while not self._wait_once(done, begun, until if self._sock is None else due):
            if until is not None and time.monotonic() >= until:
                return bool(self._wait_once(done, begun, until))
            if time.monotonic() >= due:
                self._entered[me] = False
                run()
                self._entered[me] = True
                due = time.monotonic() + SHORTEST_WAIT_S
        return True

    def _wait_once(
        self, done: Callable[[], object], begun: float, until: float | None
    ) -> bool | None:
        """One turn of a wait: reads, or waits for the thread that does; None for another turn."""
        reads = False
        try:
            with self._lock:
                while self._later:
                    self._later.popleft()()
                if done():
                    return True
                left = PING_S if until is None else until - time.monotonic()
                if left <= 0:
                    return False
                self._refuse_closed()
                if self._is_reading:
                    self._turn.wait(max(SHORTEST_WAIT_S, min(PING_S, left)))
                    return None
                self._is_reading = reads = True
            if self._sock is None:
                self._look_for_home(begun, until)
            else:
                self._serve(until)
        finally:
            if reads:
                self._is_reading = False
                with self._lock:
                    self._turn.notify_all()
        return None

    def _refuse_closed(self) -> None:
        if self._closed:
            raise ConnectionLost("the client is closed: open another one")

    def _serve(self, until: float | None) -> None:
        """Says what is to be said, and hears what comes next."""
        silence_s = homes.SILENCE_S * self._homes.slowness
        with self._lock:
            sock = self._sock
            self._change(self._speak)
            if sock is None or sock is not self._sock:
                return
            silent_at = self._pinged + silence_s if self._pinged else self._heard + PING_S
            wake = min(t for t in (until, self._core.due(), silent_at) if t is not None)
            events = select.POLLIN | (select.POLLOUT if self._unsent else 0)
        is_ready = _is_ready(sock, events, wake - time.monotonic())
        with self._lock:
            if sock is not self._sock:
                return  # another thread has lost or closed it meanwhile
            if is_ready:
                self._change(self._listen)
            elif self._pinged and time.monotonic() - self._pinged >= silence_s:
                self._lose()

    # The lock is held.

    def _change(self, act: Callable[[], object]) -> None:
        """Changes what is kept here, whole or at the price of the connection."""
        try:
            act()
        except MeshError:
            raise  # nothing has changed
        except BaseException:
            self._drop()
            raise

    def _notice_hang_up(self) -> None:
        """Gives up a connection that the peer has closed while nobody was reading from it.

        Whatever was written to it now would count as sent, and its outcome as unknown.
        """
        sock = self._sock
        if sock is None or self._is_reading:
            return
        poll = select.poll()
        poll.register(sock, select.POLLHUP)
        while sock is self._sock and poll.poll(0):
            self._listen()

    def _speak(self) -> None:
        now = time.monotonic()
        self._core.resubmit(now)
        if not self._pinged and now - self._heard >= PING_S:
            self._core.ping()
            self._pinged = now
        self._send()

    def _send(self) -> None:
        if self._sock is None:
            return
        self._unsent += self._core.take_outgoing()
        if not self._unsent:
            return
        try:
            sent = self._sock.send(self._unsent)
        except BlockingIOError:
            return
        except OSError:
            self._lose()
            return
        del self._unsent[:sent]

    def _listen(self) -> None:
        assert self._sock is not None, "checked just before"
        try:
            data = self._sock.recv(RECEIVE_BYTES)
        except BlockingIOError:
            return  # there was room to write
        except OSError:
            data = b""
        if not data:
            self._lose()
            return
        self._heard, self._pinged = time.monotonic(), 0.0
        if self._unpacker.is_inside_message:
            self._core.note_progress()
        try:
            for message in self._unpacker.feed(data):
                self._core.receive(message)
        except ProtocolError:
            self._lose()
            return
        if self._homes.must_leave(self._core, self.home):
            self._lose()

    def _lose(self) -> None:
        """The connection is broken, or another home is wanted."""
        self._homes.lost(self.home)
        self._drop()

    def _drop(self) -> None:
        """Ends the connection."""
        sock, self._sock = self._sock, None
        if sock is not None:
            self._lost_at = time.monotonic()
            _shut_down(sock)
            sock.close()
        self._unsent.clear()
        self._core.disconnected()

    # Finding a home.

    def _look_for_home(self, begun: float, until: float | None) -> None:
        try:
            problems = self._try_all(until)
        except Unauthorized as error:
            with self._lock:
                self._core.deny(error.message)
            return
        if problems is None:
            return
        now = time.monotonic()
        if refusal := self._homes.refusal(self._lost_at or begun):
            with self._lock:
                self._core.refuse_requests(refusal)
        if now >= self._homes.hopeless_at(max(begun, self._lost_at), FAIL_OVER_S):
            raise NoPeer(problems)
        self._homes.left = ""
        pause = max(PAUSE_S * self._homes.slowness, self._full_s)
        time.sleep(pause if until is None else max(0.0, min(pause, until - now)))

    def _try_all(self, until: float | None) -> str | None:
        """Connects to the first address that answers; otherwise says what is wrong with each."""
        problems: dict[str, Exception] = {}
        try:
            addresses = self._addresses()
        except NoPeer as error:
            return str(error)
        for address, patience in self._homes.tries(addresses, problems):
            latest = time.monotonic() + patience
            try:
                self._try(address, latest, latest if until is None else until)
            except (OSError, ProtocolError) as error:
                problems[address] = error
                if self._unfinished is not None:
                    break
            else:
                return None
        self._full_s = pause_of(problems)
        self._homes.failed(problems)
        self._core.peer_expected_at = self._homes.expected_at
        return self._homes.summary(problems)

    def _abandon_attempt(self) -> None:
        attempt, self._unfinished = self._unfinished, None
        if attempt is not None:
            attempt.sock.close()

    def _try(self, address: str, latest: float, until: float) -> None:
        """Connects. The peer has time until `latest`, and the caller until `until`."""
        attempt, self._unfinished = self._unfinished, None
        is_remote = self._homes.is_remote
        introduction: Introduction | None = None
        if attempt is None:
            sock = self._homes.tunnel(address) or connected(address, min(latest, until))
        else:
            sock, introduction, latest = attempt
        try:
            if introduction is None:
                introduction = Introduction(
                    sock, self._core.token, self._core.wants_types, is_remote=is_remote
                )
            while not introduction.is_over:
                if not _is_ready(sock, select.POLLIN, min(latest, until) - time.monotonic()):
                    if is_remote and until < latest and not self._closed:
                        self._unfinished = _Attempt(sock, introduction, latest)
                    raise TimeoutError
                introduction.take(sock.recv(RECEIVE_BYTES))
            with self._lock:
                self._refuse_closed()
                self._homes.meet(address, introduction.welcome)
                self._sock, self._unpacker, self.home = sock, introduction.unpacker, address
                self._heard, self._pinged = time.monotonic(), 0.0
                self._welcome = introduction.welcome
                self._homes.found(address)
                self._change(partial(self._core.connected, introduction.peer, introduction.hint))
                self._change(self._send)
        except BaseException:
            if self._sock is not sock and self._unfinished is None:
                sock.close()
            raise


@atexit.register
def deliver_all_cancels() -> None:
    """Waits briefly for the pending cancels of all clients, because the program is ending."""
    # A tunnel that has to reconnect cannot start its thread any more.
    with contextlib.suppress(RuntimeError):
        _deliver_cancels(list(_transports))


def _deliver_cancels(transports: list[Transport]) -> None:
    """Waits up to `CANCELS_S` in all, and then gives up the remaining cancels with a warning."""
    until = time.monotonic() + CANCELS_S
    transports = [each for each in transports if each.core.unconfirmed_cancels()]
    # A signal's handler cannot read for what it has interrupted.
    turns = deque(each for each in transports if not each.is_entered)
    try:
        while turns and (left := until - time.monotonic()) > 0:
            share = left / len(turns)  # One busy peer must not use up the time of the others.
            each = turns.popleft()
            with contextlib.suppress(MeshError):
                if not each.wait(partial(_has_no_cancels, each.core), share):
                    turns.append(each)
    finally:
        for each in transports:
            warn_of_unconfirmed_cancels(each.core)
            each.note(each.core.abandon_cancels)


def _has_no_cancels(core: ClientCore) -> bool:
    return not core.pending_cancels()


def warn_of_unconfirmed_cancels(core: ClientCore) -> None:
    """Logs a warning if a client ends before all of its cancels were answered."""
    if tasks := core.unconfirmed_cancels():
        import logging  # Importing it would slow down the start of every command.

        others = f" and {len(tasks) - 1} more" if len(tasks) > 1 else ""
        logging.getLogger("mesh.client").warning(
            "no peer has confirmed the cancel of an interrupted call, so %s%s may still be "
            "running: `mesh tasks` lists tasks, and `mesh cancel` stops them",
            tasks[0],
            others,
        )


def _is_ready(sock: socket.socket, events: int, timeout: float) -> bool:
    """Waits until a socket can be read, or written; False where the time is over."""
    poll = select.poll()
    try:
        poll.register(sock, events)
    except ValueError:
        return True  # closed by another thread
    return bool(poll.poll(1000 * max(SHORTEST_WAIT_S, timeout)))


def _shut_down(sock: socket.socket | None) -> None:
    """Wakes a thread that reads from it."""
    if sock is not None:
        with contextlib.suppress(OSError):  # it was broken already
            sock.shutdown(socket.SHUT_RDWR)
