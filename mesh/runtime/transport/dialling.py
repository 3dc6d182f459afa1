"""Opens links to peers: a handshake with the peer, and then a connection to its data port.

A member that gossip has introduced needs no handshake, because its record has the same facts. If
its data port does not admit this peer yet, the dial falls back to the handshake.

Every attempt ends in a `Connection` whose CURVE handshake is complete, or in `DialFailed` with its
`Failure`. *Refused* means only that the kernel refused a TCP connection, so no process listens. A
stopped process, a lost packet or a broken route are *unreachable*. A name stands for all its
addresses: the peer is at the one that proves its key, and has refused only if all of them have.

If a name has several addresses, they are tried 16 at a time. A dial fails, and says why, if the
name has more than 256.
"""

import contextlib
import enum
from collections.abc import Callable, Iterable

import msgspec
import trio
import zmq

from mesh.runtime.ticks import next_tick
from mesh.runtime.transport import handshake
from mesh.runtime.transport.monitor import LinkEvent, Monitor
from mesh.runtime.transport.sockets import (
    ANY_HOSTS,
    Address,
    Socket,
    Sockets,
    descriptor,
    is_listening,
    nobody_listens,
    resolve,
    until_readable,
)
from mesh.runtime.transport.tcp_statistics import LOOK_EVERY_S, QUIET_BYTES, QUIET_LOOK_S
from protocols.credentials import NO_CURVE, CredentialRefused, decode_chain
from protocols.gossip.commands import Contact

DIAL_TIMEOUT_S = 7.0
"""For each step of a dial. The longest, opening a connection, takes about five round trips."""
GRANT_TIMEOUT_S = 4 * DIAL_TIMEOUT_S
"""For the answer to a request for a two-way link. The other peer first dials this one."""
HURRIED_S = 0.75
"""A peer that waits for a two-way link gets it if its own port has not accepted by then."""
FULL_RETRY_S = 0.005
"""How long a full socket is left alone when it does not say itself that it has room."""
HIGH_WATER = 128
"""Frames that ZeroMQ holds for one peer; more wait in the link's own queue."""
SOCKET_BUFFER_LIMIT = 4096
"""Nothing large is ever received on an outgoing socket."""
ANSWERS_LIMIT = 64 * 1024
"""Bytes that may come back over an outgoing connection at once: a handshake, a door's answer."""
ANSWERS_PER_S_LIMIT = 1024
"""Bytes that may come back in each second besides: heartbeats."""
UNHEARD_LIMIT = 32 * 1024 * 1024
"""Bytes of a two-way link that may wait to be heard, or be an unfinished message."""
CREDENTIALS_LIMIT = 4096
"""Peers whose credentials are remembered; the one that was asked first makes room."""
KEYS_AT_A_TIME = 16
"""Connections to one door, to find out whose it is."""
ADDRESSES_AT_A_TIME = 16
"""Connections to the addresses of one name."""
FIND_TIMEOUT_S = 10.0
NOBLOCK = int(zmq.NOBLOCK)


class Failure(enum.Enum):
    """Why a peer was not reached."""

    UNKNOWN = "no address of it is known"
    REFUSED = "nobody listens there"
    UNREACHABLE = "it did not answer"
    DATA_PORT_SHUT = "its handshake port answers, and its data port does not"
    TURNED_AWAY = "it turned this peer away"
    IMPOSTOR = "another peer answered"
    NEEDLESS = "a two-way link is not needed, because dialling works in both directions"


class DialFailed(Exception):
    """An attempt to connect to a peer has failed. `failure` and `reason` say why."""

    def __init__(self, failure: Failure, reason: str = "") -> None:
        super().__init__(reason or failure.value)
        self.failure = failure
        self.reason = reason or failure.value


