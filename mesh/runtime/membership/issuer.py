"""Signs credentials, and knows what newcomers need: which names are taken, and whom to contact.

The issuer's key is the one in the mesh folder, or the peer's own if a root has appointed it.
"""

from collections.abc import Callable, Sequence

from mesh.core.peer import PeerCore
from mesh.storage.authority import has_issuer_key, issuer_credential, sign_by, sign_peer
from mesh.storage.folder import MeshFolder
from mesh.storage.keys import load_key
from protocols.credentials import (
    ROLE_PEER,
    Credential,
    CredentialRefused,
    SignedCredential,
    decode_credential,
)
from protocols.errors import ConfigurationError
from protocols.identity import Ed25519Keyring, Keyring
from protocols.invitations.messages import SEEDS_LIMIT, Seed
from protocols.succession import founded

LIVE = ("alive", "suspect")


class Issuer:
    """Signs and renews peers' credentials, if this peer has an issuer's key."""

    def __init__(
        self,
        folder: MeshFolder,
        core: PeerCore,
        keyring: Keyring,
        me: Callable[[], tuple[str, Seed]],
    ) -> None:
        """`keyring` has this peer's own key, and `me` returns its name and contact details."""
        self._keyring = keyring
        self._folder = folder
        self._core = core
        self._me = me

    def may_issue(self) -> bool:
        """Whether this peer may sign other peers' credentials.

        It needs an issuer's key, and a peer with a hosting limit never may.
        """
        return self.may_sign_own() and not self._core.gossip.hosting_limit(self._core.peer)

    def is_appointed(self, peer: bytes) -> bool:
        """Whether a root has made a peer's own key an issuer, and has not revoked that."""
        named = self._core.trust.issuers.get(peer)
        return named is not None and not self._core.trust.is_issuer_revoked(named.credential)

    def may_sign_own(self) -> bool:
        """Whether an issuer's key is here, with which this peer can renew its own credential."""
        return self._has_key() or self._named() is not None

    def _has_key(self) -> bool:
        """Whether the folder has an issuer's key that was not revoked."""
        if not has_issuer_key(self._folder):
            return False
        credential = decode_credential(issuer_credential(self._folder).body)
        return credential is not None and not self._core.trust.is_issuer_revoked(credential)

    def _named(self) -> SignedCredential | None:
        """What a root said of this very peer, where it named it an issuer."""
        me = self._core.peer
        return self._core.trust.issuers[me].signed if self.is_appointed(me) else None

    def sign(self, peer: bytes, curve: bytes, roles: Sequence[str] = (ROLE_PEER,)) -> bytes:
        """Sign a credential with these roles for a peer's keys, and return its encoded chain.

        Raises:
            ConfigurationError: the issuer's key cannot be used.
        """
        named = self._named()
        if self._has_key() or named is None:
            return sign_peer(self._folder, peer, curve, roles)
        trust = self._core.trust
        signed = sign_by(self._keyring, named, trust.mesh, peer, curve, roles)
        return founded(signed, trust.successions)

    def signer(self) -> tuple[Keyring, SignedCredential] | None:
        """Return the issuer's key and its credential, or None if this peer is not an issuer."""
        if not self.may_issue():
            return None
        if self._has_key():
            seed = load_key(self._folder.issuer_key, "issuer-key")
            return Ed25519Keyring(seed, self._core.trust.mesh), issuer_credential(self._folder)
        named = self._named()
        return None if named is None else (self._keyring, named)

    def renew(self, credential: Credential) -> bytes:
        """Sign a new credential with the same keys and roles as a valid one, and return it.

        Raises:
            CredentialRefused: ``no-issuer``.
        """
        if not self.may_issue():
            raise CredentialRefused(
                "no-issuer", "this peer cannot sign credentials: ask a peer that is an issuer"
            )
        try:
            return self.sign(credential.subject, credential.curve, credential.roles)
        except ConfigurationError as error:
            raise CredentialRefused("no-issuer", str(error)) from None

    def is_taken(self, name: str, peer: bytes) -> bool:
        """Whether a live member other than `peer` has this name."""
        return name == self._me()[0] or any(
            member.name == name and member.peer != peer and member.state in LIVE
            for member in self._core.gossip.members()
        )

    def is_outcast(self, peer: bytes) -> bool:
        """Whether this key was revoked, as far as known here."""
        return peer in self._core.trust.outcasts

    def seeds(self) -> tuple[Seed, ...]:
        """Return the first contacts for a newcomer: this peer, and a few reachable members."""
        seeds = [self._me()[1]]
        for member in self._core.gossip.members():
            is_fit = member.state in LIVE and not self._core.gossip.relays_of(member.peer)
            contact = self._core.contact(member.peer) if is_fit else None
            if contact is not None and contact.door and len(seeds) < SEEDS_LIMIT:
                seeds.append(Seed(contact.peer, contact.door[:256], contact.curve))
        return tuple(seeds)

    def mesh_name(self) -> str:
        """Return the mesh's human-readable name."""
        return self._folder.read().name
