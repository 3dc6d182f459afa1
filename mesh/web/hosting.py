"""Counts the running peers in a member list, and finds skills that have lost their last host."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

NAMED_LIMIT = 5
"""How many skills the warning names."""
PRESENT = ("alive", "suspect")


def as_found(peers: Iterable[dict[str, Any]], absent: Mapping[str, str]) -> list[dict[str, Any]]:
    """Returns gossip's list of peers, with the states in `absent`, by id, taking precedence."""
    return [
        peer | {"state": absent[peer["id"]]}
        if peer["id"] in absent and peer["state"] != "left"
        else peer
        for peer in peers
    ]


def health_of(peers: Sequence[Mapping[str, Any]]) -> tuple[list[str], str, str]:
    """Returns the names of the absent peers, a figure such as "2 of 3", and its tone."""
    away = [peer["name"] for peer in peers if peer["state"] not in ("alive", "draining")]
    there = len(peers) - len(away)
    tone = "good" if not away else "warn" if there > len(away) else "bad"
    return away, f"{there} of {len(peers)}", tone


def hostless_warning(peers: Iterable[Mapping[str, Any]]) -> str:
    """Names the skills that only absent peers hosted, in any version; "" for none."""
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
