"""The client of a simulated mesh: the production `Client`, connected in virtual time.

It fails over like the real client. It connects to the first running peer, leaves a peer that stops
answering pings, and resubmits its unfinished tasks to the next one. Waiting advances virtual time.
"""

from collections.abc import Callable
from functools import partial
from typing import Any, Protocol

from mesh.client import Client
from mesh.client.core import ClientCore, ClientTask
from mesh.client.homes import SILENCE_S, Homes, summary
from mesh.client.transport import FAIL_OVER_S, PAUSE_S, PING_S
from mesh.local.errors import NOT_RUNNING, ConnectionLost, NoPeer, Unauthorized
from mesh.local.ipc.codec import for_peer
from mesh.local.messages import Accepted, Ask, LocalMessage, Submit, Welcome
from mesh.local.options import Options
from mesh.runtime.access.guard import Guard
from protocols.machine import MICROSECOND_NS, Instant
from simulations.executor.executor import HandlerExecutor
from simulations.world.peer import SimulatedPeer
from simulations.world.world import World

SOCKET_NS = 20 * MICROSECOND_NS
"""How long a message between a client and its home peer takes."""


class Advance(Protocol):
    """A function that advances virtual time until a condition holds or a timeout passes."""

    def __call__(
        self, done: Callable[[], object], seconds: float, *, is_patience: bool = False
    ) -> bool:
        """Returns whether the condition held in time. `is_patience` marks a default timeout."""


class ClientLink:
    """One connection of a client to a peer's process."""

    def __init__(
        self,
        world: World,
        peer: SimulatedPeer,
        receive: Callable[[LocalMessage], None],
        token: str | None = None,
    ) -> None:
        """Connects to a peer that runs."""
        executor = peer.workers
        assert isinstance(executor, HandlerExecutor), "it runs real handlers"
        self._world = world
        self._receive = receive
        self._executor = executor
        self._unpacker = for_peer()
        self.peer = peer
        self.closed = False
        self.submitter = "client"
        self.unanswered = self.unsent = 0
        self.tasks: dict[str, None] = {}
        server = executor.server
        self.welcome = server.greeting(self)
        self._is_hung_up = False
        self._guard = None if token is None else Guard(server.access, server, self, token)

    @property
    def is_broken(self) -> bool:
        """Whether the peer process at the other end of the connection has ended or hung up."""
        return self._is_hung_up or self.peer.workers is not self._executor

    def hang_up(self) -> None:
        """Closes the connection from the peer's side, once what was sent has arrived."""
        self._world.after(SOCKET_NS, lambda: setattr(self, "_is_hung_up", True))

    def send(self, message: LocalMessage, *, may_linger: bool = False) -> None:
        """Delivers a message from the peer to the client, after the socket's latency."""

        def arrives() -> None:
            if isinstance(message, Welcome):
                self.welcome = message
            elif not (self.closed or self._is_hung_up):
                self._receive(message)

        self._world.after(SOCKET_NS, arrives)

    def write(self, data: bytes) -> None:
        """Delivers bytes from the client to the peer, after the socket's latency."""
        for message in self._unpacker.feed(data):
            arrives, probe = self._arrival(message), self._executor.agents.probe
            if probe is not None and isinstance(message, Ask | Submit):
                arrives = partial(probe.test_asks, message, arrives)
            self._world.after(SOCKET_NS, arrives)

    def _arrival(self, message: LocalMessage) -> Callable[[], None]:
        def arrives() -> None:
            if self.closed or self.is_broken:
                return
            if self.peer.paused_until > self._world.now:
                self._world.at(self.peer.paused_until, arrives)
            elif self._guard is not None:
                self._guard.receive(message)
            else:
                self._executor.server.receive(self, message)

        return arrives

    def close(self) -> None:
        """Closes the connection from the client's side."""
        self.closed = True
        if self.peer.workers is self._executor:
            if self._guard is not None:
                self._guard.close()
            self._executor.server.forget(self)


