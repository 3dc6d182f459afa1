"""Reports the keys in this peer's folder, and remembers where the other members keep theirs.

Gossip forgets a dead member after half an hour, and a theft is often noticed later. So the register
outlasts the members. It also never drops a key that a peer has once proved, because the thief of a
host can make its peers report less (docs/design/trust.md#where-the-keys-live).
"""

from collections.abc import Callable
from typing import Any

import msgspec
import trio

from mesh.core.membership.absentees import absentees
from mesh.core.peer import PeerCore
from mesh.runtime.driver import CommandSink
from mesh.runtime.log import get_logger
from mesh.runtime.membership.key_files import (
    Holder,
    Register,
    held_keys,
    load_register,
    save_register,
)
from mesh.runtime.ticks import next_tick
from mesh.storage.folder import MeshFolder, PeerFolder
from protocols.credentials import decode_chain
from protocols.errors import ConfigurationError
from protocols.gossip.commands import ShowKeys
from protocols.gossip.held_keys import HeldKey, HeldKeys, is_proved
from protocols.gossip.messages import MemberRecord
from protocols.identity import Keyring, peer_of_text, text_id
from protocols.signals import CredentialRenewed, DepartureLearned, MemberUp

PEERS_LIMIT = 4096
"""The oldest peer makes room, first of those that are no members and have reported no key."""
KEYS_PER_PEER_LIMIT = 8
"""Of each kind. The earliest are kept, unless they have been revoked."""
ISSUERS_LIMIT = 1024
LOOK_EVERY_S = 2.0


