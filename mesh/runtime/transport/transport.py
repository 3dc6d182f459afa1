"""Everything between this peer and the others in one piece: handshakes, inbound, links.

transport = Transport(keys, credential, verify, contact, driver, clock, rng)
door = transport.bind(host, door_port, data_port)
driver.carry_with(transport.transmit)
nursery.start_soon(transport.run)
...
await transport.stop()
"""

import random
from collections.abc import Callable, Iterable

import msgspec
import trio

from mesh.core.two_way_links import CloseTwoWay, OpenTwoWay
from mesh.runtime.driver import FrameSink
from mesh.runtime.transport.dialling import Dialler
from mesh.runtime.transport.handshake import (
    Answer,
    HandshakeCounters,
    HandshakeServer,
    Introduced,
    TakeJoin,
    TakeRenewal,
    Verify,
)
from mesh.runtime.transport.inbound import Inbound, InboundCounters
from mesh.runtime.transport.links import IDLE_AFTER_NS, LinkCounters, Links
from mesh.runtime.transport.sockets import ANY_HOSTS, ANY_PORT, Address, CurveKeys, Sockets
from mesh.runtime.transport.two_way import TwoWay
from mesh.runtime.transport.zap import AdmittedPeers, ZapHandler
from protocols.credentials import CLOCK_TOLERANCE_S, CredentialRefused
from protocols.gossip.commands import Contact
from protocols.machine import SECOND_NS, Now
from protocols.neighbours import NO_FORWARDING, Overlay
from protocols.versions import OLDEST_VERSION

STOP_PATIENCE_S = 1.0
SWEEP_EVERY_S = 30.0


class TransportCounters(msgspec.Struct, frozen=True):
    """Counts the handshakes and the traffic since the start, for `mesh doctor` and exporters."""

    handshakes: HandshakeCounters
    inbound: InboundCounters
    links: LinkCounters


