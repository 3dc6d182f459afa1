"""Formats a logged event as one human-readable line."""

import time
from typing import Any

from mesh.telemetry.reading import Event, LoggedEvent

ID_SHOWN = 8
TASKS_SHOWN = 3
TEXT_SHOWN = 160
PEER_KEYS = ("peer", "bidder", "issuer", "accused", "custodian", "leader", "relay")
LEFT_OUT = frozenset({"time", "event", "level"})


class Names:
    """Maps peer ids to peer names, which it learns from the mesh folder and from gossip events."""

    def __init__(self, known: dict[str, str]) -> None:
        """Takes the names that are already known, by peer id."""
        self._names = dict(known)

    def of(self, peer: str) -> str:
        """Returns the name of the peer with this id, or the start of the id if it is unknown."""
        known = self._names.get(peer)
        return known or (peer[:ID_SHOWN] if len(peer) > 2 * ID_SHOWN else peer)

    def learn(self, event: Event) -> None:
        """Remembers a peer's name if the event is ``gossip.member-up``. Others are ignored."""
        if event["event"] == "gossip.member-up":
            self._names[str(event.get("peer"))] = str(event.get("name"))


def told(entry: LoggedEvent, names: Names) -> str:
    """Describes a logged event in one line, without its time and the peer that wrote it."""
    event = entry.event
    kind = event["event"]
    names.learn(event)
    if kind in ("peer.log", "worker.output"):
        who = f"{event['agent']}: " if kind == "worker.output" else ""
        return f"{who}{event['text']}"
    try:
        tell = _TOLD.get(kind)
        return f"{kind}  {tell(event, names) if tell is not None else _plain(event, names)}"
    except (KeyError, TypeError, IndexError, ValueError, AttributeError):
        # Of another release: its keys are shown as they are.
        return f"{kind}  {_plain(event, names)}"


def clock(seconds: float) -> str:
    """Formats seconds since 1970 as the local time of day, to the millisecond."""
    whole, part = divmod(round(seconds * 1000), 1000)
    return f"{time.strftime('%H:%M:%S', time.localtime(whole))}.{part:03d}"


def _plain(event: Event, names: Names) -> str:
    words = []
    for key, value in event.items():
        if key in LEFT_OUT or (key == "peer" and value == names.of(str(value))):
            continue
        words.append(f"{key}={_value(key, value, names)}")
    return " ".join(words)


def _value(key: str, value: Any, names: Names) -> str:
    if isinstance(value, str):
        return names.of(value) if key in PEER_KEYS else value[:TEXT_SHOWN]
    if isinstance(value, list):
        return f"[{len(value)}]"
    return str(value)


def _tasks(event: Event) -> str:
    tasks = [str(task) for task in event["tasks"]]
    shown = " ".join(tasks[:TASKS_SHOWN])
    return shown + (f" and {event['count'] - TASKS_SHOWN} more" if len(tasks) > TASKS_SHOWN else "")


def _accepted(event: Event, names: Names) -> str:
    parent = f" for task {event['parent']}" if event.get("parent") else ""
    return f"{event['skill']}: {_tasks(event)}{parent}, trace {event['trace']}"


def _started(event: Event, names: Names) -> str:
    return f"{event['skill']} at {names.of(event['peer'])}: {_tasks(event)}"


def _ran(event: Event, names: Names) -> str:
    slowest = max(event["elapsed_us"], default=0) / 1000
    waited = max(event["waited_us"], default=0) / 1000
    return (
        f"{event['skill']} for {names.of(event['peer'])}: {_tasks(event)}; "
        f"ran {slowest:.1f} ms, waited {waited:.1f} ms"
    )


def _failed(event: Event, names: Names) -> str:
    rows = event["attempts"]
    first = rows[0]
    message = str(first["message"]).partition("\n")[0][:TEXT_SHOWN]
    more = f" and {event['count'] - 1} more" if event["count"] > 1 else ""
    where = f" at {names.of(event['peer'])}" if event["peer"] else ""
    retried = ", to be retried" if first["retried"] else ""
    return (
        f"{first['task']} attempt {first['attempt']}{where} {first['status']}: "
        f"{message}{retried}{more}"
    )


def _settled(event: Event, names: Names) -> str:
    states = ", ".join(f"{count} {state}" for state, count in event["states"].items())
    tasks = [str(row["task"]) for row in event["tasks"]]
    return f"{states}: {_tasks({'tasks': tasks, 'count': event['count']})}"


def _timed(event: Event, names: Names) -> str:
    rows = event["tasks"]
    slowest = max(rows, key=lambda row: row["took_us"])
    target = f" of {slowest['target_ms']} ms" if slowest["target_ms"] else ""
    among = f", the slowest of {len(rows)}" if len(rows) > 1 else ""
    took = f"{slowest['took_us'] / 1000:.1f} ms"
    return f"{slowest['skill']}: {slowest['task']} took {took}{target}{among}"


def _cleared(event: Event, names: Names) -> str:
    won = [
        f"{names.of(bid['bidder'])} {bid['slots_won']}" for bid in event["bids"] if bid["slots_won"]
    ]
    took = (event["cleared_wall_ns"] - event["opened_wall_ns"]) / 1e6
    return (
        f"{event['skill']}@{event['version']}: {event['awarded']} of {event['units']} slots "
        f"in {took:.1f} ms, {len(event['bids'])} asked; won: {', '.join(won) or 'nobody'}"
    )


def _logged(event: Event, names: Names) -> str:
    fields = event.get("fields") if event.get("fields") != {"transcript": True} else None
    more = " ".join(f"{k}={v}" for k, v in fields.items()) if isinstance(fields, dict) else ""
    return f"{event['task']}: {event['text']} {more}".rstrip()


def _member(event: Event, names: Names) -> str:
    return _plain({"member": event["name"], **_without(event, "peer", "name", "skills")}, names)


def _routed(event: Event, names: Names) -> str:
    voters = ", ".join(sorted(map(names.of, event["voters"])))
    learners = "".join(f", learner {names.of(peer)}" for peer in event["learners"])
    return (
        f"partition {event['partition']} is led by {names.of(event['leader'])} in term "
        f"{event['term']}; voters {voters}{learners}"
    )


def _compared(event: Event, names: Names) -> str:
    checksums = event["checksums"]
    verdict = "differ" if len(set(checksums.values())) > 1 else "agree"
    peers = ", ".join(sorted(map(names.of, checksums)))
    found = f"{peers} {verdict}"
    if damaged := event.get("damaged"):
        found = f"damaged at {', '.join(sorted(map(names.of, damaged)))}"
    return f"partition {event['partition']} at index {event['index']}: {found}"


def _without(event: Event, *keys: str) -> Event:
    return {key: value for key, value in event.items() if key not in keys}


_TOLD = {
    "tasks.accepted": _accepted,
    "tasks.attempts-started": _started,
    "tasks.attempts-ran": _ran,
    "tasks.attempts-failed": _failed,
    "tasks.settled": _settled,
    "tasks.timed": _timed,
    "auction.lot-cleared": _cleared,
    "agent.log": _logged,
    "partitions.route-changed": _routed,
    "partitions.replicas-compared": _compared,
    "gossip.member-up": _member,
    "gossip.member-suspected": _member,
    "gossip.member-down": _member,
}