class KeyRegister:
    """Announces which keys this peer's folder holds, and records what other members announce."""

    hears = (MemberUp, CredentialRenewed, DepartureLearned)

    def __init__(
        self, folder: MeshFolder, place: PeerFolder, core: PeerCore, driver: CommandSink,
        keyring: Keyring,
    ) -> None:  # fmt: skip
        """Load what earlier runs have learned. A damaged file is replaced by what members say."""
        self._folder = folder
        self._place = place.path
        self._core = core
        self._driver = driver
        self._keyring = keyring
        self._log = get_logger("mesh.keys")
        self._shown: HeldKeys | None = None
        self._files: list[int] = []
        self._is_stored = True
        try:
            self._register = load_register(self._place)
        except ConfigurationError as error:
            self._log.warning("key-register-lost", why=str(error))
            self._register = Register()

    def verbs(self) -> dict[str, Callable[[Any], Any]]:
        """Return the method that answers each request, by its name."""
        return {"keys": lambda _: self.describe()}

    def notify(self, event: msgspec.Struct) -> None:
        """Update the register from the gossip record of a member that may have changed."""
        assert isinstance(event, MemberUp | CredentialRenewed | DepartureLearned)
        self._note(event.peer)

    def report(self) -> None:
        """Tell the members which keys this peer's folder holds, if that has changed.

        They get proofs of possession, and never the keys.
        """
        folder = self._folder
        try:
            # Creating, moving or replacing a file there changes the folder's time.
            there = (folder.root_key.exists(), folder.issuer_key.exists())
            files = [folder.path.stat().st_mtime_ns, *there]
            if files == self._files:
                return
            held = held_keys(folder, self._core.trust.mesh, self._core.peer)
        except (OSError, ConfigurationError):
            return  # A file is being replaced. If it stays unusable, the doctor reports that.
        self._files = files
        if held.issuer is None and self._shown is not None:  # Nobody would forget it anyway.
            held = msgspec.structs.replace(held, issuer=self._shown.issuer)
        if held != self._shown:
            self._shown = held
            self._driver.submit(ShowKeys(held))

    async def run(self) -> None:
        """Keep the report current and the register stored, until cancelled."""
        try:
            while True:
                await next_tick(LOOK_EVERY_S)
                self.report()
                if encoded := self._unstored():
                    await trio.to_thread.run_sync(self._store, encoded)
        finally:
            if encoded := self._unstored():
                self._store(encoded)

    def has_issuer_key(self, peer: bytes, key: bytes) -> bool:
        """Return whether a peer holds an issuer's key: as its own key, or by its earlier proof."""
        holder = self._register.peers.get(text_id(peer), Holder())
        return key == peer or text_id(key) in holder.issuer_keys

    def describe(self) -> dict[str, Any]:
        """Return every peer and every issuer's key that is known, also of peers that are gone."""
        core = self._core
        self.report()
        for peer in (core.peer, *(member.peer for member in core.gossip.members())):
            self._note(peer)
        states = dict.fromkeys(absentees(core), "away")
        states |= dict.fromkeys((core.peer, *core.gossip.alive()), "alive")
        states |= dict.fromkeys(core.trust.outcasts, "revoked")
        peers = [
            {"id": key, "state": states.get(peer_of_text(key), "gone")} | msgspec.to_builtins(it)
            for key, it in self._register.peers.items()
        ]
        appointed = {text_id(key): it.credential for key, it in core.trust.issuers.items()}
        ends = self._register.issuers | {key: it.not_after_s for key, it in appointed.items()}
        issuers = [
            {
                "id": key,
                "ends": until,
                "appointed": key in appointed,
                "revoked": core.trust.is_issuer_key_revoked(peer_of_text(key)),
            }
            for key, until in ends.items()
        ]
        return {"peers": peers, "issuers": issuers, "reports": True}

    def _note(self, peer: bytes) -> None:
        if (record := self._core.gossip.record_of(peer)) is None:
            return
        peers, key = self._register.peers, text_id(peer)
        before = peers.get(key)
        holder = self._amended(before or Holder(), record)
        if holder != before:
            peers[key], self._is_stored = holder, False
            self._make_room()

    def _amended(self, old: Holder, record: MemberRecord) -> Holder:
        _, signer, _ = decode_chain(record.credential)
        new = msgspec.structs.replace(
            old, name=record.name, address=record.door, signer=text_id(signer.subject)
        )
        self._register.issuers[new.signer] = signer.not_after_s
        if (held := record.held) is not None:
            new.has_reported, new.has_root = True, held.has_root
            new.had_root |= held.has_root
            new.peer_keys = self._with(old.peer_keys, held.first_peer, record.peer)
            new.issuer_keys = self._with(old.issuer_keys, held.issuer, record.peer)
            for key in new.issuer_keys:
                self._register.issuers.setdefault(key, None)
        return new

    def _with(self, keys: list[str], held: HeldKey | None, holder: bytes) -> list[str]:
        if held is None or text_id(held.key) in keys or not is_proved(held, holder, self._keyring):
            return keys
        if len(keys) >= KEYS_PER_PEER_LIMIT:
            is_revoked = self._core.trust.is_issuer_key_revoked
            keys = [key for key in keys if not is_revoked(peer_of_text(key))]
        return [*keys, text_id(held.key)][:KEYS_PER_PEER_LIMIT]

    def _make_room(self) -> None:
        peers, issuers = self._register.peers, self._register.issuers
        if len(peers) > PEERS_LIMIT:
            del peers[min(peers, key=self._worth)]
        if len(issuers) > ISSUERS_LIMIT:
            signers = {holder.signer for holder in peers.values()}
            while len(issuers) > ISSUERS_LIMIT:
                del issuers[min(issuers, key=signers.__contains__)]

    def _worth(self, key: str) -> tuple[bool, bool]:
        holder, record = self._register.peers[key], self._core.gossip.record_of(peer_of_text(key))
        return record is not None, bool(holder.issuer_keys or holder.had_root)

    def _unstored(self) -> bytes:
        """Return the register if it has to be stored, and count it as stored."""
        if self._is_stored:
            return b""
        self._is_stored = True
        return msgspec.json.encode(self._register)

    def _store(self, encoded: bytes) -> None:
        try:
            save_register(self._place, encoded)
        except ConfigurationError as error:  # The next change tries again.
            self._log.warning("key-register-not-stored", why=str(error))