class Connection:
    """An outgoing ZeroMQ socket and its monitor, which are closed together.

    Attributes:
        heard: The bytes that have been read, or None if no more than an answer is expected.
    """

    is_two_way = False

    def __init__(
        self,
        sockets: Sockets,
        kind: int,
        server_key: bytes,
        message_limit: int,
        watch: "Watch",
    ) -> None:
        """Create the socket and its monitor, and register them with `watch`.

        Args:
            sockets: Creates the sockets.
            kind: DEALER for a handshake, PUSH for messages.
            server_key: The other side's CURVE key.
            message_limit: The longest message that may come back, in bytes.
            watch: Ends the connection if too much comes back.

        Raises:
            DialFailed: This process has reached its limit of sockets or descriptors.
        """
        self._sockets = sockets
        self._port = self._received = 0
        self.heard: int | None = None
        self._since = trio.current_time()
        try:
            self.socket: Socket = sockets.client(kind, server_key, message_limit, HIGH_WATER)
        except zmq.ZMQError as error:
            raise DialFailed(Failure.UNREACHABLE, f"cannot open a socket: {error}") from None
        try:
            self.monitor = Monitor(sockets, self.socket)
        except zmq.ZMQError as error:
            sockets.close(self.socket)
            raise DialFailed(Failure.UNREACHABLE, f"cannot monitor the socket: {error}") from None
        self._watch = watch
        watch.connections[self] = None

    async def open(self, address: Address) -> None:
        """Connects and completes the CURVE handshake.

        Raises:
            DialFailed: it did not come to that.
        """
        self._port = address.port
        try:
            self._sockets.connect(self.socket, address)
        except zmq.ZMQError as error:
            raise DialFailed(Failure.UNREACHABLE, f"{address}: {error.strerror}") from None
        event = await self.monitor.next()
        if event is LinkEvent.READY:
            return
        if event is LinkEvent.DENIED:
            raise DialFailed(Failure.TURNED_AWAY, f"{address} does not admit this peer's key")
        raise await why_unreachable(address)

    def cut(self, frames: list[bytes]) -> list[bytes]:
        """Return the frames unchanged, because this kind of connection need not split them."""
        return frames

    def send(self, data: bytes) -> None:
        """Send a message, or raise `zmq.Again`."""
        self.socket.send(data, NOBLOCK)

    async def until_room(self) -> None:
        """Wait until the socket may have room again."""
        with trio.move_on_after(FULL_RETRY_S):
            await trio.lowlevel.wait_readable(descriptor(self.socket))
        self.socket.getsockopt(zmq.EVENTS)

    async def until_broken(self) -> None:
        """Wait until the connection has ended."""
        while await self.monitor.next() is LinkEvent.READY:
            pass

    def end_if_it_says_too_much(self, now: float) -> int:
        """Shut the connection down if more bytes have come back than an honest peer would send.

        Over a two-way link, the limit is on unread bytes. The monitor reports an ordinary break.

        Returns:
            The bytes that have come since the last call.
        """
        tcp = self.monitor.tcp
        if tcp is None:
            return 0
        before, self._received = self._received, tcp.received()
        allowed = ANSWERS_LIMIT + ANSWERS_PER_S_LIMIT * (now - self._since)
        if self.heard is not None:
            self.heard = min(self.heard, self._received)
            allowed = self.heard + UNHEARD_LIMIT
        # A descriptor that was told late may be another connection's by now.
        if self._received > allowed and tcp.port(remote=True) == self._port:
            tcp.end()
        return max(0, self._received - before)

    def close(self, linger_ms: int = 0) -> None:
        """Close the socket and its monitor. Queued frames have `linger_ms` to be sent."""
        self._watch.connections.pop(self, None)
        self.monitor.close()
        self._sockets.close(self.socket, linger_ms)


class Watch:
    """Closes outgoing connections over which the other side sends too many bytes.

    Attributes:
        connections: The open connections.
    """

    def __init__(self) -> None:
        self.connections: dict[Connection, None] = {}

    async def run(self) -> None:
        """Check the received bytes of all open connections regularly, until cancelled."""
        period_s = LOOK_EVERY_S
        while True:
            await next_tick(period_s)
            now = trio.current_time()
            came = [each.end_if_it_says_too_much(now) for each in self.connections]
            period_s = QUIET_LOOK_S if came and sum(came) < QUIET_BYTES else LOOK_EVERY_S


