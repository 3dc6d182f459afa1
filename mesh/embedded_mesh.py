"""`mesh.embedded`: a durable mesh whose agents run in the caller's own process.

It combines a share in the folder's peers (`mesh.local.ownership`), a worker in threads for each
agent (`mesh.agent.embedded_worker`), a watch that logs what goes wrong (`mesh.local.notices`),
and an ordinary client.
"""

import contextlib
import logging
import os
import threading
import time
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from mesh.agent.declaration.agent import Agent
from mesh.agent.embedded_worker import LOOP_SLOTS, HostedAgent, prepare_loop
from mesh.agent.vault import name_sources
from mesh.agent.worker import check_skills
from mesh.client.client import Client
from mesh.client.fork_safety import follow
from mesh.client.outcome import has_logged
from mesh.local.copies import note_path, refuse_copy
from mesh.local.errors import NoPeer
from mesh.local.ipc.discovery import MESH_FOLDER, is_running, read_mesh
from mesh.local.ipc.one_shot_request import NoAnswer, QuestionRefused, ask
from mesh.local.notices.watch import Watch
from mesh.local.options import embedded_scripts
from mesh.local.ownership import ANSWER_S, Ownership
from mesh.local.parsing.durations import Duration, seconds_of
from mesh.local.peer_watchdog import PeerWatchdog
from mesh.local.workers.agent_files import BadAgentFile

if TYPE_CHECKING:
    from mesh.agent.process.application_loop import ApplicationLoop
    from mesh.client.async_client import AsyncClient

DRAIN_S = 5.0
STOPPED = (
    "mesh: the commands above work only while this program runs. It can also call the client's "
    "methods for them, such as `client.why(TASK)`, `client.redrive(TASK)` and `client.erase(TASK)`"
)

_log = logging.getLogger("mesh.embedded")
_notices = logging.getLogger("mesh.embedded.notices")
_started: dict[Path, tuple["_Session", Client]] = {}
"""What `EmbeddedMesh.start` has started, by folder."""
os.register_at_fork(after_in_child=_started.clear)


def embedded(
    *agents: Agent,
    dir: str | os.PathLike[str] | None = None,
    drain: Duration = DRAIN_S,
    own_loop: bool = False,
) -> "EmbeddedMesh":
    """Runs a durable mesh in a folder, and hosts agents in this process.

    ``with`` gives a `Client`, and ``async with`` an `AsyncClient`. In a notebook, call
    `EmbeddedMesh.start`. Processes that name the same folder share one mesh, which stops when the
    last of them has left or died. Unfinished work continues at the next start. Dead letters,
    workflows' warnings, stranded runs and calls that queue for a single slot are logged as
    warnings of the logger ``mesh.embedded.notices``.

    If the peer's process is frozen, calls and streams wait up to five minutes for it.

    If async handlers share the application's event loop and something blocks that loop, plain
    skills are not affected. What happens to async tasks depends on the cause, and the times are ten
    times as long while the blocking code computes instead of waiting:

    - A synchronous `Client` blocks it. The tasks run inside the blocking call, while the
      application's own tasks and timers wait. If all handlers only wait for locks, events or queues
      for 5 s, a blocking wait for one of those tasks raises `RuntimeError`, and the task goes on
      when the loop does. That also happens if a handler needs one of the application's uvloop
      connections. The connections that handlers open themselves use asyncio's transports.
    - Other code of the application blocks it. Tasks that have not begun run on another loop after 5
      s. Those that have begun fail as ``LoopBlocked`` after 60 s, and need a redrive. That ends a
      wait for their results, but not a wait for something that they would have done, such as
      setting a `threading.Event`.
    - A handler or a debugger blocks it. All async tasks wait.

    On that other loop, a shared HTTP client can fail after it has sent its request. The mesh does
    not retry a step or task that fails there with asyncio's "different event loop" error, but a
    library's own retries can still repeat the request.

    If two scripts at one peer host the same skill name, a call of it by either script is refused as
    ``SkillConflict``. Once a script has called its own skill, another script that embeds that name
    is refused at its start, until the first has left. Calls by a script that does not host the
    skill, a workflow's calls and unfinished tasks go to any host. Agents belong to one script if
    they come from one file or one process, or if both their names and their files' names are equal.

    Args:
        agents: The agents to host. Plain handlers run in threads. Under ``async with`` in asyncio,
            async handlers run on the caller's event loop, and otherwise on one of their own.
        dir: The mesh folder, which is created if necessary. The default is ``$MESH_DIR`` or
            ``.mesh``.
        drain: How long running steps and skills get to finish when this process leaves.
        own_loop: Whether async handlers get their own loop under ``async with`` too. They must
            then share no HTTP client, pool or asyncio lock with the application.

    Raises:
        TypeError: An argument is not an `Agent`.
        ValueError: The agents cannot run together in this process, or `drain` is negative.
    """
    for agent in agents:
        if not isinstance(agent, Agent):
            raise TypeError(
                f"mesh.embedded takes agents, not {type(agent).__name__}: write "
                '`mesh.embedded(first, second, dir="state")`'
            )
        if agent.python:
            raise ValueError(
                f"agent {agent.name} asks for another interpreter, so it cannot run in this "
                "process: remove python=, or run it with `mesh up --agents`"
            )
    if not (drain := seconds_of(drain, "drain")) >= 0:
        raise ValueError(f"drain must be a number of seconds, not {drain!r}")
    folder = Path(dir or os.environ.get("MESH_DIR") or MESH_FOLDER).expanduser().resolve()
    return EmbeddedMesh(agents, folder, drain, own_loop)


