"""A peer's end of its workers' links: it checks their tokens, watches them, and forgets them.

A link is *opening* while its token is checked, then a *standby*, and *active* from its first
`Data`. Nothing about it is stored, or told to another peer.
"""

import time
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

import trio
from msgspec.structs import replace

from mesh.core.peer import PeerCore
from mesh.local.messages import Ended
from mesh.runtime.access.requests import Access
from mesh.runtime.access.token_text import text_of
from mesh.runtime.access.tokens import LEASE_NS, TokenService, TokenUse
from mesh.runtime.access.worker_requests import WorkerGate
from mesh.runtime.local_server.server import LocalServer
from mesh.runtime.log import get_logger
from mesh.runtime.remote import wire
from mesh.runtime.remote.connection import RemoteConnection
from mesh.runtime.remote.guard import WorkerGuard
from mesh.runtime.remote.limited_quotes import LimitedQuotes
from mesh.runtime.transport.handshake import HandshakeServer
from protocols.errors import Refused
from protocols.hosting import limit_of
from protocols.invitations.messages import Seed
from protocols.machine import SECOND_NS
from protocols.statements import IssuerNamed
from protocols.tokens.proofs import INVALID, unauthorized
from protocols.tokens.rows import SUSPENDED
from protocols.trust import Trust
from protocols.wire import Signed, tag_of

LINKS_LIMIT = 1024
CREDENTIAL_S = 60.0
"""How long a link lasts after its token was last confirmed."""
UNSENT_LIMIT, UNSENT_BYTES = 16_384, 2 * wire.WINDOW_BYTES
"""The frames of one link that wait for room in ZeroMQ's queue, and their size."""
RESEND_S = 0.005
EXCLUSIVE_GRACE_S = 1.0
"""How long an exclusive attempt may take to stop at the end of its lease. This is within the margin
by which that end comes before the key passes on."""
SPREAD_BEATS = 60
"""For how long after another peer has appeared this one sends surplus workers away."""
LAST_CALL_S = 2.0
"""How long a stopping peer waits for its workers to move, once its time to drain is over."""
LEAVING = "the peer is stopping or draining"
NO_STANDBY = "it has no link to another peer that would take over"


class Host(NamedTuple):
    """The parts of a peer that `WorkerService` uses."""

    door: HandshakeServer
    server: LocalServer
    tokens: TokenService
    me: Callable[[], tuple[str, Seed]]
    credential: Callable[[], bytes]
    doors: Callable[[], wire.Doors]
    is_leaving: Callable[[], bool]
    trust: Trust
    lease_until: Callable[[str, int], int]
    """When an attempt at a task must stop, in nanoseconds of the monotonic clock."""
    may_move: Callable[[str, int], bool]
    """Whether an attempt could go on at another peer."""
    seen: Callable[[], bytes]
    """The version vector of its blackboard."""
    access: Access
    input_schemas: Callable[[str, str], list[bytes]]
    """How the hosts of a skill declare its inputs."""


def doors_of(core: PeerCore, me: Seed) -> wire.Doors:
    """Return where workers can attach: this peer, and live members without a hosting limit."""
    doors = {me.curve: me.door}
    for member in core.gossip.members():
        can_be_dialled = member.state == "alive" and not core.gossip.relays_of(member.peer)
        contact = core.contact(member.peer) if can_be_dialled else None
        if contact is not None and contact.door and not core.gossip.hosting_limit(member.peer):
            doors.setdefault(contact.curve, contact.door)
    return tuple([(door, key) for key, door in doors.items()][: wire.PEERS_LIMIT])