async def why_unreachable(address: Address) -> DialFailed:
    """Probe a numeric address, and return a `DialFailed` that says refused or unreachable."""
    if await nobody_listens(address):
        return DialFailed(Failure.REFUSED, f"nobody listens at {address}")
    return DialFailed(Failure.UNREACHABLE, f"no CURVE handshake with {address}")


class Dialler:
    """Opens connections to peers by way of their handshake ports.

    Attributes:
        credential: what it shows at doors, as it is now.
        watch: watches the connections; to be run.
        credentials: the credentials that were shown at doors, by CURVE key.
    """

    def __init__(
        self,
        sockets: Sockets,
        contact: Callable[[bytes], Contact | None],
        credential: Callable[[], bytes],
        verify: handshake.Verify,
        hear: Callable[[bytes], None],
        introduced: handshake.Introduced = lambda curve: b"",
    ) -> None:
        """Set up the dialler.

        Args:
            sockets: Creates the sockets.
            contact: Returns a peer's handshake address and CURVE key, if they are known.
            credential: Returns this peer's current encoded chain.
            verify: Checks an encoded chain, or raises CredentialRefused.
            hear: Gets the signed revocation of this peer, if a refused handshake has one.
            introduced: Returns the credential that gossip has for a CURVE key.
        """
        self._hear = hear
        self._introduced = introduced
        self._sockets = sockets
        self._contact = contact
        self.credential = credential
        self._verify = verify
        self.watch = Watch()
        self.credentials: dict[bytes, bytes] = {}
        self._refusals: dict[bytes, str] = {}
        """Why each member last refused a handshake."""

    async def dial(self, peer: bytes, *, handshakes: bool = True) -> Connection:
        """Open a new connection to a peer's data port.

        Args:
            peer: whose.
            handshakes: begins with a handshake; else only where its data port does not admit this
                peer at once.

        Raises:
            DialFailed: with why.
        """
        return await self._dial(self.contact_of(peer), handshakes)

    def contact_of(self, peer: bytes) -> Contact:
        """Return a peer's handshake address and CURVE key.

        Raises:
            DialFailed: They are not known.
        """
        contact = self._contact(peer)
        if contact is None or contact.curve == NO_CURVE:
            raise DialFailed(Failure.UNKNOWN)
        return contact

    async def can_dial(self, contact: Contact, is_hurried: bool = False) -> bool:
        """Return whether both ports of a peer can be reached at the address of this contact."""
        try:
            if is_hurried and not await _accepts_soon(await numeric(contact.door)):
                return False
            (await self._dial(contact, handshakes=True)).close()
        except DialFailed as failed:
            return failed.failure is Failure.TURNED_AWAY  # Only the key's owner gets that far.
        return True

    async def ask_for_link(self, connection: Connection, contact: Contact, door: str) -> bytes:
        """Open a connection as a two-way link, and return the other peer's checked credential.

        Args:
            connection: A DEALER that is not connected yet.
            contact: The peer to ask.
            door: The address that this peer advertises.

        Raises:
            DialFailed: The link was not granted.
        """
        said = handshake.encode_link(self.credential(), door)
        with trio.move_on_after(DIAL_TIMEOUT_S) as step:
            address = await self._locate(contact, step)
            await connection.open(address)
            step.deadline = trio.current_time() + GRANT_TIMEOUT_S
            answer = await _answer_to(said, connection, address)
            if isinstance(answer, handshake.TurnedAway) and answer.kind == handshake.NEEDLESS:
                raise DialFailed(Failure.NEEDLESS)
            credential = self._accepted(contact, answer, address).credential
            self._check_credential(contact, credential)
            return credential
        raise DialFailed(Failure.UNREACHABLE, f"no answer from {contact.door}")

    async def _dial(self, contact: Contact, handshakes: bool) -> Connection:
        data: Address | None = None
        with trio.move_on_after(DIAL_TIMEOUT_S) as step:
            address = await self._locate(contact, step)
            if not handshakes and self._is_introduced(contact):
                try:
                    return await self._connect(contact, Address(address.host, contact.data_port))
                except DialFailed as failed:
                    if failed.failure is Failure.TURNED_AWAY:
                        _renew(step)
            accepted = await self._handshake(contact, address, step)
            self._check_credential(contact, accepted.credential)
            self._remember(contact, accepted.credential)
            data = _data_address_of(accepted, address)
            _renew(step)
            return await self._connect_to_any(contact, data, address.host, step)
        if data is not None:
            raise _shut(data, f"no answer within {DIAL_TIMEOUT_S:g} s")
        raise DialFailed(
            Failure.UNREACHABLE, f"no answer from {contact.door} within {DIAL_TIMEOUT_S:g} s"
        )

    async def ask(self, contact: Contact, said: bytes) -> handshake.Answer:
        """Send a message to a handshake port, whose CURVE key identifies it, and return its answer.

        Raises:
            DialFailed: nothing, or what no door says.
        """
        with trio.move_on_after(DIAL_TIMEOUT_S) as step:
            return await self._exchange(contact, await self._locate(contact, step), said, step)
        raise DialFailed(Failure.UNREACHABLE, f"no answer within {DIAL_TIMEOUT_S:g} s")

    async def refuse_if_gone(self, peer: bytes) -> None:
        """Probe a peer's handshake port, and raise if no process listens there.

        Raises:
            DialFailed: The connection was refused, or the peer's address is no longer known.
        """
        contact = self._contact(peer)
        if contact is None:
            raise DialFailed(Failure.UNKNOWN)
        await _refuse_if_nobody_listens(await numeric(contact.door))

    async def _locate(self, contact: Contact, step: trio.CancelScope) -> Address:
        address = await locate(self._sockets, self.watch, contact.door, contact.curve)
        _renew(step)
        return address

    async def _handshake(
        self, contact: Contact, address: Address, step: trio.CancelScope
    ) -> handshake.Accepted:
        hello = handshake.encode_hello(self.credential())
        try:
            answer = await self._exchange(contact, address, hello, step)
        except DialFailed as failed:
            # For a while after a refusal, a peer rejects the key without repeating its reason.
            if failed.failure is Failure.TURNED_AWAY and contact.peer in self._refusals:
                raise DialFailed(failed.failure, self._refusals[contact.peer]) from None
            raise
        return self._accepted(contact, answer, address)

    def _accepted(
        self, contact: Contact, answer: handshake.Answer, address: Address
    ) -> handshake.Accepted:
        self._refusals.pop(contact.peer, None)
        if isinstance(answer, handshake.TurnedAway):
            if answer.statement:
                self._hear(answer.statement)
            reason = self._refusals[contact.peer] = f"{answer.kind}: {answer.reason}"
            raise DialFailed(Failure.TURNED_AWAY, reason)
        if not isinstance(answer, handshake.Accepted):
            raise DialFailed(
                Failure.IMPOSTOR,
                f"{address} sent a reply that does not match the handshake request",
            )
        return answer

    async def _exchange(
        self, contact: Contact, address: Address, said: bytes, step: trio.CancelScope
    ) -> handshake.Answer:
        connection = Connection(
            self._sockets, zmq.DEALER, contact.curve, handshake.SOCKET_MESSAGE_LIMIT, self.watch
        )
        try:
            await connection.open(address)
            _renew(step)
            return await _answer_to(said, connection, address)
        finally:
            connection.close()

    def _is_introduced(self, contact: Contact) -> bool:
        """Return whether gossip has given us what a handshake would, and that is still valid."""
        credential = self._introduced(contact.curve) if contact.data_port else b""
        if not credential:
            return False
        try:
            self._check_credential(contact, credential)
        except DialFailed:
            return False
        return True

    def _check_credential(self, contact: Contact, credential: bytes) -> None:
        try:
            other = self._verify(credential)
        except CredentialRefused as refusal:
            raise DialFailed(
                Failure.IMPOSTOR, f"{contact.door} shows a bad credential: {refusal}"
            ) from None
        if other.subject != contact.peer or other.curve != contact.curve:
            raise DialFailed(
                Failure.IMPOSTOR, f"{contact.door} is the handshake port of another peer"
            )

    def forget(self, peer: bytes) -> None:
        """Drop the credentials that a peer has shown, and its last refusal."""
        self._refusals.pop(peer, None)
        for curve, credential in list(self.credentials.items()):
            if decode_chain(credential)[2].subject == peer:
                del self.credentials[curve]

    def _remember(self, contact: Contact, credential: bytes) -> None:
        self.credentials.pop(contact.curve, None)
        if len(self.credentials) >= CREDENTIALS_LIMIT:
            del self.credentials[next(iter(self.credentials))]
        self.credentials[contact.curve] = credential

    async def _connect_to_any(
        self, contact: Contact, data: Address, first: str, step: trio.CancelScope
    ) -> Connection:
        """Try each address of a data port's name, beginning with the host that has answered."""
        try:
            *others, last = sorted(await numeric(str(data)), key=lambda each: each.host != first)
        except DialFailed as failed:
            raise _shut(data, failed.reason) from None
        for address in others:
            with contextlib.suppress(DialFailed):
                return await self._connect(contact, address)
            _renew(step)
        return await self._connect(contact, last)

    async def _connect(self, contact: Contact, data: Address) -> Connection:
        connection = Connection(
            self._sockets, zmq.PUSH, contact.curve, SOCKET_BUFFER_LIMIT, self.watch
        )
        try:
            await connection.open(data)
        except BaseException as error:
            connection.close()
            if isinstance(error, DialFailed) and error.failure is not Failure.TURNED_AWAY:
                # Whoever's door has just answered runs, whatever its data port says.
                raise _shut(data, error.reason) from None
            raise
        return connection

    async def who_is_at(self, address: str, known: Iterable[Contact]) -> Contact:
        """Find which of these peers listens at an address, by the CURVE key that it proves.

        Raises:
            DialFailed: nobody answers there, or none of them.
        """
        addresses = await numeric(address)
        found: list[Contact] = []
        limiter = trio.CapacityLimiter(KEYS_AT_A_TIME)
        with trio.move_on_after(FIND_TIMEOUT_S):
            await _refuse_if_nobody_listens(addresses)
            async with trio.open_nursery() as nursery:

                async def try_key(contact: Contact, at: Address) -> None:
                    async with limiter:
                        if await self._has_key(at, contact.curve):
                            found.append(Contact(contact.peer, address, contact.curve))
                            nursery.cancel_scope.cancel()

                for contact in known:
                    for at in addresses:
                        nursery.start_soon(try_key, contact, at)
        if not found:
            raise DialFailed(
                Failure.UNREACHABLE,
                f"{address} is not the handshake port of any member that this peer knows",
            )
        return found[0]

    async def _has_key(self, address: Address, curve: bytes) -> bool:
        try:
            await _prove_key(self._sockets, self.watch, address, curve)
        except DialFailed:
            return False
        return True


