"""A client's connection for asyncio and trio: tasks in the background read, ping and fail over.

They belong to the event loop, not to the task that opened the client: fixtures, notebooks and
exit stacks open in one task and close in another. So they are in no task group.
However long all peers are gone, they go on looking for one; whoever waits meanwhile is told
after `FAIL_OVER_S`, each with an error of its own.
"""

import asyncio
import contextlib
import os
import socket
import sys
import time
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

import anyio
import anyio.lowlevel

from mesh.client import fork_safety, homes
from mesh.client import transport as limits
from mesh.client.core import Awaited, ClientCore
from mesh.client.homes import Addresses, Homes, Introduction, pause_of
from mesh.local.errors import ConnectionLost, NoPeer, Refused, Unauthorized
from mesh.local.ipc.codec import RECEIVE_BYTES, ProtocolError
from mesh.local.ipc.connecting import AGAIN_S, is_connected, open_socket
from mesh.local.messages import Welcome
from mesh.local.workers.handler_slot import mesh_context

PAUSE_MOST_S = 1.0
"""Between two looks for a peer, once nobody has answered for `FAIL_OVER_S`."""
CANCELS_PAUSE_S = 0.005
"""How often closing checks whether the pending cancels have been answered."""
NOT_OPEN = (
    "this AsyncClient is not connected: use it as `async with AsyncClient() as client`, or "
    "`await client.connect()` first"
)
OPEN_ALREADY = (
    "this AsyncClient is connected already: `async with` it once, and pass `client` to whoever "
    "needs it, or make another one"
)
CLOSED = "the client is closed, or its event loop has ended: `await client.connect()` again"
ELSEWHERE = (
    "this AsyncClient is connected in another event loop: make one in each loop, or use `Client`, "
    "which threads may share"
)


