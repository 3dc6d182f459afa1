"""The supervisor's handle on the child process in which a remote worker's handlers run.

It is an ordinary worker process, connected to the supervisor instead of a peer. The supervisor
passes whole messages on, and reads just enough of them to know what is running and what is offered.
While there is no peer to take them, its messages are *held*, so that its handlers can go on.
"""

import contextlib
import json
import os
import signal
import socket
import subprocess
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path

import msgspec

from mesh.definitions.quantities import size_text
from mesh.local.errors import too_old
from mesh.local.ipc.codec import LENGTH_BYTES, RECEIVE_BYTES, ProtocolError, pack
from mesh.local.messages import (
    MESSAGE_LIMIT,
    Ended,
    Goodbye,
    Health,
    JobEnd,
    Register,
    Return,
    Welcome,
)
from mesh.local.workers.worker_command import INHERITED
from mesh.runtime.remote.clock import now
from mesh.runtime.remote.session import KEPT_BYTES, Header, Session
from mesh.runtime.workers.forked_worker import command, fork_connected
from mesh.runtime.workers.lifeline import lifeline
from protocols.errors import ConfigurationError

STOPPING = pack(Goodbye(reason="the worker is stopping"))
RETURNING = "its worker is bringing its attempts back"
_decoder = msgspec.msgpack.Decoder(Header)


