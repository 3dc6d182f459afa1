"""The handshake: where a peer shows its credential before it may send anything else.

It has a port of its own (`handshake_port`), whose address settings and records call a
peer's ``door``. A newcomer says `Hello`; the answer is `Accepted`, with the address that takes
messages and this peer's own credential, or `TurnedAway`, with the reason. After a refusal its
key is not listened to for a while. Who has no credential yet says `Join`, and is answered by
whoever takes newcomers (`membership.invitations`).

What is checked of a hello, in this order: the size (by the socket), the types, the
credential's chain and times, that it was issued for the very CURVE key that the
connection proved to hold, revocation, and a common version.

Whoever knows a peer's CURVE key may connect, but only for a moment. Workers stay connected once
their token has been accepted, and the peers that ask for a two-way link (`two_way.py`) once their
credential has.
"""

import socket
from collections.abc import Callable
from functools import partial
from typing import Annotated

import msgspec

from mesh.runtime.installed import installed_version
from mesh.runtime.transport.handshake_port import LIFETIME_S, HandshakePort, Stay
from mesh.runtime.transport.sockets import Sockets
from mesh.runtime.transport.worker_frames import WORKER_MARK, WorkerFrames, masked
from mesh.runtime.transport.zap import AdmittedPeers
from protocols.credentials import (
    CHAIN_LIMIT,
    CLOCK_TOLERANCE_S,
    OVER,
    Credential,
    CredentialRefused,
)
from protocols.gossip.commands import Contact
from protocols.invitations.messages import Join, Welcome
from protocols.machine import SECOND_NS, Now
from protocols.trust import Revoked
from protocols.versions import NEWEST_VERSION, OLDEST_VERSION, VersionField
from protocols.wire import NameField

MESSAGE_LIMIT = 4096
SOCKET_MESSAGE_LIMIT = MESSAGE_LIMIT + 64
"""What the socket lets pass: a message and CURVE's envelope around it."""
HELLOS_PER_KEY_LIMIT = 32
"""Hellos of one key that are looked at within `HELLO_WINDOW_NS`."""
HELLO_WINDOW_NS = 10 * SECOND_NS
HELLO_KEYS_LIMIT = 4096

FEATURES: tuple[str, ...] = ()
NO_ISSUER = "no-issuer"
"""The kind of refusal of who cannot sign: another peer may be able to."""
NEEDLESS = "reachable"
"""The kind of refusal of a two-way link to a peer that can be dialled."""

FeaturesField = Annotated[tuple[NameField, ...], msgspec.Meta(max_length=16)]
CredentialField = Annotated[bytes, msgspec.Meta(max_length=CHAIN_LIMIT)]
ReasonField = Annotated[str, msgspec.Meta(max_length=512)]
STATEMENT_LIMIT = 2048
StatementField = Annotated[bytes, msgspec.Meta(max_length=STATEMENT_LIMIT)]

Verify = Callable[[bytes], Credential]
"""Checks an encoded credential chain; raises CredentialRefused."""


class Hello(msgspec.Struct, frozen=True, array_like=True, tag="door.hello"):
    """The opening of a handshake: the sender's range of versions, features and credential."""

    oldest: VersionField
    newest: VersionField
    features: FeaturesField
    credential: CredentialField


class LinkWanted(Hello, frozen=True, array_like=True, tag="door.link"):
    """A hello that asks for a two-way link, if its sender cannot be dialled at `door`."""

    door: Annotated[str, msgspec.Meta(max_length=256)]


class Accepted(msgspec.Struct, frozen=True, array_like=True, tag="door.accepted"):
    """The reply that admits a peer: the data address, the agreed version, and a credential."""

    data_address: Annotated[str, msgspec.Meta(max_length=256)]
    version: VersionField
    features: FeaturesField
    credential: CredentialField


class Renew(msgspec.Struct, frozen=True, array_like=True, tag="door.renew"):
    """A peer of the mesh asks for a newer credential, for the same keys."""

    credential: CredentialField


class Renewed(msgspec.Struct, frozen=True, array_like=True, tag="door.renewed"):
    """The reply to `Renew`, with the newer credential."""

    credential: CredentialField