async def _answer_to(said: bytes, connection: Connection, address: Address) -> handshake.Answer:
    try:
        connection.send(said)
    except zmq.Again:
        # The peer was gone again as soon as the handshake was done.
        raise await why_unreachable(address) from None
    data = await answer_or_loss(connection, address)
    try:
        return handshake.decode_answer(data)
    except (msgspec.MsgspecError, RecursionError, UnicodeDecodeError):
        raise DialFailed(Failure.IMPOSTOR, f"{address} sent an invalid handshake reply") from None


async def _accepts_soon(addresses: list[Address]) -> bool:
    accepting: list[Address] = []
    limiter = trio.CapacityLimiter(ADDRESSES_AT_A_TIME)

    async def try_address(address: Address) -> None:
        async with limiter:
            if await is_listening(address):
                accepting.append(address)
                scope.cancel()

    with trio.move_on_after(HURRIED_S) as scope:
        async with trio.open_nursery() as nursery:
            for address in addresses:
                nursery.start_soon(try_address, address)
    return bool(accepting)


async def _prove_key(sockets: Sockets, watch: Watch, address: Address, curve: bytes) -> None:
    connection = Connection(sockets, zmq.DEALER, curve, handshake.SOCKET_MESSAGE_LIMIT, watch)
    try:
        await connection.open(address)
    finally:
        connection.close()


