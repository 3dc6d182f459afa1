"""Names many peers in a few words, without leaving any out."""

import re
from collections.abc import Iterable

from mesh.local.ipc.discovery import natural_key

FEW = 9
"""Up to this many peers are listed one by one."""
_NUMBERED = re.compile(r"(.*?)(0|[1-9][0-9]*)")


def peer_names(names: Iterable[str]) -> str:
    """Return a few names as they come, and many as ranges: ``peer-1 to peer-40, peer-42``."""
    names = list(names)
    if len(names) <= FEW:
        return ", ".join(names)
    runs: list[list[str]] = []
    for name in sorted(names, key=natural_key):
        if runs and name == _following(runs[-1][-1]):
            runs[-1].append(name)
        else:
            runs.append([name])
    return ", ".join(f"{run[0]} to {run[-1]}" if run[2:] else ", ".join(run) for run in runs)


def _following(name: str) -> str:
    found = _NUMBERED.fullmatch(name)
    return f"{found[1]}{int(found[2]) + 1}" if found else ""