class TurnedAway(msgspec.Struct, frozen=True, array_like=True, tag="door.refused"):
    """The reply that refuses a handshake. `kind` is a stable word, and `reason` is for people.

    If the credential was revoked, `statement` is the signed revocation. A peer that was down at the
    time learns of it this way, and need not trust the peer that refuses.
    """

    kind: NameField
    reason: ReasonField
    statement: StatementField = b""


TakeJoin = Callable[[bytes, Join, Callable[[Welcome | TurnedAway], None]], None]
"""Takes a newcomer's proven CURVE key, what it says, and how it is answered."""

_encoder = msgspec.msgpack.Encoder()
_request_decoder: msgspec.msgpack.Decoder[Hello | Join | Renew] = msgspec.msgpack.Decoder(
    Hello | LinkWanted | Join | Renew
)
Answer = Accepted | Renewed | TurnedAway
_answer_decoder: msgspec.msgpack.Decoder[Answer] = msgspec.msgpack.Decoder(Answer)

Introduced = Callable[[bytes], bytes]
"""The credential chain that gossip shows for a member's CURVE key; empty where it knows none."""
TakeRenewal = Callable[[Credential], bytes]
"""Signs a newer credential chain for the bearer of a good one; raises CredentialRefused."""


def encode_hello(credential: bytes) -> bytes:
    """Encode the greeting that this release sends to another peer's handshake port."""
    return _encoder.encode(Hello(OLDEST_VERSION, NEWEST_VERSION, FEATURES, credential))


def encode_link(credential: bytes, door: str) -> bytes:
    """Encode a peer's request for a two-way link."""
    return _encoder.encode(LinkWanted(OLDEST_VERSION, NEWEST_VERSION, FEATURES, credential, door))


def encode_renew(credential: bytes) -> bytes:
    """Encode a peer's request for a newer credential."""
    return _encoder.encode(Renew(credential))


def decode_answer(data: bytes) -> Answer:
    """Decodes a handshake port's answer.

    Raises:
        msgspec.MsgspecError: it is none.
    """
    return _answer_decoder.decode(data)


class HandshakeCounters(msgspec.Struct):
    """What has arrived at the handshake port since the start."""

    accepted: int = 0
    turned_away: int = 0
    welcomed: int = 0
    """Newcomers that were given a credential."""
    unreadable: int = 0
    """Frames that were no hello; they get no answer."""
    ignored: int = 0
    """Frames of keys that are not listened to."""
    ended: int = 0
    """Connections that stayed too long or said too much."""


class Caller:
    """An admitted peer that has asked for a two-way link, and its connection.

    Attributes:
        contact: Who it is, and where it says that it can be dialled.
        send: Sends it a message, and returns False if its queue is full.
        hear: Takes each message that it sends. Whoever takes the caller sets this and `lost`.
        lost: Is told when the connection has ended.
        leave: Ends the connection, either `at_once` or when the caller has had time to read.
    """

    hear: Callable[[bytes], None]
    lost: Callable[[], None]
    leave: Callable[..., None]

    def __init__(self, contact: Contact, accepted: Accepted, send: Callable[[bytes], bool]) -> None:
        self.contact = contact
        self.key = contact.curve.hex()
        self.send = send
        self.stay = Stay(lambda: True, lambda: self.lost())
        self._accepted = accepted

    def accept(self) -> None:
        """Tell the calling peer that its two-way link is open."""
        self.send(_encoder.encode(self._accepted))

    def refuse(self, refusal: TurnedAway) -> None:
        """Tell the calling peer why it gets no two-way link."""
        self.send(_encoder.encode(refusal))