class HandlerProcess:
    """Starts a child process that runs a worker's handlers, and relays its messages.

    Attributes:
        is_registered: It has declared all its agents.
        is_asked_to_retire: The peer has said that it should be replaced.
        unsent: The peer's messages that it has not read yet.
        pong: The number of the last ping that the peer has answered.
    """

    def __init__(self, targets: Sequence[str], options: Sequence[str], *, may_fork: bool) -> None:
        """Start the process. A fork starts sooner, and shares memory with the supervisor."""
        self.socket, theirs = socket.socketpair()
        self.socket.setblocking(False)
        self._spawned: subprocess.Popen[bytes] | None = None
        with theirs:
            at = f"{INHERITED}{theirs.fileno()}"
            arguments = ["--socket", at, "--parent", str(os.getpid()), *options, *targets]
            self._pid = fork_connected(theirs.fileno(), arguments, targets) if may_fork else 0
            if not self._pid:
                self._spawned = subprocess.Popen(
                    command(arguments), stdin=subprocess.DEVNULL, stdout=2,
                    pass_fds=[theirs.fileno()], start_new_session=True,
                )  # fmt: skip
                self._pid = self._spawned.pid
        self._lifeline = lifeline(self._pid)
        self.is_registered = self.is_asked_to_retire = False
        self.unsent = bytearray()
        self.pong = 0
        self._from_peer, self._from_handlers = bytearray(), bytearray()
        self._held = bytearray()
        self._is_returning = False
        self._agents: dict[str, None] = {}
        self._offer: dict[tuple[str, str | int], bytes] = {}
        self._memory: list[int] = []
        self.session = Session()
        self._sizes: dict[tuple[str, str], bytes] = {}
        self._hands_over = False
        self._replays: set[int] = set()
        self._status: int | None = None

    @property
    def is_idle(self) -> bool:
        """Whether the process has reported the end of every attempt and replay it was given."""
        return not (self.session.attempts or self._replays)

    @property
    def is_done(self) -> bool:
        """Whether the process runs nothing but attempts that have been told to stop."""
        return not (self.session.wanted or self._replays)

    @property
    def can_hold(self) -> bool:
        """Whether more of the handlers' messages can be buffered while no peer takes them."""
        return len(self._held) < KEPT_BYTES

    @property
    def obstacle(self) -> str:
        """Why this process cannot switch to another peer now, or "" if it can."""
        return "a run is being replayed" if self._replays else self.session.obstacle

    def hand_over(self) -> None:
        """Tell the process to suspend its workflows after their running steps, and start no job."""
        self._hands_over = True
        self.unsent += pack(Return(jobs=list(self.session.attempts), hand_over=True))

    def start_over(self, seen: bytes | None = None) -> None:
        """Begin to move the process's attempts to a new peer, and stop those that cannot move.

        What is left of the last peer's data is dropped.
        """
        if self.is_idle:
            self._sizes.clear()
        self.unsent += self.session.begin(now(), seen)
        self._from_peer.clear()

    def take_back_ends(self) -> None:
        """Queue the results for resending that a lost link may not have delivered."""
        self._held[:0] = self.session.take_back_ends()

    def offer(self, *, is_returning: bool = False) -> bytes:
        """Return the encoded messages that register the handlers' agents at a new peer.

        If the worker `is_returning` from an outage, its agents count as sick until `release`.
        Otherwise a leader that has given its attempts up would start them again in its free slots,
        before it hears of them.
        """
        self._is_returning = is_returning
        offer = [it for key, it in self._offer.items() if not (is_returning and key[0] == "health")]
        frames = [*offer, *self._sizes.values()]
        if is_returning:
            frames[1:1] = [pack(Health(agent=agent, sick=RETURNING)) for agent in self._agents]
        if self._hands_over:
            frames.insert(1, STOPPING)  # It follows the hello, so that no slot is ever offered.
        return b"".join(frames)

    def give(self, data: bytes, *, is_moving: bool = False) -> bytes:
        """Queue a peer's messages for the handlers' process, and return any reply for the peer.

        After `hand_over`, that reply gives new jobs back. Otherwise it is empty.

        Raises:
            ConfigurationError: The peer's release is too old.
        """
        self._from_peer += data
        returned: list[JobEnd] = []
        for header, frame in _cut(self._from_peer):
            jobs = [each.job for each in header.jobs if not isinstance(each, int)]
            is_quote = header.type == "run" and all(job < 0 for job in jobs)
            if is_moving and (is_quote or header.type == "replay"):
                continue  # It could not be answered, and would keep the attempts from moving.
            if self._hands_over and header.type == "run" and not (is_quote or is_moving):
                returned += [JobEnd(job=job, status="returned") for job in jobs]
                continue
            if header.type == "replay":
                self._replays.add(header.request)
            elif header.type == "pong" and header.request >= 0:  # Others are about leases.
                self.pong = header.request
            elif header.type == "overdue":
                self.is_asked_to_retire = True
            elif header.type == "welcome":
                welcome = msgspec.msgpack.decode(frame[LENGTH_BYTES:], type=Welcome)
                if welcome.is_too_old:
                    raise ConfigurationError(too_old(welcome.name))
            self.unsent += self.session.received(header, frame, now())
            if self._hands_over and header.type == "run":
                self.hand_over()
        return pack(Ended(ends=returned)) if returned else b""

    def flush(self) -> None:
        """Write queued bytes to the process without blocking. `read` reports if it has ended."""
        if self.unsent:
            with contextlib.suppress(OSError):
                del self.unsent[: self.socket.send(self.unsent)]

    def read(self, *, hold: bool = False) -> bytes | None:
        """Return the process's next whole messages, or None if it has ended.

        With `hold`, or while earlier ones are held, they are buffered until `release` instead.
        """
        try:
            data = self.socket.recv(RECEIVE_BYTES)
            self._from_handlers += data
            messages = list(_cut(self._from_handlers))
        except BlockingIOError:
            return b""
        except (OSError, ProtocolError):
            return None
        if not data:
            return None
        if not (hold or self._held):
            return self._pass_on(messages)
        for header, frame in messages:
            self.session.held(header, now())
            self._held += frame
        return b""

    def release(self) -> bytes:
        """Return the messages that were buffered while no peer could take them.

        Call it when the peer is ready for them, or when there is no attempt.
        """
        frames = []
        if self._is_returning:
            self._is_returning = False
            for agent in self._agents:
                frames.append(self._offer.get(("health", agent)) or pack(Health(agent=agent)))
        if self._held:
            frames.append(self._pass_on(list(_cut(self._held))))
        self.session.given_up.clear()
        return b"".join(frames)

    def _pass_on(self, messages: list[tuple[Header, bytes]]) -> bytes:
        frames = []
        for header, frame in messages:
            if refusal := self.session.refusal(header):
                self.unsent += refusal
                continue
            frames.append(frame)
            self.session.sent(header, frame, now())
            if header.type == "resize":
                self._sizes[header.skill, header.agent] = frame
            elif header.type == "replayed":
                self._replays.discard(header.request)
            elif header.type in ("hello", "price", "health"):
                self._offer[header.type, header.agent] = frame
            elif header.type == "register":
                self._offer[header.type, len(self._memory)] = frame
                self._memory.append(header.memory)
                self._agents[header.agent] = None
                self.session.limited.update(_limited_skills(frame))
                self.is_registered = not header.more
        return b"".join(frames)

    def last_words(self, kind: str, why: str) -> bytes:
        """Return the messages that tell the peer that the handlers' process has ended.

        They report each of its attempts as crashed, with this error kind and reason.
        """
        # A crash uses up a retry, unlike a lost link, or one bad task would go round for ever.
        crash = partial(JobEnd, status="crashed", error_kind=kind, error_message=why)
        ends = [crash(job=job) for job in sorted(self.session.attempts)]
        return pack(Goodbye(reason=why)) + pack(Ended(ends=ends))

    def fault(self) -> tuple[str, str] | None:
        """Return a reason and an error kind if the process has ended or uses too much memory."""
        if self.has_ended():
            return "", "WorkerCrashed"
        if self._is_over_memory_limit():
            return "was killed for using more memory than its agents allow", "OutOfMemory"
        return None

    def _is_over_memory_limit(self) -> bool:
        """Return whether it uses more than its agents allow together. Only Linux tells."""
        if self.is_registered and all(self._memory):
            with contextlib.suppress(OSError):
                pages = int(Path(f"/proc/{self._pid}/statm").read_bytes().split()[1])
                return pages * os.sysconf("SC_PAGE_SIZE") > sum(self._memory)
        return False

    def has_ended(self) -> bool:
        """Return whether the handlers' process has exited.

        Its socket does not show that, because a process that it has forked may keep that open.
        """
        self._wait(os.WNOHANG)
        return self._status is not None

    def kill(self) -> int | None:
        """Kill the process and its group, and return its exit status."""
        if not self.has_ended():
            os.kill(self._pid, signal.SIGKILL)  # A new fork may not have its own group yet.
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.killpg(self._pid, signal.SIGKILL)
        self._lifeline.close()
        self.socket.close()
        self._wait(0)
        return self._status

    def _wait(self, flags: int) -> None:
        if self._spawned is not None:
            self._status = self._spawned.poll() if flags else self._spawned.wait()
        elif self._status is None and (ended := os.waitpid(self._pid, flags))[0]:
            self._status = os.waitstatus_to_exitcode(ended[1])


def _limited_skills(register: bytes) -> Iterator[tuple[str, str]]:
    """Yield the skills of a registration that have a concurrency limit."""
    for skill in msgspec.msgpack.decode(register[LENGTH_BYTES:], type=Register).skills:
        if json.loads(skill.input_schema).get("x-mesh", {}).get("concurrency"):
            yield skill.name, skill.version


def _cut(buffer: bytearray) -> Iterator[tuple[Header, bytes]]:
    """Remove the whole messages from a buffer, and yield each with its length prefix."""
    while len(buffer) >= LENGTH_BYTES:
        end = LENGTH_BYTES + int.from_bytes(buffer[:LENGTH_BYTES], "big")
        if end > LENGTH_BYTES + MESSAGE_LIMIT:
            raise ProtocolError(f"a message has more than {size_text(MESSAGE_LIMIT)}")
        if end > len(buffer):
            return
        frame = bytes(buffer[:end])
        del buffer[:end]
        try:
            yield _decoder.decode(memoryview(frame)[LENGTH_BYTES:]), frame
        except (msgspec.MsgspecError, RecursionError, UnicodeDecodeError) as error:
            raise ProtocolError(f"a message cannot be read: {error}") from None
