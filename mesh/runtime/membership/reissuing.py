"""Gives members credentials by another issuer, before the issuer of their old ones is revoked.

This peer signs a credential with the same keys and roles, and offers it to the member, which shows
it in a new record. A peer that heard of the revocation before that record would expel the member
and give up its work. So the request ends only when every live member has the same view as this one.
"""

import contextlib
from collections.abc import Callable
from typing import Annotated, Any

import msgspec
import trio

from mesh.core.peer import PeerCore
from mesh.runtime.driver import CommandSink
from mesh.runtime.local_server.arguments import checked
from mesh.runtime.membership.issuer import Issuer
from mesh.runtime.membership.key_register import KeyRegister
from mesh.runtime.membership.membership import Membership
from mesh.runtime.membership.renewal import RENEWED, describe_renewal
from protocols.credentials import CredentialRefused, decode_chain
from protocols.errors import ConfigurationError, Malformed, Refused
from protocols.gossip.commands import CompareViews, OfferCredential
from protocols.gossip.events import CredentialOffered
from protocols.gossip.parameters import MEMBERS_LIMIT
from protocols.identity import text_id

ASK_AGAIN_S = (0.3, 3.0)
"""The pauses between rounds of offers and pings: the first, and the longest."""
LOOK_S = 0.1
Ids = Annotated[list[str], msgspec.Meta(max_length=4 * MEMBERS_LIMIT)]


class _Wanted(msgspec.Struct, forbid_unknown_fields=True):
    """Who gets a credential, whose view does not matter, and how long the others have."""

    peers: Ids
    excused: Ids = []
    timeout_s: Annotated[float, msgspec.Meta(ge=0, le=600)] = 30.0


class Reissuing:
    """Offers credentials to other members, and takes those that an issuer offers to this one."""

    hears = (CredentialOffered,)

    def __init__(
        self, core: PeerCore, driver: CommandSink, issuer: Issuer, membership: Membership,
        register: KeyRegister, show: Callable[[dict[str, Any]], None],
    ) -> None:  # fmt: skip
        self._core = core
        self._driver = driver
        self._issuer = issuer
        self._membership = membership
        self._register = register
        self._show = show

    def verbs(self) -> dict[str, Callable[[Any], Any]]:
        """Return the method that answers each request, by its name."""
        return {"reissue": self.reissue}

    def notify(self, event: msgspec.Struct) -> None:
        """Adopt a credential from another issuer, if the peer that offers it has signed it.

        Any other member could send an old credential again.
        """
        assert isinstance(event, CredentialOffered)
        with contextlib.suppress(Malformed, CredentialRefused, ConfigurationError):
            _, signer, offered = decode_chain(event.credential)
            _, old_signer, mine = decode_chain(self._membership.credential)
            is_from_signer = self._register.has_issuer_key(event.by, signer.subject)
            is_new = signer.subject != old_signer.subject
            if is_from_signer and is_new and offered.roles == mine.roles:
                self._take(event.credential)

    async def reissue(self, arguments: Any) -> dict[str, list[str]]:
        """Give members credentials from this peer's issuer, and wait until all members know.

        Returns:
            The members that still show another credential, and those whose view still differs.

        Raises:
            Refused: This peer cannot sign, or cannot store its own new credential.
        """
        wanted, gossip = checked(arguments, _Wanted), self._core.gossip
        if (signer := self._issuer.signer()) is None:
            raise Refused("NotAnIssuer", "this peer cannot sign credentials: ask an issuer")
        self._register.report()
        lacking, unaware = wanted.peers, list[str]()
        (pause_s, longest_s), due = ASK_AGAIN_S, 0.0
        with trio.move_on_after(wanted.timeout_s):
            while True:
                is_due = trio.current_time() >= due
                lacking = self._offer(wanted.peers, signer[0].peer, is_due)
                unaware = sorted(set(map(text_id, gossip.with_other_view())) - {*wanted.excused})
                if not (lacking or unaware):
                    break
                if is_due:
                    self._driver.submit(CompareViews())  # It pings those whose view differs.
                    due, pause_s = trio.current_time() + pause_s, min(pause_s * 1.5, longest_s)
                await trio.sleep(LOOK_S)
        return {"not_renewed": lacking, "unaware": unaware}

    def _offer(self, peers: list[str], signer: bytes, is_due: bool) -> list[str]:
        """Return the peers that show another signer's credential, and offer new ones if due."""
        core, lacking = self._core, dict.fromkeys(peers)
        for peer in (core.peer, *core.gossip.alive()):
            record = core.gossip.record_of(peer)
            if record is None or text_id(peer) not in lacking:
                continue
            _, by, shown = decode_chain(record.credential)
            try:
                if by.subject == signer:
                    del lacking[text_id(peer)]
                elif not is_due:
                    continue
                elif peer == core.peer:
                    self._take(self._issuer.renew(shown))
                else:
                    self._driver.submit(OfferCredential(peer, self._issuer.renew(shown)))
            except (CredentialRefused, ConfigurationError) as error:
                raise Refused("NotRenewed", f"no credential could be issued: {error}") from None
        return list(lacking)

    def _take(self, encoded: bytes) -> None:
        newer = self._membership.take(encoded)
        self._show({"event": RENEWED, **describe_renewal(newer, decode_chain(encoded)[1].subject)})
