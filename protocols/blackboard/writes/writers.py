"""Writers: the credentials of all that ever wrote, and the roles that these give them.

A credential that has ended since is as good as before for what was written: when that
was, nobody can tell. One that was revoked too: others took ops on its word, and
replicas must agree; but nothing is taken from a revoked peer's own link (admission).

A writer has all roles that any credential ever gave it: a set that only grows, so that
replicas that know the same credentials agree on what each op may do, whichever came first.
The one that lasts longest is kept, too: it tells whether the writer may come back
(`garbage_collection`).

Every member shows its credential, because it may write. If it leaves or is revoked without having
written, and has no special role, its credential is dropped when gossip forgets it. Should an op of
that peer turn up later, the member that brings it is asked for the credential.

Invariant:
    board-writers-bounded: the credentials that are kept have a limit, and so have one writer's.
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
"""Roles of one writer, of all its credentials together: each that is kept brings one more."""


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
        """The credentials of each writer: the longest, and those that give it other roles."""
        self._roles: dict[bytes, tuple[str, ...]] = {}
        self._promoted: dict[bytes, None] = {}
        """Writers that got more roles since `take_promoted`."""
        self._ends_s: dict[bytes, int] = {}
        """When the longest of each writer's credentials ends, by the wall clock."""
        self._absent: dict[bytes, None] = {}
        """Writers that were restored from the disk or forgotten, and are not members again."""
        self._count(credential)

    def roles_of(self, writer: bytes) -> tuple[str, ...]:
        """The roles that any credential gave a writer; none where no credential has come."""
        return self._roles.get(writer, ())

    def has_ended(self, writer: bytes, wall_s: int) -> bool:
        """Whether all credentials of a writer have ended; False where none has come."""
        ends_s = self._ends_s.get(writer)
        return ends_s is not None and wall_s > ends_s + CLOCK_TOLERANCE_S

    @property
    def own_credential(self) -> bytes:
        """This peer's current credential."""
        return self._own

    def own_roles(self) -> tuple[str, ...]:
        """The roles of this peer."""
        return self.roles_of(self._keyring.peer)

    def take_promoted(self) -> list[bytes]:
        """The writers that got more roles since the last call: their ops may count for more."""
        promoted = list(self._promoted)
        self._promoted.clear()
        return promoted

    def _has_special_role(self, writer: bytes) -> bool:
        """Return whether a writer has a role that grants more than membership."""
        return any(role not in (ROLE_PEER, ROLE_NO_REPLICAS) for role in self.roles_of(writer))

    def introduce(self, peer: bytes) -> None:
        """Sends credentials to a peer that is about to become a member.

        They are this peer's, and those of writers with roles who are not there to send theirs.
        """
        self._absent.pop(peer, None)
        found = [self._own]
        for writer, credentials in self.known.items():
            if writer not in self._members and self._has_special_role(writer):
                found += credentials
        for start in range(0, len(found), WRITERS_PER_MESSAGE_LIMIT):
            shown = tuple(found[start : start + WRITERS_PER_MESSAGE_LIMIT])
            self._outbox.send(peer, WritersShown(shown))

    def answer(self, link: bytes, asked: AskWriters) -> None:
        """Sends a member the credentials of writers that it does not know."""
        known = self.known
        found = [each for writer in asked.writers if writer in known for each in known[writer]]
        if self._keyring.peer in asked.writers:
            found.insert(0, self._own)
        if found:
            self._outbox.send(link, WritersShown(tuple(found[:WRITERS_PER_MESSAGE_LIMIT])))

    def renewed(self, encoded: bytes, wall_ns: int) -> None:
        """Keeps a renewed credential; members are shown this peer's own, for its roles."""
        me = self._keyring.peer
        _, _, peer = decode_chain(encoded)
        if peer.subject != me:
            self.take(me, WritersShown((encoded,)), wall_ns)
            return
        self._own = encoded
        roles = self.own_roles()
        self._count(encoded)
        self._learned(me, encoded, roles)
        for member in self._members:
            self._outbox.send(member, WritersShown((encoded,)))

    def take(self, link: bytes, shown: WritersShown, wall_ns: int) -> None:
        """Verifies credentials that a member shows, and keeps those that say something new."""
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
            if len(_joined(roles, plain_roles(peer.roles))) > ROLES_LIMIT:
                return
        elif len(self.known) >= WRITERS_LIMIT:
            return
        try:
            self._verify(encoded, chain.issuer.signer, issuer, peer, wall_ns)
        except CredentialRefused as error:
            if error.kind in ("unknown-root", "root-retired", "not-yet-valid"):
                return  # news and clocks differ
            raise Malformed(f"a blackboard writer's credential is not valid: {error}") from None
        self._add(encoded)
        self._learned(writer, encoded, roles)

    def _learned(self, writer: bytes, encoded: bytes, roles: tuple[str, ...]) -> None:
        """Writes a credential down; `roles` are those that its writer had before."""
        self._outbox.persist(WriterKnown(encoded))
        if self.roles_of(writer) != roles:
            self._promoted[writer] = None

    def restore(self, encoded: bytes) -> bytes:
        """Take back a credential from the disk, and return its writer."""
        writer = self._add(encoded)
        self._absent[writer] = None
        return writer

    def forget(self, peer: bytes, is_needed: Callable[[bytes], bool]) -> None:
        """Drop the credentials of a peer that gossip has forgotten, unless they are needed.

        Gossip does not remember who left before a restart, so those peers are dropped now too.
        One is always kept. After a restart it does not answer, and so tells this peer that others
        may hold ops which its disk lacks (`local_writes.resume`).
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
        """Keeps a credential that was verified; returns its writer."""
        _, _, peer = decode_chain(encoded)
        writer = peer.subject
        kept: list[bytes] = []
        told: tuple[str, ...] = ()
        for each in sorted((*self.known.get(writer, ()), encoded), key=_extent, reverse=True):
            _, _, said = decode_chain(each)
            if not kept or not set(plain_roles(said.roles)) <= set(told):
                kept.append(each)
                told = _joined(told, said.roles)
        self.known[writer] = tuple(kept)
        self._count(encoded)
        return writer

    def _count(self, encoded: bytes) -> None:
        _, _, peer = decode_chain(encoded)
        writer = peer.subject
        self._roles[writer] = _joined(self.roles_of(writer), plain_roles(peer.roles))
        self._ends_s[writer] = max(_ends_s(encoded), self._ends_s.get(writer, 0))

    def _verify(
        self, encoded: bytes, root: bytes, issuer: Credential, peer: Credential, wall_ns: int
    ) -> None:
        """Verifies a credential as of when it was good: what was written then stays good."""
        ends_s = min(issuer.not_after_s, peer.not_after_s)
        retires_s = self._trust.roots.get(root)
        if retires_s is not None:
            ends_s = min(ends_s, retires_s)
        at_ns = min(wall_ns, ends_s * SECOND_NS)
        verify_founded(encoded, self._trust.mesh, at_ns, self._keyring, self._trust.roots)

    def check(self) -> None:
        """Asserts the invariant."""
        assert len(self.known) <= WRITERS_LIMIT, "board-writers-bounded"
        most = max(map(len, self.known.values()), default=0)
        assert most <= ROLES_LIMIT, "board-writers-bounded: of one"
        assert self.known.keys() <= self._roles.keys(), "board-writers-bounded: without roles"


def _ends_s(encoded: bytes) -> int:
    _, issuer, peer = decode_chain(encoded)
    return min(issuer.not_after_s, peer.not_after_s)


def _extent(encoded: bytes) -> tuple[int, int]:
    _, _, peer = decode_chain(encoded)
    return _ends_s(encoded), len(peer.roles)


def _joined(roles: tuple[str, ...], more: tuple[str, ...]) -> tuple[str, ...]:
    return tuple(dict.fromkeys((*roles, *more)))
