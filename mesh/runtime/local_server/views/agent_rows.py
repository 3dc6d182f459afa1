"""The rows of `mesh agents`: who hosts each agent, and what its records add up to."""

from collections.abc import Callable, Iterable
from typing import Any

from protocols.gossip.members import MemberView
from protocols.signals import AgentAdvert
from protocols.tasks.placement.quote_failures import QuoteFailures

Row = dict[str, Any]
TOTALS = ("wins", "successes", "failures", "refusals", "scores", "quoted_usd", "spent_usd")


def agent_rows(
    members: Iterable[MemberView],
    records: Iterable[Row],
    skill: str,
    failures_of: Callable[[tuple[str, str, str]], QuoteFailures | None],
) -> list[Row]:
    """Return a row for each agent and version of a skill that has a live host or a record.

    Args:
        members: This peer and the others.
        records: The answer to ``records``, which has a row for each category.
        skill: The only skill to list, or "" for all.
        failures_of: Returns the failed quotes for a skill, its version and an agent.
    """
    quoted: set[tuple[str, str]] = set()
    hosts: dict[tuple[str, str, str], list[Row]] = {}
    for member in members:
        for advert in member.skills if member.state in ("alive", "suspect") else ():
            if advert.quote is not None:
                quoted.add(advert.key)
            for agent in advert.agents if skill in ("", advert.name) else ():
                host = {"peer": member.name, "labels": list(agent.labels), "sick": agent.is_sick}
                host["troubles"] = [_trouble(member, agent)] if agent.state else []
                hosts.setdefault((*advert.key, agent.name), []).append(host)
    categories: dict[tuple[str, str, str], list[Row]] = {}
    for record in records:
        key = (record["skill"], record["version"], record["agent"])
        categories.setdefault(key, []).append(record)
    return [
        {"agent": key[2], "skill": key[0], "version": key[1]}
        | _hosted(hosts.get(key, []))
        | _summed(categories.get(key, []))
        | {
            "failed_quotes": _failed(failures_of(key))
            if key in hosts and key[:2] in quoted
            else None
        }
        for key in sorted(hosts.keys() | categories.keys())
    ]


def troubles_with(members: Iterable[MemberView], skill: tuple[str, str]) -> list[Row]:
    """Return the agents of a skill that are paused, avoided or failing at a live host."""
    return [
        {"agent": agent.name} | _trouble(member, agent)
        for member in members
        for advert in (member.skills if member.state in ("alive", "suspect") else ())
        for agent in (advert.agents if advert.key == skill else ())
        if agent.state
    ]


def _trouble(member: MemberView, agent: AgentAdvert) -> Row:
    return {"peer": member.name, "state": agent.state, "until": agent.until_ms / 1000 or None}


def _hosted(hosts: list[Row]) -> Row:
    peers = {host["peer"] for host in hosts}
    return {
        "hosts": sorted(peers),
        "sick": sorted(peers - {host["peer"] for host in hosts if not host["sick"]}),
        "labels": sorted({label for host in hosts for label in host["labels"]}),
        "troubles": [trouble for host in hosts for trouble in host["troubles"]],
    }


def _failed(failures: QuoteFailures | None) -> Row | None:
    if failures is None:
        return None
    time = failures.wall_ms / 1000
    return {"count": failures.count, "time": time, "task": failures.task, "error": failures.error}


def _summed(records: list[Row]) -> Row:
    totals = {name: sum(record[name] for record in records) for name in TOTALS}
    judged = totals["successes"] + totals["failures"] + totals["refusals"]
    scored = sum((record["feedback"] or 0) * record["scores"] for record in records)
    return {
        **totals,
        "success": round(totals["successes"] / judged, 6) if judged else None,
        "feedback": round(scored / totals["scores"], 6) if totals["scores"] else None,
        "records": records,
    }
