"""A worker's end of its link to one peer. A link is used by one thread at a time.

A worker gives a link up before its peer does. It ends the link 10 s after it sent the last
heartbeat that was answered, and the peer after 15 s of silence. For an exclusive attempt, the peer
shortens the worker's time so that it ends one second after the attempt must stop. None of this
depends on the worker's wall clock.
"""

import contextlib
import math
import os
from collections import deque
from collections.abc import Container, Iterator

import zmq
from zmq.utils import z85

from mesh.runtime.access.worker_token import WorkerToken
from mesh.runtime.remote import wire
from mesh.runtime.remote.clock import now
from mesh.runtime.remote.revocations import Revocations
from protocols.credentials import CredentialRefused
from protocols.hosting import limit_in
from protocols.identity import Ed25519Keyring

CONNECT_S = 3.0
ATTACH_S = 10.0
AT_ONCE_S = 0.05
DOUBT_S = 3 * wire.BEAT_S
"""A link may be broken if no heartbeat that was sent within this time has been answered."""
FRAMES_PER_TURN = 256
_NOBLOCK, _EVENTS, _POLLIN = int(zmq.NOBLOCK), int(zmq.EVENTS), int(zmq.POLLIN)


class LinkLost(Exception):
    """A link has ended, or could not be opened. If that `is_final`, the worker must give up."""

    def __init__(self, reason: str, is_final: bool = False) -> None:
        super().__init__(reason)
        self.is_final = is_final


class PeerGone(LinkLost):
    """A link was lost without the peer ending the attempts, so they may move to another peer."""


class NoHandshake(LinkLost):
    """Nobody at the address has the CURVE key that was tried."""


