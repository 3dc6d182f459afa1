"""The credentials of all peers that have ever written, and the roles that those give them.

An expired credential remains valid for its writer's ops, because no peer can prove when an op was
written. So does a revoked one, because other replicas have accepted ops under it, and replicas must
agree. Admission still refuses everything that comes over a revoked peer's own link.

A writer has every role that any of its credentials ever gave it. That is a grow-only set, so
replicas that know the same credentials agree on what each op may do, in whatever order they learned
of them. The credential that expires last is kept too, because it says whether the writer may return
(`garbage_collection`).

Every member sends its credential, because it may write. If it leaves or is revoked without having
written, and has no special role, its credential is dropped when gossip forgets it. Should an op of
that peer turn up later, the member that relays the op is asked for the credential.

Invariant:
    board-writers-bounded: The number of writers whose credentials are kept is limited, and so is
        the number of credentials of each.
"""

from collections.abc import Callable, Collection

from protocols.blackboard.messages import WRITERS_PER_MESSAGE_LIMIT, AskWriters, WritersShown
from protocols.blackboard.records import WriterKnown
from protocols.credentials import (
    CLOCK_TOLERANCE_S,
    ROLE_NO_REPLICAS,
    ROLE_PEER,
    Credential,
    CredentialRefused,
    decode_chain,
)
from protocols.errors import Malformed
from protocols.hosting import plain_roles
from protocols.identity import Keyring
from protocols.machine import SECOND_NS
from protocols.outbox import Outbox
from protocols.succession import verify_founded
from protocols.trust import Trust

WRITERS_LIMIT = 4096
ROLES_LIMIT = 16
"""The most roles of one writer. This bounds its credentials, since each one kept adds a role."""