class AsyncTransport:
    """Keeps a core connected to some live peer, from within one event loop."""

    def __init__(self, core: ClientCore, addresses: Addresses, known: Homes | None = None) -> None:
        """Takes the core, and where peers may be; `connect` follows, in the loop that uses it."""
        self._core = core
        self._addresses = addresses
        self._elsewhere: AsyncTransport | None = None
        self._homes = known or Homes()
        core.is_alone = self._homes.are_last
        self._home = ""
        self._full_s = 0.0
        self._loop: object = None
        """The event loop that it is open in."""
        self._was_open = self._is_inherited = False
        self._needs_closing = False
        """It was opened and not closed, even if its background tasks have ended since."""
        self._sock: socket.socket | None = None
        self._problems = "no peer answers"
        self._ending = CLOSED
        self.welcome: Welcome | None = None
        fork_safety.follow(self)

    def forked(self) -> None:
        """This process is a child: the connection, and the loop, are its parent's."""
        sock, self._sock = self._sock, None
        if sock is not None:
            sock.close()  # this copy alone: a shutdown would be the parent's, too
        self._elsewhere = None
        self._is_inherited = self._is_inherited or self._loop is not None
        self._loop = None
        self._core.forked(os.urandom(8).hex())

    @property
    def core(self) -> ClientCore:
        """What it carries messages for."""
        return self._core

    def elsewhere(self) -> "AsyncTransport":
        """Another connection, for tasks that this one's home has no room for."""
        if self._elsewhere is None:
            core = self._core.another(os.urandom(8).hex())
            known = self._homes.beyond(self._home)
            self._elsewhere = AsyncTransport(core, self._addresses, known)
            self._elsewhere.begin()
        return self._elsewhere

    async def connect(self) -> None:
        """Connects to the first live peer, and keeps connected until `close`.

        Raises:
            NoPeer: none answers.
            RuntimeError: it is open already.
        """
        if self._loop is not None:
            is_here = self._loop is _running_loop()
            raise RuntimeError(OPEN_ALREADY if is_here else ELSEWHERE)
        self._loop = _running_loop()
        try:
            begun = time.monotonic()
            while (problems := await self._try_all()) is not None:
                if refusal := self._homes.refusal(begun):
                    raise refusal
                if self._homes.restarting_at >= begun:
                    await anyio.sleep(limits.PAUSE_S)
                    begun = time.monotonic()
                    continue
                until = begun + limits.FAIL_OVER_S * self._homes.slowness
                if not self._full_s or time.monotonic() >= until:
                    raise NoPeer(problems)
                await anyio.sleep(self._full_s)
        except BaseException:
            self._loop = None
            raise
        self.begin()

    async def close(self) -> None:
        """Waits briefly for pending cancels, and ends the connection. Whoever waits is told.

        Any task of its loop may call this.

        Raises:
            RuntimeError: it is open in another event loop.
        """
        self._is_inherited = False  # by a child that has never used it
        if self._loop is None and not self._needs_closing:
            return
        if self._loop not in (None, _running_loop()):
            raise RuntimeError(ELSEWHERE)
        await self._close(time.monotonic() + limits.CANCELS_S)

    async def _close(self, until: float) -> None:
        # The caller is often being cancelled, which is what has interrupted its call.
        with anyio.CancelScope(shield=True):
            try:
                while self._core.pending_cancels() and time.monotonic() < until:
                    if self._loop is None and not self._restart():
                        break
                    await anyio.sleep(CANCELS_PAUSE_S)
            finally:
                limits.warn_of_unconfirmed_cancels(self._core)
                self._core.abandon_cancels()
                self._needs_closing = False
                ended = None if self._loop is None else self._ended
                if ended is not None:
                    self._scope.cancel()
                other, self._elsewhere = self._elsewhere, None
                if other is not None:
                    await other._close(until)  # noqa: SLF001 - it is of this class
            if ended is not None:
                await ended.wait()

    def _restart(self) -> bool:
        """Starts the background tasks again, which `asyncio.run` cancels with all the others.

        Returns False if the event loop takes no new tasks, as trio does at its very end.
        """
        try:
            self.begin()
        except RuntimeError:
            self._loop = None
        return self._loop is not None

    def usable(self) -> "AsyncTransport":
        """This one, where whoever asks may wait here.

        Raises:
            ConnectionLost: it was closed.
            RuntimeError: it was never open, or is in another event loop.
        """
        loop = _running_loop()
        if self._loop is None and self._is_inherited:
            self.begin()
        elif self._loop is None:
            raise ConnectionLost(self._ending) if self._was_open else RuntimeError(NOT_OPEN)
        elif self._loop is not loop:
            raise RuntimeError(ELSEWHERE)
        return self

    def begin(self) -> None:
        """Keeps connected until `close`, and looks for a home first where there is none."""
        self._loop = _running_loop()
        self._is_inherited, self._was_open, self._needs_closing = False, True, True
        self._outgoing, self._delayed, self._ended = anyio.Event(), anyio.Event(), anyio.Event()
        self._waiting: dict[object, anyio.Event] = {}
        self._unsent = bytearray()
        self._lost_at = time.monotonic()
        self._scope = anyio.CancelScope()
        self._task = _start(self._run, "mesh client")
        self._flush()

    def _flush(self) -> None:
        """What the core has to say is sent soon."""
        self._outgoing.set()

    def do(self, act: Callable[[], object]) -> None:
        """Lets `act` change the core; what follows from it is sent soon."""
        act()
        self._flush()

    def note(self, act: Callable[[], object]) -> None:
        """Lets `act` change the core where nothing is to be sent."""
        act()

    async def wait(self, done: Awaited, timeout: float | None = None) -> bool:
        """Waits until `done()`; False where the timeout came first.

        Raises:
            NoPeer: no peer can be reached.
            ConnectionLost: the client was closed.
        """
        begun = time.monotonic()
        until = None if timeout is None else begun + timeout
        while not done():
            if self._loop is None:
                raise ConnectionLost(self._ending)
            now, latest = time.monotonic(), until
            if latest is not None and now >= latest:
                return False
            if self._sock is None:
                hopeless = self._homes.hopeless_at(max(begun, self._lost_at), limits.FAIL_OVER_S)
                if now >= hopeless:
                    raise NoPeer(self._problems)
                latest = hopeless if latest is None else min(latest, hopeless)
            bell = done.changing.bell
            if not isinstance(bell, anyio.Event) or bell.is_set():
                bell = done.changing.bell = anyio.Event()
            me = object()
            self._waiting[me] = bell
            try:
                with anyio.move_on_after(None if latest is None else latest - now):
                    await bell.wait()
            finally:
                del self._waiting[me]
        return True

    def _wake_all(self) -> None:
        for bell in self._waiting.values():
            bell.set()

    # In the background.

    async def _run(self) -> None:
        try:
            with self._scope:
                await anyio.lowlevel.checkpoint()  # whoever closes it at once ends it here
                while True:
                    if self._sock is not None:
                        await self._serve(self._sock)
                        self._homes.lost(self._home)
                        self._drop()
                    await self._find_home()
        except Exception as error:  # noqa: BLE001  # whoever waits is told; the loop is not ours
            self._ending = f"the client's connection ended by an error: {error!r}"
        finally:
            # Also when the loop ends, and nobody has closed the client.
            with contextlib.suppress(OSError):
                self._send()
            self._drop()
            self._loop = None
            self._wake_all()
            self._ended.set()

    async def _serve(self, sock: socket.socket) -> None:
        """Serves one connection until it breaks or falls silent."""

        async def work(part: Callable[[socket.socket], Awaitable[None]]) -> None:
            with contextlib.suppress(OSError, ProtocolError):
                await part(sock)
            group.cancel_scope.cancel()

        async with anyio.create_task_group() as group:
            group.start_soon(work, self._read)
            group.start_soon(work, self._write)
            group.start_soon(work, self._watch_silence)

    async def _read(self, sock: socket.socket) -> None:
        while not self._homes.must_leave(self._core, self._home):
            data = await _received(sock)
            if not data:
                return
            self._heard, self._pinged = time.monotonic(), 0.0
            if self._unpacker.is_inside_message:
                self._core.note_progress()
            for message in self._unpacker.feed(data):
                self._core.receive(message)
            if self._core.has_outgoing:
                self._flush()
            if self._core.due() is not None:
                self._delayed.set()

    async def _write(self, sock: socket.socket) -> None:
        while True:
            if self._send():
                await anyio.wait_writable(sock)
            else:
                await self._outgoing.wait()
                self._outgoing = anyio.Event()

    def _send(self) -> bool:
        """Sends what there is; whether some of it is left."""
        if self._sock is None:
            return False
        self._unsent += self._core.take_outgoing()
        with contextlib.suppress(BlockingIOError):
            while self._unsent:
                del self._unsent[: self._sock.send(self._unsent)]
        return bool(self._unsent)

    async def _watch_silence(self, sock: socket.socket) -> None:
        while True:
            due = self._core.due()
            pause = limits.PING_S if due is None else due - time.monotonic()
            with anyio.move_on_after(min(limits.PING_S, max(limits.SHORTEST_WAIT_S, pause))):
                await self._delayed.wait()
                self._delayed = anyio.Event()
                continue
            now = time.monotonic()
            self._core.resubmit(now)
            if self._pinged and now - self._pinged >= homes.SILENCE_S * self._homes.slowness:
                return
            if not self._pinged and now - self._heard >= limits.PING_S:
                self._core.ping()
                self._pinged = now
            self._flush()

    def _drop(self) -> None:
        sock, self._sock = self._sock, None
        if sock is not None:
            self._lost_at = time.monotonic()
            sock.close()
            self._wake_all()  # from now on, their patience counts
        self._unsent.clear()
        self._core.disconnected()

    async def _find_home(self) -> None:
        pause = limits.PAUSE_S
        while (problems := await self._look()) is not None:
            self._problems = problems
            if refusal := self._homes.refusal(self._lost_at):
                self._core.refuse_requests(refusal)
            if time.monotonic() - self._lost_at >= limits.FAIL_OVER_S:
                pause = min(2 * pause, PAUSE_MOST_S)
            self._homes.left = ""
            await anyio.sleep(max(limits.PAUSE_S * self._homes.slowness, self._full_s))
            self._outgoing = anyio.Event()
            with anyio.move_on_after(pause - limits.PAUSE_S):
                await self._outgoing.wait()  # whoever wants something has it looked for at once

    async def _look(self) -> str | None:
        if self._core.denial:
            await anyio.sleep_forever()  # No peer would take the token.
        try:
            return await self._try_all()
        except Unauthorized as error:
            self._core.deny(error.message)
            return str(error)
        except Refused as error:
            return str(error)  # perhaps the next look finds another peer there

    async def _try_all(self) -> str | None:
        """Connects to the first address that answers; otherwise says what is wrong with each."""
        problems: dict[str, Exception] = {}
        try:
            addresses = self._addresses()
        except NoPeer as error:
            return str(error)
        for address, patience in self._homes.tries(addresses, problems):
            try:
                with anyio.fail_after(patience):
                    await self._try(address, time.monotonic() + 0.9 * patience)
            except (OSError, ProtocolError) as error:
                problems[address] = error
            else:
                return None
        self._full_s = pause_of(problems)
        self._homes.failed(problems)
        self._core.peer_expected_at = self._homes.expected_at
        return self._homes.summary(problems)

    async def _try(self, address: str, until: float) -> None:
        is_remote = self._homes.is_remote
        sock = self._homes.tunnel(address) or open_socket()
        try:
            while not (is_remote or is_connected(sock, address, until)):  # noqa: ASYNC110 - nobody rings for it
                await anyio.sleep(AGAIN_S)
            introduction = Introduction(
                sock, self._core.token, self._core.wants_types, is_remote=is_remote
            )
            while not introduction.is_over:
                introduction.take(await _received(sock))
            self._homes.meet(address, introduction.welcome)
        except BaseException:
            sock.close()
            raise
        self._sock, self._unpacker, self._home = sock, introduction.unpacker, address
        self._heard, self._pinged = time.monotonic(), 0.0
        self.welcome = introduction.welcome
        self._homes.found(address)
        self._core.connected(introduction.peer, introduction.hint)


async def _received(sock: socket.socket) -> bytes:
    """What comes next; nothing where the connection has ended. Others have their turn first."""
    while True:
        await anyio.wait_readable(sock)
        with contextlib.suppress(BlockingIOError):
            return sock.recv(RECEIVE_BYTES)


def _running_loop() -> object:
    """What tells this event loop from any other; None where none runs.

    In trio's guest mode both run, and the task that asks is trio's.
    """
    try:
        if asyncio.current_task() is not None:
            return asyncio.get_running_loop()
    except RuntimeError:
        pass  # no loop of asyncio's
    trio = sys.modules.get("trio")
    if trio is None:
        return None
    try:
        return trio.lowlevel.current_trio_token()
    except RuntimeError:
        return None


def _start(run: Callable[[], Coroutine[Any, Any, None]], name: str) -> object:
    """Runs a coroutine function beside all tasks, until it ends or the loop does.

    Returns:
        What has to be kept for as long as it shall run.
    """
    loop = _running_loop()
    if isinstance(loop, asyncio.AbstractEventLoop):
        return loop.create_task(run(), name=name, context=mesh_context())
    return sys.modules["trio"].lowlevel.spawn_system_task(run, name=name)