class Link:
    """A remote worker's connection to one peer, with its own CURVE key. It never reconnects.

    Attributes:
        key: The peer's CURVE key.
        monitor: Becomes readable when the connection has ended.
        outgoing: The bytes of the local protocol that `flush` has not sent yet.
        closing: Why the peer should end the link once it has those bytes, if it should.
        is_moving: It is closing, and the attempts go on at another peer.
        takes_attempts: The peer takes over those of other peers.
        answered_s: When the last heartbeat that the peer has answered was sent.
        delivered_s: The peer has received all that was in `outgoing` before this time.
        move_by_s: Until when the peer's request to move holds.
        last_call_s: Since when the peer no longer waits for the attempts that cannot move.
        seen: What the peer had of the blackboard when it let the worker go, if it has said so.
        obstacles: The reasons for not moving that have been reported.
        ends_s: When the link counts as lost, unless a heartbeat is answered before.
    """

    def __init__(
        self,
        context: "zmq.Context[zmq.Socket[bytes]]",
        address: str,
        key: bytes,
        revocations: Revocations,
    ) -> None:
        """Start to connect to a numeric address."""
        self.key = key
        self._revocations = revocations
        self._credential, self._checked = b"", 0
        self.peer, self.load = "", 0
        self.doors: wire.Doors = ()
        self.outgoing = bytearray()
        self.closing = ""
        self.is_moving = self.takes_attempts = False
        self.answered_s = now()
        self.delivered_s = self._flushed_s = 0.0
        self._beats: deque[tuple[float, float]] = deque()
        """The unanswered heartbeats, each with the `delivered_s` that its answer would prove."""
        self.last_call_s = math.inf
        self.seen: bytes | None = None
        self.obstacles: set[str] = set()
        self.move_by_s = 0.0
        self._has_said_so = False
        self.ends_s = now() + ATTACH_S
        self._window = wire.Window(wire.TO_PEER_BYTES)
        public, secret = zmq.curve_keypair()
        self._own_key: bytes = z85.decode(public)
        self.socket = context.socket(zmq.DEALER)
        options: dict[int, int | bytes] = {
            zmq.CURVE_PUBLICKEY: public,
            zmq.CURVE_SECRETKEY: secret,
            zmq.CURVE_SERVERKEY: key,
            # It is random, so that nobody else can claim it.
            zmq.ROUTING_ID: b"w" + os.urandom(16),
            zmq.RECONNECT_IVL: -1,
            zmq.CONNECT_TIMEOUT: int(CONNECT_S * 1000),
            zmq.MAXMSGSIZE: 2 * wire.TO_WORKER_BYTES,
            zmq.IPV6: int("[" in address),
            zmq.LINGER: 0,
            zmq.RCVHWM: 0,
            zmq.SNDHWM: 0,
        }
        for option, value in options.items():
            self.socket.setsockopt(option, value)
        self.monitor = self.socket.get_monitor_socket(
            zmq.EVENT_CLOSED | zmq.EVENT_DISCONNECTED, f"inproc://{self._own_key.hex()}"
        )
        self.address = address

    def attach(self, token: WorkerToken, name: str) -> None:
        """Prove that this worker has the token, and verify that the peer is one of its mesh.

        Raises:
            LinkLost: One of the two has failed.
        """
        keyring = Ed25519Keyring(token.seed, token.mesh)
        signature = keyring.sign(wire.DOMAIN, self._own_key + self.key)
        self.socket.connect(self.address)
        self._send(wire.Attach(wire.VERSION, name, token.proof, keyring.peer, signature))
        if not isinstance(identity := self._await_message(), wire.Identity):
            raise NoHandshake("no peer of the token's mesh answers there")
        # Statements prove themselves. A revoked issuer may have revoked the peer that sends them.
        while isinstance(answer := self._await_message(), wire.Statements) and now() < self.ends_s:
            self._revocations.learn(answer.envelopes)
        self._verify(identity)
        if isinstance(answer, wire.Closed):
            raise LinkLost(answer.reason, answer.is_final)
        if not isinstance(answer, wire.Attached):
            raise LinkLost("the peer did not confirm the token: `mesh doctor` there may say why")
        self.peer, self.load, self.doors = answer.peer, answer.load, answer.doors
        self.ends_s = now() + wire.LEASE_S
        self.beat()

    def _verify(self, identity: wire.Identity) -> None:
        try:
            shown = self._revocations.verify(identity.credential)
        except CredentialRefused as refused:
            raise LinkLost(f"the peer's credential is not valid: {refused.message}") from None
        if shown.curve != self.key or limit_in(shown.roles):
            raise LinkLost("the peer's credential does not let it accept workers")
        self._credential = identity.credential

    def check_revocations(self) -> None:
        """Check that this link's peer is not among the revocations that any link has brought.

        Raises:
            LinkLost: The peer has been revoked.
        """
        if self._checked != (changes := self._revocations.changes):
            self._checked = changes
            if (refused := self._revocations.refusal(self._credential)) is not None:
                raise LinkLost(refused.message)

    def _await_message(self) -> wire.Message | None:
        zmq.select([self.socket, self.monitor], [], [], max(0.0, self.ends_s - now()))
        return wire.decode(self.socket.recv(), wire.FROM_PEER) if self._has_frame() else None

    def _has_frame(self) -> bool:
        return bool(int(self.socket.get(_EVENTS)) & _POLLIN)

    def receive(self, ready: Container[object]) -> Iterator[bytes]:
        """Yield the peer's data if the socket is `ready`, and then check that the link is alive.

        Raises:
            LinkLost: The connection has closed, its lease has run out, or the peer was revoked.
        """
        if self.socket in ready:
            yield from self.read()
        self.check_revocations()
        if self.monitor in ready:
            raise PeerGone("the connection was closed")
        if now() >= self.ends_s:
            raise PeerGone("it has not renewed this worker's lease in time")

    def read(self) -> Iterator[bytes]:
        """Handle the messages that have arrived, and yield the bytes of the local protocol.

        Raises:
            LinkLost: The peer has ended the link.
        """
        for _ in range(FRAMES_PER_TURN):
            if not self._has_frame():
                return
            match message := wire.decode(self.socket.recv(), wire.FROM_PEER):
                case wire.Data():
                    if not self._window.admits(message):
                        raise LinkLost(
                            "the peer sent more data than its flow-control window allows"
                        )
                    yield message.data
                case wire.Taken():
                    self._window.widen(message)
                case wire.Beat():
                    self.ends_s = message.sent_s + min(wire.LEASE_S, message.lease_s)
                    self.answered_s = message.sent_s
                    while self._beats and self._beats[0][0] <= message.sent_s:
                        self.delivered_s = self._beats.popleft()[1]
                    self.takes_attempts = message.load is not None
                    self.load = self.load if message.load is None else message.load
                case wire.Move():
                    self.move_by_s = now() + (wire.BEAT_S if message.is_urgent else AT_ONCE_S)
                    if message.is_last:
                        self.last_call_s = min(self.last_call_s, now())
                case wire.Identity():
                    self._verify(message)
                case wire.Statements():
                    self._revocations.learn(message.envelopes)
                case wire.Peers():
                    self.doors = message.doors
                case wire.Closed():
                    self.seen = message.seen
                    # A worker that has slept reads only now that its peer has given it up.
                    has_lapsed = now() >= self.ends_s and not message.is_final
                    kind = PeerGone if message.is_moving or has_lapsed else LinkLost
                    raise kind(message.reason, message.is_final)

    def flush(self, has_room: bool) -> None:
        """Send as much queued data to the peer as flow control allows.

        If the worker `has_room`, also acknowledge the received data, so that the peer can send
        more.
        """
        for chunk in self._window.cut(self.outgoing):
            self._send(chunk)
        if not self.outgoing:
            self._flushed_s = now()
        if self.closing and not (self.outgoing or self._has_said_so):
            self._has_said_so = True
            self._send(wire.Closed(self.closing, is_moving=self.is_moving))
        if has_room and (taken := self._window.report()) is not None:
            self._send(taken)

    def beat(self, standby_load: int | None = None) -> None:
        """Send a heartbeat."""
        self._beats.append((sent_s := now(), self._flushed_s))
        self._send(wire.Beat(sent_s, load=standby_load))

    @property
    def is_in_doubt(self) -> bool:
        """Whether the peer has answered no heartbeat for `DOUBT_S`, so new messages may be lost.

        The link has not ended for that, and the attempts can go on.
        """
        return now() >= self.answered_s + DOUBT_S

    def _send(self, message: wire.Message) -> None:
        # The queue has no limit, so this fails only if the connection is gone. The monitor reports
        # that, and the attempts have the rest of their lease to move.
        with contextlib.suppress(zmq.Again):
            self.socket.send(wire.encode(message), _NOBLOCK)

    def close(self) -> None:
        self.socket.disable_monitor()
        self.monitor.close(0)
        self.socket.close()
