"""Who is admitted: the table of keys, and the ZAP handler that asks it.

Every connection to the data port is asked about before it is ready (ZeroMQ RFC 27). Only keys are
admitted that have been through a handshake, or that gossip has introduced
(`HandshakeServer.knows`). The handler's answer
names the key as `User-Id`, which ZeroMQ then attaches to every frame: that, and never a
routing id, says whose a frame is.
"""

import contextlib
from collections.abc import Callable

import msgspec
import zmq

from mesh.runtime.transport.sockets import Socket, Sockets, until_readable
from protocols.machine import SECOND_NS, Now

ZAP_ADDRESS = "inproc://zeromq.zap.01"
ROUTING_IDS_LIMIT = 2**30
"""The routing ids that the handler's socket gives out before a new socket replaces it.

ZeroMQ numbers the connections that ask with 32 bits, and aborts the process if it comes round to
the number of one that is still open. Strangers can use numbers up.
"""

ADMITTED_LIMIT = 4096
"""Peers that are admitted at a time."""
TURNED_AWAY_LIMIT = 4096
TURNED_AWAY_NS = 2 * SECOND_NS
"""How long a key that was refused is not listened to."""
_KEY_BYTES = 32
_REQUEST_PARTS = 9


class AdmittedPeer(msgspec.Struct, frozen=True):
    """A peer that has shown a valid credential, and whose CURVE key may send messages here."""

    peer: bytes
    key: str
    not_after_ns: int
    """Wall time at which its credential ends."""
    credential: bytes = b""
    """The chain that it came with, or showed later."""
    is_introduced: bool = False
    """Gossip has shown that chain, and the peer itself never came to the handshake port."""


class AdmittedPeers:
    """The admitted keys and the peers behind them; each peer has one key, its newest.

    Keys are named by their hexadecimal digits, as in `User-Id`.
    """

    def __init__(self, now: Callable[[], Now]) -> None:
        self._now = now
        self._by_key: dict[str, AdmittedPeer] = {}
        self._by_peer: dict[bytes, AdmittedPeer] = {}
        self._revoked: dict[bytes, None] = {}
        self._expired: dict[str, AdmittedPeer] = {}
        self._turned_away: dict[str, int] = {}

    def admit(
        self,
        peer: bytes,
        curve: bytes,
        not_after_ns: int,
        credential: bytes = b"",
        introduced: bool = False,
    ) -> bool:
        """Let a peer's CURVE key send messages. Return False if too many peers are admitted.

        Args:
            peer: whose key it is.
            curve: the key.
            not_after_ns: wall time at which its credential ends.
            credential: the chain that was judged.
            introduced: gossip has shown it; the peer itself never came to the door.
        """
        assert peer not in self._revoked, "a revoked peer is admitted"
        if peer not in self._by_peer and len(self._by_peer) >= ADMITTED_LIMIT:
            wall_ns = self._now().wall_ns
            for known in [each for each in self._by_peer.values() if each.not_after_ns < wall_ns]:
                self._dismiss(known.peer)
            if len(self._by_peer) >= ADMITTED_LIMIT:
                return False
        self._dismiss(peer)
        known = AdmittedPeer(peer, curve.hex(), not_after_ns, credential, introduced)
        self._by_peer[peer] = known
        self._by_key[known.key] = known
        return True

    def peer_of(self, user_id: str) -> bytes | None:
        """Return the peer behind a `User-Id`, while it is admitted."""
        known = self._by_key.get(user_id)
        return None if known is None else known.peer

    def renewed(self, peer: bytes, curve: bytes, not_after_ns: int, credential: bytes) -> None:
        """Extend the admission of a peer that has shown a newer credential for the same key."""
        known = self._by_peer.get(peer)
        if known is not None and known.key == curve.hex():
            self.admit(peer, curve, not_after_ns, credential, known.is_introduced)

    def refused(self, is_good: Callable[[bytes], bool]) -> tuple[bytes, ...]:
        """Return the admitted peers whose credentials are no longer valid."""
        return tuple(
            known.peer
            for known in self._by_peer.values()
            if known.credential and not is_good(known.credential)
        )

    def dismiss(self, peer: bytes) -> None:
        """End a peer's admission. It may be admitted again with a valid credential."""
        self._dismiss(peer)

    def revoke(self, peer: bytes) -> None:
        """End a peer's admission for good."""
        self._revoked[peer] = None
        self._dismiss(peer)

    def is_revoked(self, peer: bytes) -> bool:
        return peer in self._revoked

    def must_handshake(self, user_id: str) -> bool:
        """Return whether a sender is no longer admitted, and has to shake hands again.

        A revoked peer learns there why, and a forgotten one is admitted again. A peer whose
        credential has expired knows that itself, unless it was introduced: then it does not know
        which of its credentials let it in. One that was turned away has lost its connection.
        """
        expired = self._expired.get(user_id)
        return (expired is None or expired.is_introduced) and not self.is_turned_away(user_id)

    def dismiss_expired(self) -> None:
        """Suspend the peers whose credentials have expired, and restore any that are valid again.

        A wall clock that jumped ahead and was corrected must not leave this peer deaf. The peers
        whose frames it dropped see a healthy connection, and do not dial again.
        """
        wall_ns = self._now().wall_ns
        for known in self._by_peer.values():
            if known.not_after_ns < wall_ns:
                self._by_key.pop(known.key, None)
                self._expired[known.key] = known
            else:
                self._expired.pop(known.key, None)
                self._by_key[known.key] = known

    def turn_away(self, key: str) -> None:
        """Ignore a CURVE key for a while, because its handshake was refused.

        If too many keys are ignored, the oldest is forgotten.
        """
        self._turned_away.pop(key, None)
        if len(self._turned_away) >= TURNED_AWAY_LIMIT:
            self._turned_away.pop(next(iter(self._turned_away)))
        self._turned_away[key] = self._now().monotonic_ns + TURNED_AWAY_NS

    def is_turned_away(self, key: str) -> bool:
        """Return whether a key's messages are ignored for now."""
        until = self._turned_away.get(key)
        if until is None:
            return False
        if until <= self._now().monotonic_ns:
            del self._turned_away[key]
            return False
        return True

    def _dismiss(self, peer: bytes) -> None:
        known = self._by_peer.pop(peer, None)
        if known is not None:
            self._by_key.pop(known.key, None)
            self._expired.pop(known.key, None)