class VirtualTransport:
    """Keeps a simulated client connected to a live peer. It has the interface of `Transport`.

    Args:
        core: The client's state machine.
        world: The simulation that has the peers.
        advance: A function that advances virtual time until a condition holds or a timeout passes.
        patience: The longest wait without a timeout, in virtual seconds.
        home: The name of the peer to prefer, or "".
    """

    def __init__(
        self,
        core: ClientCore,
        world: World,
        advance: Advance,
        patience: float,
        home: str,
    ) -> None:
        self._core = core
        self._world = world
        self._advance = advance
        self._patience = patience
        self._prefers = home
        self._link: ClientLink | None = None
        self._homes = Homes()
        self._lost_at: float | None = None
        self._problems = ""
        self._next_try = 0.0
        self._silent_since: float | None = None
        self.is_closed = False
        self.seen: set[str] = set()
        """The tasks whose ends the test gets."""

    @property
    def welcome(self) -> Welcome | None:
        """The greeting of the connected peer, or None if there is no connection."""
        return None if self._link is None else self._link.welcome

    @property
    def core(self) -> ClientCore:
        """The client's state machine, whose messages this transport carries."""
        return self._core

    def usable(self) -> "VirtualTransport":
        """Returns this transport, because nothing can interrupt it in virtual time."""
        return self

    def elsewhere(self) -> "VirtualTransport":
        """Returns this transport, because a simulated client never opens a second connection."""
        return self

    def connect(self) -> None:
        """Connects to the first live peer.

        Raises:
            NoPeer: none runs.
        """
        if not self._try_all():
            raise NoPeer(self._problems)

    def await_grant(self) -> None:
        """Waits until a peer has accepted the client's token.

        Raises:
            Unauthorized: The token is not valid.
        """
        self.wait(lambda: self._core.denial or (self.welcome and self.welcome.grant))
        if self._core.denial:
            raise Unauthorized(self._core.denial)

    def close(self) -> None:
        """Closes the connection, and notifies the calls that are waiting."""
        self.is_closed = True
        self._drop()

    def do(self, act: Callable[[], object]) -> None:
        """Calls `act` to change the client's state, and sends the resulting messages."""
        self.pump()
        if self._link is None and not self._core.denial:
            self._wait_for(lambda: self._link is not None, None)
        act()
        self._send()

    def note(self, act: Callable[[], object]) -> None:
        """Calls `act` to change the client's state, without sending anything."""
        act()

    def wait(self, done: Callable[[], object], timeout: float | None = None) -> bool:
        """Advances virtual time until `done()` is true. Returns False if `timeout` passes first.

        Raises:
            NoPeer: No peer has been running for some time.
            ConnectionLost: The client was closed.
            TimeoutError: No timeout was given, and the `patience` of the `LocalMesh` has run out.
        """
        if self._wait_for(done, timeout):
            return True
        if timeout is not None:
            return False
        raise TimeoutError(
            f"timed out after {self._patience:g} virtual seconds: give `result` a timeout, or "
            "raise patience= of LocalMesh"
        )

    def _wait_for(self, done: Callable[[], object], timeout: float | None) -> bool:
        if self.is_closed:
            raise ConnectionLost("the client is closed: open another one")
        begun = self._core.clock()

        def over() -> object:
            return done() or self._is_hopeless(begun)

        # A wait that is rounded to none would be begun again for ever.
        seconds = self._patience if timeout is None else max(timeout, 1e-9)
        held = self._advance(over, seconds, is_patience=timeout is None)
        if done():
            return True
        if held:
            raise NoPeer(self._problems)
        return False

    def _is_hopeless(self, begun: float) -> bool:
        lost_at = self._lost_at
        return lost_at is not None and self._core.clock() - max(lost_at, begun) >= FAIL_OVER_S

    # While time passes.

    def due(self) -> Instant | None:
        """Returns the virtual time at which `pump` must be called next, or None."""
        if self.is_closed or self._core.denial:
            return None
        wanted = [] if (resubmission := self._core.due()) is None else [resubmission]
        if self._link is None:
            wanted.append(self._next_try)
        elif self._silent_since is not None:
            wanted.append(self._silent_since + PING_S + SILENCE_S)
        if not wanted:
            return None
        return self._world.now + max(1, round((min(wanted) - self._core.clock()) * 1_000_000_000))

    def pump(self) -> None:
        """Fails over if the connected peer is down or silent, and sends pending messages.

        Individual pings are not simulated: a running peer counts as answering them, and a paused
        one does not.
        """
        if self.is_closed or self._core.denial:
            return
        link = self._link
        if link and link.peer.is_running and not link.is_broken and self._core.due() is None:
            self._silent_since = None  # This is all that nearly every event leaves to do.
            self._send()
            return
        now = self._core.clock()
        if link is None or link.peer.is_running or not self._core.is_busy:
            self._silent_since = None
        elif self._silent_since is None:
            self._silent_since = now
        since = self._silent_since
        is_silent = since is not None and now - since >= PING_S + SILENCE_S
        if link is not None and (link.is_broken or is_silent):
            self._lose(now)
            if self._core.token is not None:  # A peer may refuse it again at once.
                self._next_try += PAUSE_S
        if self._link is None and now >= self._next_try:
            self._try_all()
            self._next_try = now + PAUSE_S
        self._core.resubmit(now)
        self._send()

    def _lose(self, now: float) -> None:
        assert self._link is not None, "there is a connection to lose"
        self._homes.lost(self._link.peer.name)
        self._drop()
        self._lost_at = self._next_try = now

    def _drop(self) -> None:
        if self._link is not None:
            self._link.close()
            self._link = None
        self._core.disconnected()

    def _try_all(self) -> bool:
        names = [peer.name for peer in self._world.honest if not peer.is_gone]
        order = self._homes.in_order(sorted(names, key=lambda name: name != self._prefers))
        by_name = {peer.name: peer for peer in self._world.peers}
        problems: dict[str, Exception] = {}
        for name in order:
            peer = by_name[name]
            if peer.is_running:
                self._connect(peer)
                return True
            problems[name] = OSError("paused" if peer.core is not None else NOT_RUNNING)
        self._problems = summary(problems)
        return False

    def _connect(self, peer: SimulatedPeer) -> None:
        self._link = ClientLink(self._world, peer, self._receive, self._core.token)
        self._silent_since = None
        self._lost_at = None
        self._homes.found(peer.name)
        self._core.connected(self._link.welcome.peer, self._link.welcome.hint)
        self._send()

    def _receive(self, message: LocalMessage) -> None:
        if isinstance(message, Accepted):
            self.seen.update(message.tasks)
        self._core.receive(message)

    def _send(self) -> None:
        data = self._core.take_outgoing() if self._link is not None else b""
        if data and self._link is not None:
            self._link.write(data)


class LocalClient(Client):
    """A `Client` that is connected to a `LocalMesh`. Its waits and timeouts use virtual time."""

    def __init__(self, core: ClientCore, transport: VirtualTransport) -> None:
        """Internal. Tests get a client from `LocalMesh.client` or `LocalMesh.connect`."""
        self._core = core
        self._transport = transport
        self._options = Options()
        self._seen = transport.seen
        transport.connect()

    def submit(self, /, *args: Any, **inputs: Any) -> Any:
        """As `Client.submit`. The test gets this task's end only if it waits for it."""
        handle = super().submit(*args, **inputs)
        self._seen.discard(handle.id)
        return handle

    def _wait_for(self, entry: ClientTask, *args: Any, **named: Any) -> Any:
        """Waits for a task's end, which the test then has."""
        end = super()._wait_for(entry, *args, **named)
        self._seen.add(entry.id)
        return end
