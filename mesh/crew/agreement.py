"""Keeps the hosts of one crew to one set of rules. It does no I/O.

The rules have shell lines, so a host never takes one from the mesh. It compares its own with the
crew's instead. Each is merged by itself, as the items are: a host changes a rule whose value
differs from that of its own last run, and any other difference keeps it from running.
"""

import re
from collections.abc import Mapping
from typing import Any

from mesh.crew.records import Header, digest

PATH = "path"
"""The rule that tells a remote's repository from its forks, which have the same first commit."""
_SUBJECTS = {
    PATH: "the remote's repository",
    "reviewers": "whether there are `reviewers`",
    "has_refresh": "whether there is a `refresh`",
}


def digests(values: Mapping[str, Any]) -> dict[str, str]:
    """Return a digest of each setting."""
    return {name: digest(repr(value))[:8] for name, value in values.items()}


def path_of(url: str) -> str:
    """Return a repository's path without its server, which hosts may reach in different ways."""
    path = re.sub(r"^([\w+.-]+://[^/]*|[^/]+:)", "", url).strip("/").removesuffix(".git")
    return path.strip("/").lower()


def differences(header: Header, own: Mapping[str, Any]) -> list[str]:
    """Return the names of the rules in which a host differs from its crew."""
    found = digests(own)
    names = [name for name in own if header.settings.get(name, found[name]) != found[name]]
    # A server may have its repositories in a folder that only some of its addresses name.
    longer, shorter = sorted((header.rules.get(PATH, ""), own.get(PATH, "")), key=len)[::-1]
    return [name for name in names if name != PATH or not f"/{longer}".endswith(f"/{shorter}")]


def objections(header: Header, own: Mapping[str, Any], last: Mapping[str, str]) -> list[str]:
    """Describe each rule that a host would undo, given the digests of its `last` run."""
    found = digests(own)
    kept = [name for name in differences(header, own) if last.get(name, found[name]) == found[name]]
    return [
        f"{_SUBJECTS.get(name, f'`{name}`')} is {_shown(own[name])} here, and "
        f"{_shown(header.rules[name]) if name in header.rules else 'otherwise'} in the crew"
        for name in kept
    ]


def _shown(value: Any) -> str:
    return str(value).lower() if isinstance(value, bool) else repr(value)