class Transport:
    """A peer's network layer: its handshake port, its data port and its outgoing links.

    Attributes:
        links: The outgoing links, for queries.
        data_address: The advertised address of the data port. A host of ``*`` stands for that of
            the handshake port.
        data_port: The advertised number of the data port.
    """

    def __init__(
        self,
        keys: CurveKeys,
        credential: Callable[[], bytes],
        verify: Verify,
        contact: Callable[[bytes], Contact | None],
        steps: FrameSink,
        now: Callable[[], Now],
        rng: random.Random,
        idle_after_ns: int = IDLE_AFTER_NS,
        take_join: TakeJoin | None = None,
        take_renewal: TakeRenewal | None = None,
        hear: Callable[[bytes], None] = lambda statement: None,
        introduced: Introduced = lambda curve: b"",
        active_version: Callable[[], int] = lambda: OLDEST_VERSION,
        waited: Callable[[float], None] = lambda seconds: None,
        overlay: Callable[[], Overlay] = lambda: NO_FORWARDING,
    ) -> None:
        """Create the parts of the transport, without listening yet.

        Args:
            keys: The CURVE keys that the credential was issued for.
            credential: Returns this peer's current encoded chain.
            verify: Checks an encoded chain, or raises CredentialRefused.
            contact: Returns a peer's handshake address and CURVE key (`PeerCore.contact`).
            steps: The driver.
            now: Reads the clock.
            rng: Draws the links' epochs.
            idle_after_ns: After how long without a message a link is closed.
            take_join: Handles newcomers with an invitation. If it is None, they are refused.
            take_renewal: Signs newer credentials. It is None if there is no issuer's key.
            hear: Gets the signed revocation of this peer, if a refused handshake has one.
            introduced: Returns gossip's credential for a CURVE key (`MemberKeys.credential`).
            active_version: Returns the mesh version.
            waited: Is called with the seconds for which received frames have waited.
            overlay: Returns gossip's, which says whether the mesh is large and this peer slow.
        """
        self._sockets = Sockets(keys, lambda: overlay().is_sparse)
        self._admitted = AdmittedPeers(now)
        self._zap = ZapHandler(
            self._sockets, self._admitted, lambda key: self._handshakes.knows(key)
        )
        self._verify = verify
        self._dialler = dialler = Dialler(
            self._sockets, contact, credential, verify, hear, introduced
        )
        self._handshakes = HandshakeServer(
            self._sockets,
            self._admitted,
            verify,
            credential,
            now,
            take_join=take_join,
            take_renewal=take_renewal,
            introduced=lambda curve: introduced(curve) or dialler.credentials.get(curve, b""),
            active_version=active_version,
        )
        self._inbound = Inbound(self._sockets, self._admitted, steps, waited)
        self.links = Links(
            dialler, steps.submit, now, rng, idle_after_ns, lambda: overlay().patience_ns
        )
        self._two_way = TwoWay(
            self._sockets, dialler, self._handshakes, self._admitted, self.links, steps,
            lambda: self._address,
        )  # fmt: skip
        self._address = self.data_address = ""
        self.data_port = 0
        self._scope = trio.CancelScope()
        self._ended = trio.Event()
        self._is_running = False

    def bind(
        self,
        host: str,
        door_port: int = ANY_PORT,
        data_port: int = ANY_PORT,
        advertised_host: str | None = None,
        advertised_ports: tuple[int, int] = (ANY_PORT, ANY_PORT),
    ) -> str:
        """Listens on two ports, and returns the handshake port's address for other peers.

        Args:
            host: the address to listen on; ``0.0.0.0`` for all of this machine's.
            door_port: the door's port, 0 for any free one.
            data_port: the port for messages, 0 for any free one.
            advertised_host: the host that others reach this one by, where it is not `host`.
            advertised_ports: the two ports that others dial, where they are not
                those that are listened on; 0 where they are.

        Raises:
            ConfigurationError: a port is taken, or the host is not this machine's.
        """
        shown = advertised_host or host
        shown_door, shown_data = advertised_ports
        taken = self._inbound.bind(host, data_port)
        # Whoever found the one port finds the other on the same host.
        self.data_port = shown_data or taken.port
        self.data_address = str(Address("*" if host in ANY_HOSTS else shown, self.data_port))
        bound = self._handshakes.bind(taken.host, door_port, self.data_address)
        self._address = str(Address(shown, shown_door or bound))
        return self._address

    @property
    def door(self) -> HandshakeServer:
        """The server of the handshake port, which workers use too."""
        return self._handshakes

    def transmit(self, peer: bytes, messages: tuple[bytes, ...]) -> None:
        """Sends messages to a peer, at most once."""
        self.links.transmit(peer, messages)

    def execute(self, job: msgspec.Struct) -> bool:
        """Take a job of the core if it concerns a two-way link, and return whether it does."""
        if isinstance(job, OpenTwoWay):
            self._two_way.open(job.peer)
        elif isinstance(job, CloseTwoWay):
            self._two_way.close(job.peer)
        else:
            return False
        return True

    def revoke(self, peer: bytes) -> None:
        """Ends all traffic with a peer: its frames are dropped from now on, open links included."""
        self._admitted.revoke(peer)
        self.links.revoke(peer)

    def forget(self, peer: bytes) -> None:
        """Drop the admission and the cached credentials of a peer that gossip has forgotten.

        If the peer returns, it needs a new handshake.
        """
        self._admitted.dismiss(peer)
        self._dialler.forget(peer)

    def renewed(self, peer: bytes, credential: bytes) -> None:
        """Keep admitting a peer until its renewed credential expires, if that is valid."""
        try:
            shown = self._verify(credential)
        except CredentialRefused:
            return  # not for this host's clock; it may come to the door
        ends_ns = (shown.not_after_s + CLOCK_TOLERANCE_S) * SECOND_NS
        self._admitted.renewed(peer, shown.curve, ends_ns, credential)

    def hang_up(self) -> None:
        """Close this peer's connected outgoing links, so that the next messages dial anew."""
        for peer in self.links.up():
            self.links.hang_up(peer)

    def reconsider(self) -> None:
        """Verify the admitted peers' credentials again, and disconnect those that now fail.

        A credential that only fails because of its dates is left to the periodic check of expiry.

        Links that this peer opened with a credential that is no longer valid are reopened too. The
        other peers make the same check, and may not know the newer credential yet. Such a link
        looks healthy from here, but its messages would be ignored for good.
        """
        for peer in self._admitted.refused(self._is_good):
            self._admitted.dismiss(peer)
            self.links.hang_up(peer)
        mine = self.links.shown()
        good = {each: self._is_good(each) for each in dict.fromkeys(mine.values())}
        for peer, shown in mine.items():
            if not good[shown]:
                self.links.hang_up(peer)

    def _is_good(self, credential: bytes) -> bool:
        try:
            self._verify(credential)
        except CredentialRefused as refusal:
            # Times are looked at by `dismiss_expired`, which knows of clocks that jump.
            return refusal.kind in ("expired", "not-yet-valid")
        return True

    async def ask(self, contact: Contact, said: bytes) -> Answer:
        """Send a message to a peer's handshake port, and return its answer.

        Raises:
            DialFailed: No valid answer came.
        """
        return await self._dialler.ask(contact, said)

    async def reach(self, peer: bytes) -> None:
        """Test that a peer can be reached, by opening a connection to it and closing that.

        Raises:
            DialFailed: It cannot be reached, and why.
        """
        (await self._dialler.dial(peer)).close()

    async def who_is_at(self, address: str, known: Iterable[Contact]) -> Contact:
        """Finds which of these peers listens at an address. See `Dialler.who_is_at`."""
        return await self._dialler.who_is_at(address, known)

    def counters(self) -> TransportCounters:
        """Returns the counters of all traffic so far."""
        return TransportCounters(
            self._handshakes.counters, self._inbound.counters, self.links.counters
        )

    async def run(self) -> None:
        """Serves until cancelled or stopped; then every socket is closed."""
        self._is_running = True
        try:
            with self._scope:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._zap.run)
                    nursery.start_soon(self._handshakes.run)
                    nursery.start_soon(self._inbound.run)
                    nursery.start_soon(self.links.run)
                    nursery.start_soon(self._two_way.run)
                    nursery.start_soon(self._sweep)
        finally:
            await self._sockets.terminate()
            self._ended.set()

    async def stop(self) -> None:
        """Empties the queues for at most `STOP_PATIENCE_S`, then closes everything."""
        await self.links.stop(STOP_PATIENCE_S)
        self._scope.cancel()
        if self._is_running:
            await self._ended.wait()
        else:
            await self._sockets.terminate()

    async def _sweep(self) -> None:
        while True:
            await trio.sleep(SWEEP_EVERY_S)
            self._admitted.dismiss_expired()