async def locate(sockets: Sockets, watch: Watch, door: str, curve: bytes) -> Address:
    """Return the numeric address of a handshake port. Several are tried at once, as in RFC 8305.

    Raises:
        DialFailed: Its name is not known, or has several addresses and none with this key.
    """
    addresses = await numeric(door)
    if len(addresses) == 1:
        return addresses[0]
    found: list[Address] = []
    failures: list[DialFailed] = []
    limiter = trio.CapacityLimiter(ADDRESSES_AT_A_TIME)

    async def try_address(address: Address) -> None:
        try:
            async with limiter:
                await _prove_key(sockets, watch, address, curve)
        except DialFailed as failed:
            if failed.failure is not Failure.TURNED_AWAY:  # Only the key's owner gets that far.
                failures.append(failed)
                return
        found.append(address)
        nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        for address in addresses:
            nursery.start_soon(try_address, address)
    if found:
        return found[0]
    is_refused = all(failed.failure is Failure.REFUSED for failed in failures)
    reason = "; ".join(sorted(failed.reason for failed in failures))
    raise DialFailed(Failure.REFUSED if is_refused else Failure.UNREACHABLE, reason)


async def _refuse_if_nobody_listens(addresses: list[Address]) -> None:
    for address in addresses:
        if not await nobody_listens(address):
            return
    raise DialFailed(Failure.REFUSED, f"nobody listens at {' or '.join(map(str, addresses))}")


