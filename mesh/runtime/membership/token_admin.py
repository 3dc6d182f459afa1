"""The requests that create, list, revoke and resume access tokens."""

import math
import re
from collections.abc import Callable
from functools import partial
from typing import Annotated, Any

import msgspec

from mesh.definitions.limits import CALLER
from mesh.local.grants import (
    ANY,
    LIFETIME_LIMIT_S,
    NAME_THE_SKILLS,
    TOKEN_LIMIT,
    TOKEN_PREFIX,
    Grant,
)
from mesh.runtime.access.token_text import (
    SECRET_BYTES,
    Bearer,
    grant_of,
    hash_of,
    text_of,
    verify_text,
)
from mesh.runtime.access.tokens import TokenService
from mesh.runtime.access.worker_token import PREFIX, read_token
from mesh.runtime.local_server.arguments import checked
from protocols.credentials import SignedCredential
from protocols.errors import Refused
from protocols.identity import Keyring, text_id
from protocols.machine import SECOND_NS
from protocols.tokens import requests
from protocols.tokens.proofs import Description, read_description, sign_proof, verify_proof
from protocols.tokens.requests import ResumeTokens, RevokeTokens, Standings, TokenPage
from protocols.tokens.rows import ID_PATTERN, REVOKED, partition_of_token, prefix_of_name
from protocols.wire import NAME_LIMIT, NameField, encode

Signer = Callable[[], tuple[Keyring, SignedCredential] | None]
"""Returns an issuer's key and its credential, or None if this peer is not an issuer."""


class _Create(msgspec.Struct, forbid_unknown_fields=True):
    grant: Grant
    expires_s: Annotated[float, msgspec.Meta(gt=0, le=LIFETIME_LIMIT_S)]


class _List(msgspec.Struct, forbid_unknown_fields=True):
    which: Annotated[str, msgspec.Meta(max_length=TOKEN_LIMIT)] | None = None
    after: NameField = ""


class _Change(msgspec.Struct, forbid_unknown_fields=True):
    ids: requests.TokenIds


