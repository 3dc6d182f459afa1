"""The result of a health check, for `mesh doctor` and for notices."""

from typing import Literal

import msgspec

Level = Literal["ok", "warning", "problem"]


class Finding(msgspec.Struct, frozen=True):
    """The result of one check of one subject.

    Attributes:
        check: The name of the check. It is stable, so scripts can rely on it.
        subject: What was checked, such as a peer, a file or a package.
        level: Whether all is well, or how serious the finding is.
        found: What the check has observed.
        why: Why that matters, or "" if all is well.
        remedy: What to try, or "" if all is well.
    """

    check: str
    subject: str
    level: Level
    found: str
    why: str = ""
    remedy: str = ""
