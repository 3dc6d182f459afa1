"""The ids of access tokens, and their rows in a partition.

    Y/s ID         its `Status`, which is read whenever a peer checks the token
    Y/d ID         its description, which only listings read
    Y/e TIME ID    when its rows are deleted

An id starts with a hash of the token's name, which also chooses the partition. So the tokens of one
name are neighbours, and an id alone is enough to find a token.
"""

from hashlib import blake2b
from typing import Annotated

import msgspec

from protocols.tasks.ids import partition_of_name
from protocols.tasks.rows.rows import PartitionRows

STATUSES, DESCRIPTIONS, EXPIRIES = b"Y/s", b"Y/d", b"Y/e"
ID_PREFIX = "tok_"
NAME_HASH_BYTES, CONTENT_HASH_BYTES = 8, 12
ID_PATTERN = rf"^{ID_PREFIX}[0-9a-f]{{{2 * (NAME_HASH_BYTES + CONTENT_HASH_BYTES)}}}\Z"
TokenId = Annotated[str, msgspec.Meta(pattern=ID_PATTERN)]
ACTIVE, REVOKED, SUSPENDED, UNKNOWN = "active", "revoked", "suspended", "unknown"


class Status(msgspec.Struct, array_like=True):
    """What can change about a token. Times are by the wall clock.

    Attributes:
        generation: The generation of the partition in which the token was created or resumed.
        refilled_ns: When the token's whole allowance of requests is available again.
        charged_ns: When the leader last changed `refilled_ns`.
        reports: The ids of the latest reports of usage, so that a repeated one counts once.
    """

    generation: int
    is_revoked: bool = False
    refilled_ns: int = 0
    charged_ns: int = 0
    reports: tuple[bytes, ...] = ()
    created_by: str = ""
    revoked_by: str = ""

    def state_in(self, generation: int) -> str:
        """Return the token's state. A recovery suspends it, as it may have lost a revocation."""
        if self.is_revoked:
            return REVOKED
        return ACTIVE if self.generation == generation else SUSPENDED


_decoder = msgspec.msgpack.Decoder(Status)


def status_of(rows: PartitionRows, token: str) -> Status | None:
    """Return the status of a token, or None if the partition has no such token."""
    value = rows.get(STATUSES + token.encode())
    return None if value is None else _decoder.decode(value)


def prefix_of_name(name: str) -> str:
    """Return what the ids of all tokens with this name start with."""
    return ID_PREFIX + blake2b(name.encode(), digest_size=NAME_HASH_BYTES).hexdigest()


def id_of(name: str, description: bytes) -> str:
    """Return the id of a token. No token with other permissions or another issuer has it."""
    return prefix_of_name(name) + blake2b(description, digest_size=CONTENT_HASH_BYTES).hexdigest()


def partition_of_token(prefix: str, count: int) -> int:
    """Return the partition of an id, or of the ids of a name."""
    return partition_of_name(prefix[: len(ID_PREFIX) + 2 * NAME_HASH_BYTES], count)
