"""Hosting limits: the skills, actor types and subscriptions that a credential lets its peer host.

A limit is a tuple of entries, and the empty tuple means that there is no limit. An entry is a
skill's name, ``actor=TYPE`` or ``subscription=TOPIC:NAME``, and each name may end in ``*``. The
entries are stored in roles that start with ``hosts:``, so credentials and invitations keep their
formats, and every renewal keeps the limit. See docs/design/trust.md#peers-with-fewer-rights.

At a readmission, `mesh join` sends the limit of the expired credential, and the issuer keeps it
unless the invitation has its own. That only guards against a forgotten option, because whoever
holds an invitation without a limit can also join as a new peer.

The other peers read a member's limit from its newest record, and enforce it as follows:

- Advertised skills: Names outside the limit are ignored. They do not appear in listings, and never
  count as a skill's newest version.
- Schemas: A spec is neither stored nor used if its name or version differs from the advertised one,
  or if it declares an actor type or a subscription outside the limit. A reaction's name must be an
  allowed name for a skill.
- Auctions, `board`, `least_loaded` and `to=`: The peer is not invited, its bids and claims are
  ignored, and a task that names it is refused as `UnknownSkill`.
- A limit that becomes narrower: Slots that were won earlier get no further tasks. Attempts that
  were already assigned may finish.
- Cached results: The peer is neither asked nor believed about other skills.
- Ballots: It gets neither the input nor the certificate of a ballot on another skill, unless it
  opened that ballot.
- Relays: It never carries messages between other peers.
- Partitions: It holds no replicas, so submissions are never forwarded to it.
"""

import re
from collections.abc import Iterable
from functools import lru_cache
from typing import Annotated

import msgspec

from protocols.credentials import (
    CHAINS_REMEMBERED_LIMIT,
    ROLE_NO_REPLICAS,
    ROLE_PEER,
    ROLES_LIMIT,
    decode_chain,
)
from protocols.errors import Malformed, Refused
from protocols.wire import NAME_LIMIT

ROLE_PREFIX = "hosts:"
"""No role that a user can ask for contains a colon."""
ACTOR, SUBSCRIPTION = "actor=", "subscription="
HOSTING_ROLES_LIMIT = 3
"""The roles that one limit may fill. More would not fit into a chain beside five root rotations."""
ENTRIES_LIMIT = 64
ISSUERS_HAVE_NO_LIMIT = (
    "this peer is an issuer, so it could sign itself a credential without the hosting limit: "
    "join its host as a new peer, with a token from `mesh invite --skills`"
)

HostingLimit = tuple[str, ...]
LimitField = Annotated[tuple[str, ...], msgspec.Meta(max_length=ENTRIES_LIMIT)]

_PATTERN = r"(?:[\w.:/-]+\*?|\*)"
_ENTRY = re.compile(rf"(?:{ACTOR}|{SUBSCRIPTION}{_PATTERN}:)?{_PATTERN}")


def limit_in(roles: Iterable[str]) -> HostingLimit:
    """Return the limit that roles contain."""
    lists = [role.removeprefix(ROLE_PREFIX) for role in roles if role.startswith(ROLE_PREFIX)]
    return tuple(entry for entries in lists for entry in entries.split(","))


@lru_cache(CHAINS_REMEMBERED_LIMIT)
def limit_of(chain: bytes) -> HostingLimit:
    """Return the limit of an encoded credential chain, which the caller has to verify."""
    try:
        return limit_in(decode_chain(chain)[2].roles)
    except Malformed:
        return ()


def plain_roles(roles: Iterable[str]) -> tuple[str, ...]:
    """Return the roles that are not part of a limit."""
    return tuple(role for role in roles if not role.startswith(ROLE_PREFIX))


def with_limit(roles: tuple[str, ...], limit: HostingLimit) -> tuple[str, ...]:
    """Return roles with this limit in place of their own, or unchanged if `limit` is empty.

    Raises:
        Refused: An entry is invalid, or the result does not fit into a credential.
    """
    if not limit:
        return roles
    packed: list[str] = []
    for entry in dict.fromkeys(limit):
        if len(entry) > NAME_LIMIT or not _ENTRY.fullmatch(entry):
            raise Refused(
                "InvalidInput",
                f"{entry[:NAME_LIMIT]!r} cannot be part of a hosting limit: give a name, or the "
                "start of a name followed by *, and write a subscription as TOPIC:NAME",
            )
        if packed and _fits(f"{packed[-1]},{entry}"):
            packed[-1] += f",{entry}"
        else:
            packed.append(ROLE_PREFIX + entry)
    limited = tuple(dict.fromkeys((*plain_roles(roles), ROLE_NO_REPLICAS, *packed)))
    is_short = len(packed) <= HOSTING_ROLES_LIMIT and all(map(_fits, packed))
    if len(limit) > ENTRIES_LIMIT or not is_short or len({ROLE_PEER, *limited}) > ROLES_LIMIT:
        raise Refused(
            "InvalidInput",
            "the hosting limit does not fit into a credential: give the skills a common prefix "
            "and write PREFIX*, or grant fewer roles",
        )
    return limited


def allows_skill(limit: HostingLimit, name: str) -> bool:
    """Return whether a peer with this limit may host skills of this name."""
    return not limit or any(_matches(entry, name) for entry in limit if "=" not in entry)


def allows_actor(limit: HostingLimit, actor_type: str) -> bool:
    """Return whether its skills may belong to actors of this type, and so get their memory."""
    return not limit or any(_matches(each, actor_type) for each in _entries(limit, ACTOR))


def allows_subscription(limit: HostingLimit, topic: str, name: str) -> bool:
    """Return whether its skills may declare this subscription, and so get the topic's events."""
    halves = (each.rpartition(":") for each in _entries(limit, SUBSCRIPTION))
    return not limit or any(
        _matches(topics, topic) and _matches(names, name) for topics, _, names in halves
    )


def _entries(limit: HostingLimit, kind: str) -> list[str]:
    return [entry.removeprefix(kind) for entry in limit if entry.startswith(kind)]


def _matches(pattern: str, name: str) -> bool:
    return name.startswith(pattern[:-1]) if pattern.endswith("*") else name == pattern


def _fits(role: str) -> bool:
    return len(role.encode()) <= NAME_LIMIT