class EmbeddedMesh:
    """What `embedded` returns.

    Entering or starting it raises `NoPeer` if the mesh cannot start, or if its folder is a copy
    whose original is still there. It raises `Refused` if another process hosts a skill of the same
    name and version with a different signature, or if another script hosts it and has called it.

    Attributes:
        dir: The mesh folder, for further clients and for ``--dir``.
    """

    def __init__(
        self, agents: Sequence[Agent], folder: Path, drain_s: float, own_loop: bool = False
    ) -> None:
        self.dir = folder
        self._has_own_loop = own_loop
        self._agents = agents
        self._drain_s = drain_s
        self._session: _Session | None = None

    def __enter__(self) -> Client:
        session = self._begin()
        try:
            with session.naming_a_full_disk():
                session.host(self._agents)
                return session.client()
        except BaseException:
            self.__exit__()
            raise

    def __exit__(self, *error: object) -> None:
        session, self._session = self._session, None
        if session is not None:
            session.close()

    async def __aenter__(self) -> "AsyncClient":
        from anyio.to_thread import run_sync

        from mesh.client.async_client import AsyncClient

        session = self._begin()
        self._async_client: AsyncClient | None = None
        self._loop = None if self._has_own_loop or not self._agents else _application_loop()
        try:
            with session.naming_a_full_disk():
                await run_sync(session.host, self._agents, self._loop)
                self._async_client = await AsyncClient(self.dir).connect()
        except BaseException:
            await self.__aexit__()
            raise
        return self._async_client

    async def __aexit__(self, *error: object) -> None:
        from anyio import CancelScope
        from anyio.to_thread import run_sync

        with CancelScope(shield=True):
            try:
                if self._async_client is not None:
                    await self._async_client.aclose()
            finally:
                await run_sync(self.__exit__)
                if self._loop is not None:
                    await self._loop.release()

    def start(self) -> Client:
        """Hosts the agents until `stop` or the end of the main thread, and returns a client.

        Starting the same folder again replaces the agents that have the same names by their
        current definitions. Other agents, the client and its handles stay as they are.
        """
        if self.dir in _started and not _started[self.dir][0].is_current():
            self.stop()
        if self.dir in _started:
            session, client = _started[self.dir]
            session.host(self._agents)
            return client
        client = self.__enter__()
        assert self._session is not None, "it was entered"
        _started[self.dir], self._session = (self._session, client), None
        # By the time of `atexit`, executors take no work, and steps would be recorded as failed.
        threading._register_atexit(self.stop)  # type: ignore[attr-defined]  # noqa: SLF001
        return client

    def stop(self) -> None:
        """Ends everything that `start` has started for this folder, if anything."""
        if self.dir in _started:
            _started.pop(self.dir)[0].close()

    def _begin(self) -> "_Session":
        if self._session is not None:
            raise RuntimeError("this block is already open: call mesh.embedded again for another")
        self._session = _Session(self.dir, self._drain_s)
        return self._session