def _renew(step: trio.CancelScope) -> None:
    """Restart the timeout because the other side has answered. A far host needs several of them."""
    step.deadline = trio.current_time() + DIAL_TIMEOUT_S


def _data_address_of(accepted: handshake.Accepted, door_address: Address) -> Address:
    try:
        data = Address.parse(accepted.data_address)
    except ValueError as error:
        raise DialFailed(Failure.IMPOSTOR, str(error)) from None
    return Address(door_address.host, data.port) if data.host in ANY_HOSTS else data


def _shut(data: Address, why: str) -> DialFailed:
    return DialFailed(
        Failure.DATA_PORT_SHUT,
        f"its handshake port answers, but its data port {data} does not: {why}",
    )


async def numeric(address: str) -> list[Address]:
    """Reads an address, and resolves its name to one numeric address or more.

    Raises:
        DialFailed: it is none, or its name is not known.
    """
    try:
        return await resolve(Address.parse(address))
    except (ValueError, OSError) as error:
        raise DialFailed(Failure.UNREACHABLE, str(error)) from None


async def answer_or_loss(connection: Connection, address: Address) -> bytes:
    """Wait for a handshake port's answer, or for the loss of the connection.

    Raises:
        DialFailed: the connection broke first.
    """
    answers: list[bytes] = []
    async with trio.open_nursery() as nursery:

        async def until_lost() -> None:
            await connection.monitor.next()
            nursery.cancel_scope.cancel()

        nursery.start_soon(until_lost)
        await until_readable(connection.socket)
        answers.append(connection.socket.recv(zmq.NOBLOCK))
        nursery.cancel_scope.cancel()
    if not answers:
        raise await why_unreachable(address)
    return answers[0]
