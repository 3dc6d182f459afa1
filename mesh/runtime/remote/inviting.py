"""The request ``invite-workers``, which creates a worker token."""

from collections.abc import Callable
from typing import Annotated, Any

import msgspec

from mesh.local.grants import LIFETIME_LIMIT_S, Grant
from mesh.runtime.local_server.arguments import checked
from mesh.runtime.membership.token_admin import TokenAdmin
from mesh.runtime.remote.wire import Doors, Key
from protocols.hosting import LimitField, with_limit


class _Wanted(msgspec.Struct, forbid_unknown_fields=True):
    name: str
    key: Key
    valid_s: Annotated[float, msgspec.Meta(gt=0, le=LIFETIME_LIMIT_S)]
    hosting_limit: LimitField = ()


async def invite_workers(
    admin: TokenAdmin, doors: Callable[[], Doors], arguments: Any, user: str
) -> dict[str, Any]:
    """Register a token for the holder of a key, and return what its text is made of."""
    wanted = checked(arguments, _Wanted)
    with_limit((), wanted.hosting_limit)
    grant = Grant(name=wanted.name, skills=(), read_only=True, workers=wanted.hosting_limit)
    token, grant, proof = await admin.issue(grant, wanted.valid_s, wanted.key, user)
    not_after = min(grant.expiry, token.issuer.not_after_s)
    return {"proof": proof, "id": grant.id, "not_after": not_after, "doors": doors()}