class _Session:
    """A share in a mesh, and the agents that are hosted there."""

    def __init__(self, folder: Path, drain_s: float) -> None:
        self._folder = folder
        self._drain_s = drain_s
        self._ownership: Ownership | None = None
        self._hosted: dict[HostedAgent, str] = {}
        self._exits = contextlib.ExitStack()
        self._watch: Watch | None = None
        self._is_closed = False
        self._lock = threading.Lock()  # A cancelled coroutine closes while its thread still hosts.
        follow(self)

    def host(self, agents: Sequence[Agent], loop: "ApplicationLoop | None" = None) -> None:
        try:
            check_skills(agents)
        except BadAgentFile as error:
            raise ValueError(str(error)) from None
        for agent in agents if loop is None else ():
            prepare_loop(agent)
        with self._lock:
            if self._is_closed:
                return
            if self._ownership is None:
                refuse_copy(self._folder)
                self._ownership = self._exits.enter_context(Ownership(self._folder))
                note_path(self._folder)
                self._exits.callback(PeerWatchdog(self._ownership).close)
                name_sources(read_mesh(self._folder).peers[0].secrets)
            self._dismiss(agent.name for agent in agents)
            for agent in agents:
                for part in _connect(agent, self._ownership, loop):
                    self._hosted[part] = agent.name
                embedded_scripts.update({it.name: agent.script for it in agent.skills.values()})
            await_subscriptions(self._ownership.socket())
            if self._watch is None:
                self._watch = Watch(self._folder, _log_notice, has_logged)
                self._watch.start()

    def client(self) -> Client:
        return self._exits.enter_context(Client(self._folder))

    @contextlib.contextmanager
    def naming_a_full_disk(self) -> Iterator[None]:
        """A peer may start on a full disk, and close its socket before it has noted why."""
        try:
            yield
        except NoPeer:
            if self._ownership is not None and self._folder.exists():
                self._ownership.check_room()
            raise

    def is_current(self) -> bool:
        """Return whether the mesh still runs. Its folder may have been deleted, to start afresh."""
        return is_running(self._folder)

    def close(self) -> None:
        with self._lock, self._exits:
            self._is_closed = True
            watch, self._watch = self._watch, None
            try:
                if watch is not None:
                    watch.stop()
            finally:
                self._dismiss(self._hosted.values())
            if watch is not None:
                watch.report_late_failures()
        if watch is not None and watch.has_named_command and not self.is_current():
            _notices.warning(STOPPED)

    def forked(self) -> None:
        self._lock, self._watch = threading.Lock(), None
        while self._hosted:
            self._hosted.popitem()[0].forked()

    def _dismiss(self, names: Iterable[str]) -> None:
        unwanted, deadline = set(names), time.monotonic() + self._drain_s
        leaving = [agent for agent, name in self._hosted.items() if name in unwanted]
        with contextlib.ExitStack() as after_interrupt:
            for agent in leaving:
                del self._hosted[agent]
                agent.leave()
                after_interrupt.callback(agent.close, 0)
            for agent in leaving:
                agent.close(deadline)


def _log_notice(problem: str, remedy: str) -> None:
    _notices.warning("mesh: %s. Try: %s", problem.removesuffix("."), remedy)


def _application_loop() -> "ApplicationLoop | None":
    import asyncio

    from mesh.agent.process.application_loop import ApplicationLoop

    try:
        task = asyncio.current_task()
    except RuntimeError:
        return None  # The application runs on trio.
    return None if task is None else ApplicationLoop(LOOP_SLOTS)


def _connect(
    agent: Agent, ownership: Ownership, loop: "ApplicationLoop | None"
) -> Iterator[HostedAgent]:
    """Host an agent. Its plain skills get a worker that no blocked application holds up."""
    if loop is not None:
        from mesh.agent.guest_agent import GuestAgent, split

        guest, agent = split(agent)
        if guest.skills:
            yield GuestAgent(guest, ownership, loop)
            if not agent.skills:
                return
    yield HostedAgent(agent, ownership)


def await_subscriptions(peer: Path) -> None:
    """Wait until the agents' subscriptions are stored, or they would miss the first events."""
    try:
        problem = ask(peer, "topics.ready", timeout_s=ANSWER_S)["problem"]
    except (NoAnswer, QuestionRefused) as error:
        problem = str(error)
    if problem:
        _log.warning("subscriptions could not be confirmed, so check `mesh topics`: %s", problem)