class Writers:
    """The credentials of all writers, and the roles that they give."""

    def __init__(
        self,
        keyring: Keyring,
        credential: bytes,
        trust: Trust,
        members: Collection[bytes],
        outbox: Outbox,
    ) -> None:
        self._keyring = keyring
        self._trust = trust
        self._members = members
        self._outbox = outbox
        self._own = credential
        self.known: dict[bytes, tuple[bytes, ...]] = {}
        """Each writer's credentials: the one that expires last, and those that add other roles."""
        self._roles: dict[bytes, tuple[str, ...]] = {}
        self._promoted: dict[bytes, None] = {}
        """The writers that have gained a role since the last call of `take_promoted`."""
        self._ends_s: dict[bytes, int] = {}
        """The wall time at which the last of each writer's credentials expires."""
        self._absent: dict[bytes, None] = {}
        """The writers that were loaded from disk or forgotten by gossip, and have not returned."""
        self._merge_roles_and_expiry(credential)

    def roles_of(self, writer: bytes) -> tuple[str, ...]:
        """Return the union of the roles in a writer's known credentials, which may be empty."""
        return self._roles.get(writer, ())

    def has_ended(self, writer: bytes, wall_s: int) -> bool:
        """Return whether all of a writer's credentials have expired, or False if none is known."""
        ends_s = self._ends_s.get(writer)
        return ends_s is not None and wall_s > ends_s + CLOCK_TOLERANCE_S

    @property
    def own_credential(self) -> bytes:
        """This peer's current credential."""
        return self._own

    def own_roles(self) -> tuple[str, ...]:
        """Return all roles that this peer's credentials have given it."""
        return self.roles_of(self._keyring.peer)

    def take_promoted(self) -> list[bytes]:
        """Return the writers that have gained a role since the last call, and forget them.

        Their void or masked ops may take effect now.
        """
        promoted = list(self._promoted)
        self._promoted.clear()
        return promoted

    def _has_special_role(self, writer: bytes) -> bool:
        """Return whether a writer has a role that grants more than membership."""
        return any(role not in (ROLE_PEER, ROLE_NO_REPLICAS) for role in self.roles_of(writer))

    def introduce(self, peer: bytes) -> None:
        """Send a new member this peer's credential, and those of absent privileged writers."""
        self._absent.pop(peer, None)
        found = [self._own]
        for writer, credentials in self.known.items():
            if writer not in self._members and self._has_special_role(writer):
                found += credentials
        for start in range(0, len(found), WRITERS_PER_MESSAGE_LIMIT):
            shown = tuple(found[start : start + WRITERS_PER_MESSAGE_LIMIT])
            self._outbox.send(peer, WritersShown(shown))

    def answer(self, link: bytes, asked: AskWriters) -> None:
        """Answer `AskWriters` with the credentials that this peer has of the requested writers."""
        known = self.known
        found = [each for writer in asked.writers if writer in known for each in known[writer]]
        if self._keyring.peer in asked.writers:
            found.insert(0, self._own)
        if found:
            self._outbox.send(link, WritersShown(tuple(found[:WRITERS_PER_MESSAGE_LIMIT])))

    def renewed(self, encoded: bytes, wall_ns: int) -> None:
        """Store a renewed credential. If it is this peer's own, send it to all members."""
        me = self._keyring.peer
        _, _, peer = decode_chain(encoded)
        if peer.subject != me:
            self.take(me, WritersShown((encoded,)), wall_ns)
            return
        self._own = encoded
        roles = self.own_roles()
        self._merge_roles_and_expiry(encoded)
        self._journal_credential(me, encoded, roles)
        for member in self._members:
            self._outbox.send(member, WritersShown((encoded,)))

    def take(self, link: bytes, shown: WritersShown, wall_ns: int) -> None:
        """Verify credentials from a member, and store those that add a writer, a role or time."""
        for encoded in shown.credentials:
            try:
                self._learn(encoded, wall_ns)
            except Malformed as error:
                self._outbox.blame(link, f"board: {error}")
                return

    def _learn(self, encoded: bytes, wall_ns: int) -> None:
        chain, issuer, peer = decode_chain(encoded)
        writer = peer.subject
        if writer == self._keyring.peer:
            return
        roles = self.roles_of(writer)
        if writer in self.known:
            is_longer = _ends_s(encoded) > self._ends_s[writer]
            if not is_longer and set(plain_roles(peer.roles)) <= set(roles):
                return
            if len(_union(roles, plain_roles(peer.roles))) > ROLES_LIMIT:
                return
        elif len(self.known) >= WRITERS_LIMIT:
            return
        try:
            self._verify(encoded, chain.issuer.signer, issuer, peer, wall_ns)
        except CredentialRefused as error:
            if error.kind in ("unknown-root", "root-retired", "not-yet-valid"):
                return  # This peer's roots or clock may be behind, so the sender is not blamed.
            raise Malformed(f"a blackboard writer's credential is not valid: {error}") from None
        self._add(encoded)
        self._journal_credential(writer, encoded, roles)

    def _journal_credential(self, writer: bytes, encoded: bytes, roles: tuple[str, ...]) -> None:
        """Journal a credential, and note a promotion if its writer now has more than `roles`."""
        self._outbox.persist(WriterKnown(encoded))
        if self.roles_of(writer) != roles:
            self._promoted[writer] = None

    def restore(self, encoded: bytes) -> bytes:
        """Load a credential from the journal, and return its writer."""
        writer = self._add(encoded)
        self._absent[writer] = None
        return writer

    def forget(self, peer: bytes, is_needed: Callable[[bytes], bool]) -> None:
        """Drop the credentials of a peer that gossip has forgotten, unless they are needed.

        Gossip does not remember who left before a restart, so those peers are dropped now too.
        One of them is always kept. Its silence after a restart tells this peer that others may hold
        ops which its disk lacks (`local_writes.resume`).
        """
        unneeded = [
            writer
            for writer in dict.fromkeys((*self._absent, peer))
            if writer in self.known and writer != self._keyring.peer
            if not self._has_special_role(writer) and not is_needed(writer)
        ]
        self._absent = dict.fromkeys(unneeded[-1:])
        for writer in unneeded[:-1]:
            del self.known[writer], self._roles[writer], self._ends_s[writer]

    def _add(self, encoded: bytes) -> bytes:
        """Store a verified credential, drop those it makes redundant, and return its writer."""
        _, _, peer = decode_chain(encoded)
        writer = peer.subject
        kept: list[bytes] = []
        told: tuple[str, ...] = ()
        for each in sorted(
            (*self.known.get(writer, ()), encoded), key=_credential_rank, reverse=True
        ):
            _, _, said = decode_chain(each)
            if not kept or not set(plain_roles(said.roles)) <= set(told):
                kept.append(each)
                told = _union(told, said.roles)
        self.known[writer] = tuple(kept)
        self._merge_roles_and_expiry(encoded)
        return writer

    def _merge_roles_and_expiry(self, encoded: bytes) -> None:
        _, _, peer = decode_chain(encoded)
        writer = peer.subject
        self._roles[writer] = _union(self.roles_of(writer), plain_roles(peer.roles))
        self._ends_s[writer] = max(_ends_s(encoded), self._ends_s.get(writer, 0))

    def _verify(
        self, encoded: bytes, root: bytes, issuer: Credential, peer: Credential, wall_ns: int
    ) -> None:
        """Verify a credential as of its last valid moment, so that its writer's ops stay valid."""
        ends_s = min(issuer.not_after_s, peer.not_after_s)
        retires_s = self._trust.roots.get(root)
        if retires_s is not None:
            ends_s = min(ends_s, retires_s)
        at_ns = min(wall_ns, ends_s * SECOND_NS)
        verify_founded(encoded, self._trust.mesh, at_ns, self._keyring, self._trust.roots)

    def check(self) -> None:
        """Assert the invariant stated in the module docstring."""
        assert len(self.known) <= WRITERS_LIMIT, "board-writers-bounded"
        most = max(map(len, self.known.values()), default=0)
        assert most <= ROLES_LIMIT, "board-writers-bounded: of one"
        assert self.known.keys() <= self._roles.keys(), "board-writers-bounded: without roles"


def _ends_s(encoded: bytes) -> int:
    _, issuer, peer = decode_chain(encoded)
    return min(issuer.not_after_s, peer.not_after_s)


def _credential_rank(encoded: bytes) -> tuple[int, int]:
    _, _, peer = decode_chain(encoded)
    return _ends_s(encoded), len(peer.roles)


def _union(roles: tuple[str, ...], more: tuple[str, ...]) -> tuple[str, ...]:
    return tuple(dict.fromkeys((*roles, *more)))