class HandshakeServer:
    """Serves the handshake port: verifies peers' credentials, and admits their CURVE keys."""

    def __init__(
        self,
        sockets: Sockets,
        admitted: AdmittedPeers,
        verify: Verify,
        credential: Callable[[], bytes],
        now: Callable[[], Now],
        lifetime_s: float = LIFETIME_S,
        take_join: TakeJoin | None = None,
        take_renewal: TakeRenewal | None = None,
        introduced: Introduced = lambda curve: b"",
        active_version: Callable[[], int] = lambda: OLDEST_VERSION,
    ) -> None:
        """Set up the server.

        Args:
            sockets: Creates the listening socket.
            admitted: The table in which peers with valid credentials are entered.
            verify: Checks an encoded chain, or raises CredentialRefused.
            credential: Returns this peer's current encoded chain.
            now: Reads the clock.
            lifetime_s: How long a connection to the handshake port may last.
            take_join: Handles newcomers with an invitation. If it is None, they are refused.
            take_renewal: Signs newer credentials. It is None if there is no issuer's key.
            introduced: Returns the credential that gossip has for a CURVE key.
            active_version: Returns the mesh version. A release that lacks it is refused.
        """
        self._counters = HandshakeCounters()
        self._sockets = sockets
        self._admitted = admitted
        self._verify = verify
        self._credential = credential
        self._now = now
        self._take_join = take_join
        self._take_renewal = take_renewal
        self._introduced = introduced
        self._active_version = active_version
        self._data_address = ""
        self._hellos: dict[str, tuple[int, int]] = {}
        self._port = HandshakePort(sockets.keys, SOCKET_MESSAGE_LIMIT, self, lifetime_s)
        self._listening: socket.socket | None = None
        self._staying_workers: set[str] = set()
        self._has_heard_peers = False
        self._workers: WorkerFrames | None = None
        self._callers: dict[bytes, Caller] = {}
        self._take_caller: Callable[[Caller], TurnedAway | None] = lambda _: TurnedAway(
            "full", "this peer grants no two-way links"
        )
        self._flush: Callable[[], None] = lambda: None

    def accept_callers(
        self, take: Callable[[Caller], TurnedAway | None], flush: Callable[[], None]
    ) -> None:
        """Set the callbacks for two-way links, which peers ask for if they cannot be dialled.

        `take` accepts or refuses a request for one. `flush` is called after each batch of their
        frames.
        """
        self._take_caller, self._flush = take, flush

    def accept_workers(self, workers: WorkerFrames, mesh: bytes) -> None:
        """Pass on the frames of workers, and tell them this port's key if they ask."""
        self._workers = workers
        self._port.key_answer = masked(self._sockets.keys.public, mesh)

    def send_to_worker(self, route: bytes, frame: bytes) -> bool:
        """Send a frame, or drop it if the worker is gone. Return False if its queue is full."""
        return self._port.send(route, frame)

    def bind(self, host: str, port: int, data_address: str) -> int:
        """Listens, and returns the port.

        Args:
            host: the numeric address to listen on.
            port: the port, or 0 for any free one.
            data_address: the address that newcomers are sent on to; a host of ``*``
                stands for the host they reached the door by.

        Raises:
            ConfigurationError: the port is taken, or the host is not this machine's.
        """
        self._data_address = data_address
        self._listening = self._sockets.listen("door", host, port)
        return int(self._listening.getsockname()[1])

    async def run(self) -> None:
        """Serve the handshake port until cancelled."""
        assert self._listening is not None, "the port is bound first"
        await self._port.run(self._listening)

    def listens_to(self, key: str) -> bool:
        """Return whether a key may connect, which any may that has not just been turned away."""
        return not self._admitted.is_turned_away(key)

    def hear(self, route: bytes, key: str, data: bytes) -> None:
        """Dispatch a message from a worker, from a two-way link, or from a new connection."""
        if self._workers is not None and self._workers.is_attached(key):
            self._keep_worker(self._workers, route, key)
            self._workers.receive(key, route, data)
        elif (caller := self._callers.get(route)) is not None:
            caller.hear(data)
            self._has_heard_peers = True
        else:
            self._hear(route, key, data)

    def heard_all(self) -> None:
        """Flush the driver once for all frames that two-way links have brought in this turn."""
        if self._has_heard_peers:
            self._has_heard_peers = False
            self._flush()

    def heard_parts(self, key: str) -> None:
        """Turn away the sender of a message in several parts, which no honest one sends."""
        self._counters.unreadable += 1
        self._admitted.turn_away(key)

    def _keep_worker(self, workers: WorkerFrames, route: bytes, key: str) -> None:
        """Let one connection with the key of an attached worker stay."""
        if key not in self._staying_workers:
            stay = Stay(partial(workers.is_attached, key), partial(self._lose_worker, workers, key))
            if self._port.keep(route, stay):
                self._staying_workers.add(key)

    def _lose_worker(self, workers: WorkerFrames, key: str) -> None:
        self._staying_workers.remove(key)
        workers.disconnected(key)

    @property
    def counters(self) -> HandshakeCounters:
        """The counts of accepted, refused and ignored handshakes since the start."""
        self._counters.ended = self._port.ended
        return self._counters

    def _answer(self, sender: bytes, answer: Answer | Welcome) -> None:
        if not self._port.send(sender, _encoder.encode(answer)):
            self._counters.ignored += 1

    def _hear(self, sender: bytes, key: str, data: bytes) -> None:
        if self._admitted.is_turned_away(key) or not self._within_rate(key):
            self._counters.ignored += 1
            return
        if self._workers is not None and data.startswith(WORKER_MARK):
            self._workers.receive(key, sender, data)
            return
        try:
            request = _request_decoder.decode(data)
        except (msgspec.MsgspecError, RecursionError, UnicodeDecodeError):
            self._counters.unreadable += 1
            return
        match request:
            case LinkWanted():
                if (refusal := self._offer_link(sender, key, request)) is not None:
                    self._answer(sender, refusal)
            case Hello():
                self._answer(sender, self._judge(key, request))
            case Join():
                self._welcome(sender, key, request)
            case Renew():
                self._answer(sender, self._renew(key, request))

    def _judge(self, key: str, hello: Hello) -> Accepted | TurnedAway:
        try:
            accepted = self._admit(key, hello)
        except CredentialRefused as refusal:
            self._turn_away(key, refusal)
            return _turned_away(refusal)
        self._counters.accepted += 1
        return accepted

    def _offer_link(self, route: bytes, key: str, wanted: LinkWanted) -> TurnedAway | None:
        """Judge the request like a hello, and pass it on if its connection can be kept."""
        answer = self._judge(key, wanted)
        if isinstance(answer, TurnedAway):
            return answer
        peer = self._admitted.peer_of(key)
        assert peer is not None, "it has just been admitted"
        contact = Contact(peer, wanted.door, bytes.fromhex(key))
        caller = Caller(contact, answer, partial(self._port.send, route))
        caller.leave = partial(self._dismiss_caller, route, caller)
        if route in self._callers or not self._port.keep(route, caller.stay):
            return TurnedAway("full", "this connection cannot be kept; dial again")
        self._callers[route] = caller
        if (refusal := self._take_caller(caller)) is not None:
            caller.leave(at_once=False)
        return refusal

    def _dismiss_caller(self, route: bytes, caller: Caller, at_once: bool) -> None:
        del self._callers[route]
        self._port.let_go(route, caller.stay, at_once)

    def admits(self, curve: bytes, encoded: bytes) -> bool:
        """Verify the credential at the other end of a two-way link, and admit that peer's key.

        Return whether it is admitted, as if it had said hello here.
        """
        try:
            return self._let_in(self._checked(curve.hex(), encoded), encoded, introduced=False)
        except CredentialRefused:
            return False

    def _renew(self, key: str, asked: Renew) -> Renewed | TurnedAway:
        """Gives a peer a newer credential, where this one can."""
        if self._take_renewal is None:
            return TurnedAway(NO_ISSUER, "this peer cannot sign credentials")
        try:
            return Renewed(self._take_renewal(self._checked(key, asked.credential)))
        except CredentialRefused as refusal:
            if refusal.kind != NO_ISSUER:  # it merely asked the wrong peer
                self._turn_away(key, refusal)
            return _turned_away(refusal)

    def _turn_away(self, key: str, refusal: CredentialRefused) -> None:
        """Does not listen to a key for a while, unless it was a member's until lately.

        While such a peer runs it goes on knocking, and somebody may be about to have it
        readmitted, with that very key. Its signatures are good, and its rate is bounded.
        """
        self._counters.turned_away += 1
        if refusal.kind not in OVER:
            self._admitted.turn_away(key)

    def _welcome(self, sender: bytes, key: str, join: Join) -> None:
        """Passes a newcomer on. Its key is listened to again at once: it may have mistyped."""

        def answer(said: Welcome | TurnedAway) -> None:
            if isinstance(said, Welcome):
                self._counters.welcomed += 1
            else:
                self._counters.turned_away += 1
            self._answer(sender, said)

        if self._take_join is None:
            answer(TurnedAway(NO_ISSUER, "this peer does not accept join requests"))
        else:
            self._take_join(bytes.fromhex(key), join, answer)

    def _checked(self, key: str, encoded: bytes) -> Credential:
        """Check that a credential is valid for the key which the connection has proved."""
        if not encoded:
            raise CredentialRefused("malformed", "no credential was shown")
        credential = self._verify(encoded)
        if credential.curve.hex() != key:
            raise CredentialRefused(
                "wrong-curve-key", "the credential was issued for another CURVE key"
            )
        if self._admitted.is_revoked(credential.subject):
            raise CredentialRefused("revoked", "the credential was revoked")
        return credential

    def _admit(self, key: str, hello: Hello) -> Accepted:
        credential = self._checked(key, hello.credential)
        version = min(hello.newest, NEWEST_VERSION)
        if version < max(hello.oldest, OLDEST_VERSION):
            raise CredentialRefused(
                "no-common-version",
                f"it speaks mesh versions {hello.oldest} to {hello.newest}, and this peer, of "
                f"stigmesh {installed_version()}, speaks {OLDEST_VERSION} to {NEWEST_VERSION}: "
                "stop the older peer, install the newer release there, and run `mesh migrate`",
            )
        if hello.newest < (active := self._active_version()):
            raise CredentialRefused(
                "no-common-version",
                f"the upgrade to mesh version {active} was finalised, and the dialling peer "
                f"supports up to {hello.newest}: install stigmesh {installed_version()} there",
            )
        if not self._let_in(credential, hello.credential, introduced=False):
            raise CredentialRefused("full", "this peer has reached its limit of connected peers")
        common = tuple(feature for feature in FEATURES if feature in hello.features)
        return Accepted(self._data_address, version, common, self._credential())

    def _let_in(self, credential: Credential, encoded: bytes, introduced: bool) -> bool:
        ends_ns = (credential.not_after_s + CLOCK_TOLERANCE_S) * SECOND_NS
        return self._admitted.admit(
            credential.subject, credential.curve, ends_ns, encoded, introduced
        )

    def knows(self, key: str) -> bool:
        """Admit a key without a handshake if gossip has a valid credential for it, and say so."""
        encoded = self._introduced(bytes.fromhex(key))
        if not encoded or self._admitted.is_turned_away(key) or not self._within_rate(key):
            return False
        try:
            return self._let_in(self._checked(key, encoded), encoded, introduced=True)
        except CredentialRefused:
            return False  # the door says why

    def _within_rate(self, key: str) -> bool:
        now = self._now().monotonic_ns
        # The keys are in the order in which their windows began.
        while self._hellos and now - next(iter(self._hellos.values()))[0] >= HELLO_WINDOW_NS:
            del self._hellos[next(iter(self._hellos))]
        begun, count = self._hellos.get(key, (now, 0))
        if key not in self._hellos and len(self._hellos) >= HELLO_KEYS_LIMIT:
            self._hellos.pop(next(iter(self._hellos)))
        self._hellos[key] = (begun, count + 1)
        return count < HELLOS_PER_KEY_LIMIT


def _turned_away(refusal: CredentialRefused) -> TurnedAway:
    statement = _encoder.encode(refusal.statement) if isinstance(refusal, Revoked) else b""
    return TurnedAway(
        refusal.kind[:128],
        refusal.message[:512],
        statement if len(statement) <= STATEMENT_LIMIT else b"",
    )