class TokenAdmin:
    """Signs tokens, and passes requests about them to the leaders of their partitions."""

    def __init__(self, tokens: TokenService, signer: Signer, peer_name: str) -> None:
        self._peer_name = peer_name
        self._tokens = tokens
        self._host = tokens.host
        self._leaders = tokens.host.leaders
        self._signer = signer

    def verbs(self) -> dict[str, Callable[[Any, str], Any]]:
        """Return the handlers by verb. Each takes the arguments and the user who asks."""
        return {
            "token-create": self._create,
            "token-list": lambda arguments, _: self._list(arguments),
            "token-revoke": self._revoke,
            "token-resume": lambda arguments, _: self._change(ResumeTokens, arguments),
        }

    def _person(self, user: str) -> str:
        return f"{user[:NAME_LIMIT]}@{self._peer_name}"

    async def _create(self, arguments: Any, user: str) -> dict[str, Any]:
        asked, secret = checked(arguments, _Create), self._host.entropy(SECRET_BYTES)
        grant = asked.grant
        if "skills" not in arguments["grant"]:
            if not grant.read_only:
                raise Refused("InvalidInput", f"{NAME_THE_SKILLS}: give `skills`")
            grant = msgspec.structs.replace(grant, skills=(ANY,))
        _, grant, proof = await self.issue(grant, asked.expires_s, secret, user)
        return {"token": text_of(proof, secret), "grant": msgspec.to_builtins(grant)}

    async def issue(self, grant: Grant, expires_s: float, secret: bytes, user: str) -> Bearer:
        """Sign a token, and return it once its partition has recorded it."""
        host = self._host
        wall_s = host.clock().wall_ns / SECOND_NS
        expiry = math.ceil(wall_s + expires_s)
        grant = msgspec.structs.replace(grant, id="", expiry=expiry)
        text = self._signed(grant, int(wall_s), secret)
        token, grant, proof = verify_text(text, host.trust, host.keyring)
        if reason := token.why_ended(host.trust, int(wall_s) * SECOND_NS):
            raise _no_issuer(f"this peer's issuer key is no longer valid ({reason})")
        request = requests.RegisterToken(proof, self._person(user))
        partition = partition_of_token(token.id, await self._leaders.count())
        # If the outcome is unknown, nobody gets the text, so no usable token has been created.
        await self._leaders.ask(partition, request, Standings, is_write=False)
        return Bearer(token, grant, proof)

    def _signed(self, grant: Grant, wall_s: int, secret: bytes) -> str:
        try:
            grant.check()
        except ValueError as error:
            raise Refused("InvalidInput", str(error)) from None
        if re.match(ID_PATTERN, grant.name) or grant.name.startswith((TOKEN_PREFIX, PREFIX)):
            raise Refused("InvalidInput", "a token's name must not look like a token or its id")
        if CALLER in grant.roles:
            text = f"{CALLER!r} stands for a run's owner, and needs no grant: rename that role"
            raise Refused("InvalidInput", text)
        if (signer := self._signer()) is None:
            raise _no_issuer("this peer is not an issuer")
        keyring, named = signer
        roots = self._host.trust.successions
        description = Description(encode(grant), wall_s, hash_of(secret), named, roots, True)
        text = text_of(sign_proof(description, keyring), secret)
        if len(text) > TOKEN_LIMIT:
            raise Refused(
                "TooLarge",
                f"the token would have {len(text)} characters, and the limit is {TOKEN_LIMIT}; "
                "use patterns such as billing.* instead of many names",
            )
        return text

    async def _list(self, arguments: Any) -> dict[str, Any]:
        """Return a page of each partition concerned. Each id in ``more`` continues one of them."""
        asked = checked(arguments, _List)
        request = requests.ListTokens(self._prefix_of(asked.which), asked.after)
        if start := request.prefix or request.after:
            number = partition_of_token(start, await self._leaders.count())
            page = await self._leaders.ask(number, request, TokenPage, is_write=False)
            pages, missing = {number: page}, list[int]()
        else:
            pages, missing = await self._leaders.ask_each(request, TokenPage)
        rows, more = list[dict[str, Any]](), list[str]()
        for page in pages.values():
            rows += filter(None, (self._row(*each[1:]) for each in page.tokens))
            more += [page.tokens[-1][0]] if len(page.tokens) >= requests.BATCH_TOKENS else []
            await self._host.sleep(0)
        return {"tokens": rows, "more": more, "unavailable": missing}

    def _prefix_of(self, which: str | None) -> str:
        if which is None:
            return ""
        if which.startswith(TOKEN_PREFIX):
            return verify_text(which, self._host.trust, self._host.keyring).grant.id
        if which.startswith(PREFIX):
            return verify_proof(read_token(which).proof, self._host.trust, self._host.keyring).id
        return which if re.match(ID_PATTERN, which) else prefix_of_name(which)

    def _row(
        self, state: str, description: bytes, created_by: str, revoked_by: str
    ) -> dict[str, Any] | None:
        token = read_description(description)
        if token is None or (grant := grant_of(token)) is None:
            return None
        reason = token.why_ended(self._host.trust, self._host.clock().wall_ns)
        return {
            **grant.described(),
            "state": state if state == REVOKED else reason or state,
            "created": token.description.created_s,
            "issuer": text_id(token.issuer.subject),
            "created_by": created_by or None,
            "revoked_by": revoked_by or None,
        }

    async def _revoke(self, arguments: Any, user: str) -> dict[str, str]:
        return await self._change(partial(RevokeTokens, by=self._person(user)), arguments)

    async def _change(
        self, kind: Callable[[tuple[str, ...]], msgspec.Struct], arguments: Any
    ) -> dict[str, str]:
        """Revoke or resume tokens, and return the state of each afterwards."""
        count, by_partition = await self._leaders.count(), dict[int, list[str]]()
        for key in checked(arguments, _Change).ids:
            by_partition.setdefault(partition_of_token(key, count), []).append(key)
        states = {}
        for partition, ids in by_partition.items():
            answer = await self._leaders.ask(partition, kind(tuple(ids)), Standings, is_write=True)
            for key, standing in answer.tokens.items():
                states[key] = standing.state
                if standing.state == REVOKED:
                    self._tokens.revoked(key)
        return states


def _no_issuer(why: str) -> Refused:
    text = (
        f"no token can be created here, because {why}; create it where the mesh was founded, or "
        "have this peer made an issuer with `mesh issuer add`"
    )
    return Refused("NoIssuer", text)