class _Link:
    def __init__(self, key: str, route: bytes, name: str) -> None:
        self.key = key
        self.route = route
        self.name = name
        self.use: TokenUse | None = None
        """The latest use of its token, once that has been accepted."""
        self.connection: RemoteConnection | None = None
        self.doors: wire.Doors = ()
        self.credential = b""
        self.statements = 0
        """How many of the mesh's statements it has been sent."""
        self.beat: tuple[float, int] | None = None
        """The worker's time in its last heartbeat, and this peer's time when that arrived."""
        self.silent_beats = self.unsent_bytes = 0
        self.standby_load: int | None = None
        self.obstacle = ""
        """The last reason that was logged for not asking it to move."""
        self.unsent: deque[bytes] = deque()
        self.life = trio.CancelScope()

    @property
    def is_idle(self) -> bool:
        return self.connection is None or self.connection.guard.is_idle


class WorkerService:
    """Accepts remote workers at this peer, checks their tokens, and watches their heartbeats.

    While there are none, it does nothing.
    """

    def __init__(self, host: Host) -> None:
        self._host = host
        self._spawn = host.tokens.host.spawn
        self._links: dict[str, _Link] = {}
        self._limited_quotes = LimitedQuotes(host.input_schemas)
        self._load = self._spread_beats = 0
        self._is_watching = False
        self._log = get_logger("mesh.workers")

    def is_attached(self, key: str) -> bool:
        """Return whether a token has been accepted for this key."""
        return key in self._links and self._links[key].use is not None

    def disconnected(self, key: str) -> None:
        """Forget a worker whose connection has ended."""
        if key in self._links:
            self._end(self._links[key], wire.Closed("the connection was closed"))

    def receive(self, key: str, route: bytes, frame: bytes) -> None:
        """Handle a remote worker's frame: a request to attach, a heartbeat, or stream data."""
        message, link = wire.decode(frame, wire.FROM_WORKER), self._links.get(key)
        if link is None and isinstance(message, wire.Attach):
            link = self._links[key] = _Link(key, route, message.name)
            self._identify(link)
            self._spawn(partial(self._serve, link, message))
        if link is None or link.use is None or route != link.route:
            return
        link.silent_beats = 0
        if isinstance(message, wire.Beat):
            link.beat = (message.sent_s, time.monotonic_ns())
            link.standby_load = message.load
            self._renew(link)
        elif isinstance(message, wire.Data | wire.Taken | wire.Closed):
            if link.connection is None:
                link.connection = self._connect(link, link.use)
                self._spawn(partial(self._work, link.connection))
                self._load += 1
            link.connection.take(message)

    def _connect(self, link: _Link, use: TokenUse) -> RemoteConnection:
        server, guard = self._host.server, WorkerGuard(link.name, use.grant, self._limited_quotes)

        async def give_back(ended: Ended) -> None:
            if not connection.closed:  # Otherwise its jobs have ended with it.
                server.receive(connection, ended)
                server.flush()

        connection = RemoteConnection(
            server.flusher, guard, partial(self._transmit, link), partial(self._end, link),
            partial(self._renew, link), lambda ended: self._spawn(partial(give_back, ended)),
        )  # fmt: skip
        if use.grant.restricted:
            connection.gate = WorkerGate(self._host.access, server, use, connection, guard)
        return connection

    def _renew(self, link: _Link) -> None:
        """Answer the last heartbeat. A worker that is cut off must not outlast an exclusive key."""
        if link.beat is not None:
            sent_s, heard_ns = link.beat
            attempts = () if link.connection is None else link.connection.guard.exclusive.values()
            left_s = [
                (self._host.lease_until(*each) - heard_ns) / SECOND_NS + EXCLUSIVE_GRACE_S
                for each in attempts
            ]
            load = None if self._host.is_leaving() else self._load
            lease_s = min([wire.LEASE_S, *left_s])
            self._transmit(link, wire.Beat(sent_s, lease_s, load))

    async def _work(self, connection: RemoteConnection) -> None:
        try:
            await self._host.server.serve_connection(connection)
        except (Refused, ArithmeticError, LookupError, TypeError, ValueError) as error:
            # The services were written for trusted workers. A bad value ends only this link.
            self._log.warning("worker-message-failed", worker=connection.name, error=repr(error))
        finally:
            if connection.gate is not None:
                connection.gate.close()

    # The credential.

    async def _serve(self, link: _Link, attach: wire.Attach) -> None:
        if not self._is_watching:
            self._is_watching = True
            self._spawn(self._watch)
        try:
            with link.life:
                self._check(link, attach)
                await self._keep_confirmed(link, text_of(attach.proof, attach.key))
            # This peer may be cut off. The next one checks the token before it takes any attempt.
            why = f"the token could not be confirmed for {CREDENTIAL_S:g} s"
            closed = wire.Closed(why, is_moving=True)
        except Refused as refused:
            may_resume = refused.message == unauthorized(SUSPENDED).message
            closed = wire.Closed(refused.message, refused.kind == "Unauthorized" and not may_resume)
        self._end(link, closed)

    def _check(self, link: _Link, attach: wire.Attach) -> None:
        host = self._host
        if attach.version != wire.VERSION:
            text = f"the peer speaks version {wire.VERSION} of the workers' protocol, and the "
            raise Refused("Unavailable", f"{text}worker {attach.version}: upgrade the older one")
        signed = bytes.fromhex(link.key) + host.me()[1].curve
        if not host.tokens.host.keyring.verify(wire.DOMAIN, attach.key, signed, attach.signature):
            raise unauthorized(INVALID)
        if len(self._links) > LINKS_LIMIT:
            raise Refused("Busy", f"the peer has {LINKS_LIMIT} workers already: add more peers")
        if why := self._why_closed():
            raise Refused("Unavailable", why)

    def _why_closed(self) -> str:
        if limit_of(self._host.credential()):
            return "a peer with a hosting limit accepts no workers"
        return LEAVING if self._host.is_leaving() else ""

    async def _keep_confirmed(self, link: _Link, token: str) -> None:
        """Hold a use of the token, and bridge a short outage of the partition that confirms it."""
        while True:
            try:
                await self._use(link, token)
            except Refused as refused:
                if link.use is None or refused.kind == "Unauthorized":
                    raise
            ends = trio.current_time() + CREDENTIAL_S - LEASE_NS / SECOND_NS
            link.life.deadline = min(link.life.deadline, ends)
            await trio.sleep(wire.BEAT_S)

    async def _use(self, link: _Link, token: str) -> None:
        """Wait until the token's use ends, and raise the reason."""
        report, ended = trio.open_memory_channel[Refused](1)
        use = await self._host.tokens.open(token, report.send_nowait, by_worker=True)
        try:
            link.life.deadline = float("inf")
            is_new, link.use = link.use is None, use
            if is_new:
                self._accept(link)
            elif link.connection is not None and link.connection.gate is not None:
                link.connection.gate.confirmed(use)
            raise await ended.receive()
        finally:
            use.close()

    def _accept(self, link: _Link) -> None:
        link.doors = self._host.doors()
        self._tell_statements(link, self._statements())
        self._transmit(link, wire.Attached(self._host.me()[0], self._load, link.doors))

    def _identify(self, link: _Link) -> None:
        if link.credential != (credential := self._host.credential()):
            link.credential = credential
            self._transmit(link, wire.Identity(credential))

    def _statements(self) -> tuple[Signed, ...]:
        """Return what workers need to judge peers. Without the namings, the list only grows."""
        naming = tag_of(IssuerNamed)
        return tuple(
            [each for each in self._host.trust.statements.values() if each.domain != naming]
        )

    def _tell_statements(self, link: _Link, statements: tuple[Signed, ...]) -> None:
        while page := statements[link.statements : link.statements + wire.STATEMENTS_PER_FRAME]:
            link.statements += len(page)
            self._transmit(link, wire.Statements(page))

    # The link.

    async def _watch(self) -> None:
        """Count periods instead of time, so that a peer that stood still blames no worker."""
        while self._links:
            await trio.sleep(wire.BEAT_S)
            doors, why, statements = self._host.doors(), self._why_closed(), self._statements()
            for link in list(self._links.values()):
                link.silent_beats += 1
                if link.silent_beats > 1 and link.connection:
                    # It may have a result that it cannot send, and it enforces timeouts itself.
                    link.connection.delayed(wire.BEAT_S)
                if link.silent_beats > wire.SILENT_BEATS:
                    self._end(link, wire.Closed("the worker's heartbeats did not arrive"))
                elif why and link.is_idle:
                    self._end(link, wire.Closed(why, is_moving=True))
                elif link.use is not None:
                    self._identify(link)
                    self._tell_statements(link, statements)
                    if link.doors != doors:
                        if len(doors) > len(link.doors):
                            self._spread_beats = SPREAD_BEATS
                        link.doors = doors
                        self._transmit(link, wire.Peers(doors))
            if why or self._spread_beats:
                self._spread_beats = max(0, self._spread_beats - 1)
                self._send_away(is_leaving=bool(why))
        self._is_watching = False

    def _send_away(self, *, is_leaving: bool) -> None:
        """Ask all workers to move, or else a few whose standby peers have fewer than this one."""
        asked = 0
        for link in list(self._links.values()):
            if link.connection is None:
                continue
            bound = [it[0] for it in link.connection.guard.attempts if not self._host.may_move(*it)]
            if bound or link.standby_load is None:
                why = f"task {bound[0]} is stopping or bound to this peer" if bound else NO_STANDBY
                if is_leaving and why != link.obstacle:
                    link.obstacle = why
                    self._log.info("worker-cannot-move", worker=link.name, reason=why)
                continue
            # Other peers send theirs too, and loads are a second old, so send only a share.
            is_surplus = self._load - link.standby_load > 1 + 8 * asked
            if is_leaving or is_surplus:
                asked += 1
                self._transmit(link, wire.Move(is_leaving))

    def begin_leaving(self) -> None:
        """Disconnect the idle remote workers, because this peer is about to leave.

        Otherwise attempts could arrive after it has drained.
        """
        for link in list(self._links.values()):
            if link.is_idle:
                self._end(link, wire.Closed(LEAVING, is_moving=True))

    async def dismiss(self) -> None:
        """Before this peer stops, tell the workers that have a standby peer to move there now.

        They give up the attempts that cannot move. This waits at most `LAST_CALL_S` for them.
        """
        with trio.move_on_after(LAST_CALL_S):
            while links := [
                link
                for link in self._links.values()
                if link.connection and link.standby_load is not None
            ]:
                for link in links:
                    self._transmit(link, wire.Move(is_urgent=True, is_last=True))
                await trio.sleep(wire.BEAT_S / 10)

    def _transmit(self, link: _Link, message: wire.Message) -> None:
        if self._links.get(link.key) is not link:
            return
        frame = wire.encode(message)
        if not link.unsent and self._host.door.send_to_worker(link.route, frame):
            return
        link.unsent.append(frame)
        link.unsent_bytes += len(frame)
        if len(link.unsent) > UNSENT_LIMIT or link.unsent_bytes > UNSENT_BYTES:
            self._end(link, wire.Closed("the worker does not read what it is sent"))
        elif len(link.unsent) == 1:
            self._spawn(partial(self._resend, link))

    async def _resend(self, link: _Link) -> None:
        while link.unsent:
            await trio.sleep(RESEND_S)
            while link.unsent and self._host.door.send_to_worker(link.route, link.unsent[0]):
                link.unsent_bytes -= len(link.unsent.popleft())

    def _end(self, link: _Link, closed: wire.Closed) -> None:
        if self._links.get(link.key) is not link:
            return
        del self._links[link.key]
        link.unsent.clear()
        link.life.cancel()
        if link.connection is not None and link.connection.is_moving:
            closed = replace(closed, seen=self._host.seen())
        self._host.door.send_to_worker(link.route, wire.encode(closed))
        if link.connection is not None:
            self._log.info("worker-detached", worker=link.name, reason=closed.reason)
            self._load -= 1
            link.connection.is_moving |= closed.is_moving
            link.connection.close()
