"""Which skills have lost their last host, as far as one peer's member list tells."""

from collections.abc import Iterable, Mapping
from typing import Any

NAMED_LIMIT = 5
"""How many skills the warning names."""
PRESENT = ("alive", "suspect")


def hostless_warning(peers: Iterable[Mapping[str, Any]]) -> str:
    """Names the skills that only dead or departed peers hosted, in any version; "" for none."""
    hosted: set[str] = set()
    last_hosts: dict[str, dict[str, None]] = {}
    for peer in peers:
        for name in (skill.rpartition("@")[0] for skill in peer["skills"]):
            if peer["state"] in PRESENT:
                hosted.add(name)
            else:
                last_hosts.setdefault(name, {})[peer["name"]] = None
    lost = [
        f"{name} (last hosted by {', '.join(hosts)})"
        for name, hosts in sorted(last_hosts.items())
        if name not in hosted
    ]
    if not lost:
        return ""
    more = f", and {len(lost) - NAMED_LIMIT} more" if len(lost) > NAMED_LIMIT else ""
    whose = "Its" if len(lost) == 1 else "Their"
    return (
        f"No running peer hosts {', '.join(lost[:NAMED_LIMIT])}{more}. {whose} tasks cannot run "
        "until a host is back."
    )
