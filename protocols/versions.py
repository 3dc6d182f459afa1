"""The mesh version, which decides what peers may store and send.

A release speaks its own version and the last release's. It writes only the formats of the *active*
one, which stays where it is while hosts are upgraded, and rises when the upgrade is finalised.
docs/design/membership.md#upgrades has the rules, and docs/contribute/make-a-change.md says how to
add a format.
"""

from typing import Annotated

import msgspec

OLDEST_VERSION = 15
"""The last release's version. `mesh.migration` raises older folders to it."""
NEWEST_VERSION = 16
JOINING = OLDEST_VERSION - 1
"""What a peer shows as its active version until it has learned the mesh's from a member.

It writes the oldest version meanwhile. If it showed that, it would finalise an older mesh.
"""
INTRODUCED: dict[str, int] = {}
"""The formats that are newer than `OLDEST_VERSION`, each with the version that introduced it.

A message or record is named by its tag, a field as ``TAG:FIELD``, and a migration of an SQLite file
as the file's kind and number, such as ``journal 3``. Other formats, such as rows, take any name.
"""

VersionField = Annotated[int, msgspec.Meta(ge=0, le=2**31)]
RELEASE_LIMIT = 64


class Software(msgspec.Struct, frozen=True, array_like=True):
    """What a peer runs, as its member record shows it.

    Attributes:
        release: The version of the installed package.
        agents: A digest of the code that its agents were loaded from; empty if it has none.
        oldest, newest: The mesh versions that its release supports.
        active: The mesh version on its disk. A release that lacks it does not start there.
    """

    release: Annotated[str, msgspec.Meta(max_length=RELEASE_LIMIT)] = ""
    agents: Annotated[bytes, msgspec.Meta(max_length=16)] = b""
    oldest: VersionField = OLDEST_VERSION
    newest: VersionField = NEWEST_VERSION
    active: VersionField = NEWEST_VERSION

    def supports(self, version: int) -> bool:
        """Return whether this peer's release can work in a mesh of that version."""
        return self.oldest <= version <= self.newest

    @property
    def written(self) -> int:
        """The version whose formats it writes: the active one, unless it is `JOINING`."""
        return max(self.active, self.oldest)

    def works_with(self, other: "Software") -> bool:
        """Return whether both peers support the higher one of their active versions."""
        version = max(self.active, other.active, min(self.oldest, other.oldest))
        return self.oldest <= version <= self.newest and other.oldest <= version <= other.newest


class ActiveVersion:
    """One peer's active version. Whatever writes a new format asks this first."""

    def __init__(self, number: int) -> None:
        self.number = number

    def allows(self, name: str) -> bool:
        """Return whether a format of `INTRODUCED` may be written and sent."""
        return INTRODUCED[name] <= self.number

    def forbids(self, name: object) -> bool:
        """Return whether this is the name of a format that is too new. It may be any name."""
        return isinstance(name, str) and name in INTRODUCED and not self.allows(name)