class ZapHandler:
    """Answers ZeroMQ's question whether a connection may be made."""

    def __init__(
        self,
        sockets: Sockets,
        admitted: AdmittedPeers,
        knows: Callable[[str], bool] = lambda key: False,
    ) -> None:
        """Bind at once, because without a ZAP handler the bound sockets admit nobody.

        Args:
            sockets: Creates the handler's socket.
            admitted: The admitted keys.
            knows: Admits a key without a handshake if it can; see `HandshakeServer.knows`.
        """
        self._admitted = admitted
        self._knows = knows
        self._sockets = sockets
        self._bind()

    def _bind(self) -> None:
        self._socket: Socket = self._sockets.plain(zmq.ROUTER)
        self._socket.bind(ZAP_ADDRESS)
        self._first_id: int | None = None

    async def run(self) -> None:
        """Answer ZeroMQ's authentication requests until cancelled."""
        while True:
            await until_readable(self._socket)
            with contextlib.suppress(zmq.Again):
                self._answer(self._socket.recv_multipart(zmq.NOBLOCK))

    def _answer(self, parts: list[bytes]) -> None:
        sender, _, *request = parts
        # version, request id, domain, address, identity, mechanism, credentials
        if len(parts) != _REQUEST_PARTS or len(request[6]) != _KEY_BYTES:
            key = None
        else:
            key = self._admitted_key(request[5], request[6])
        status = (b"400", b"not admitted", b"") if key is None else (b"200", b"OK", key.encode())
        self._socket.send_multipart([sender, b"", b"1.0", request[1], *status, b""])
        self._replace_if_worn(int.from_bytes(sender, "big"))

    def _replace_if_worn(self, routing_id: int) -> None:
        """Replace the socket in time. Open connections stay, and those that wait dial again."""
        if self._first_id is None:
            self._first_id = routing_id
        used = (routing_id - self._first_id) % 2**32
        if ROUTING_IDS_LIMIT <= used < 2**31:  # Above that are ids from just before the first.
            self._socket.unbind(ZAP_ADDRESS)
            self._sockets.close(self._socket)
            self._bind()

    def _admitted_key(self, mechanism: bytes, curve: bytes) -> str | None:
        key = curve.hex()
        is_admitted = mechanism == b"CURVE" and (self._admitted.peer_of(key) or self._knows(key))
        return key if is_admitted else None
