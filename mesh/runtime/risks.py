"""What an operator's action would put at risk. The command line and the web UI say this first.

Each risk is a sentence. It is a risk too if a peer does not say what depends on it.
"""

from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

from mesh.core import offers, waiting_skills
from mesh.definitions.limits import STORES_PREFIX
from mesh.local.ipc.one_shot_request import NoAnswer, QuestionRefused, ask
from mesh.local.wording import drain_warnings
from mesh.runtime.process_table import is_paused
from mesh.runtime.replication import ask_replication
from mesh.storage.folder import MeshFolder
from protocols.blackboard.values.replica import MESH_PREFIX, POLICIES_PREFIX
from protocols.identity import text_id
from protocols.partitions.routes import peer_of

ASK_S = 10.0
"""Longer than a peer waits for members that have just died."""
NAMED_LIMIT = 5
Row = dict[str, Any]
ENTRIES = {
    POLICIES_PREFIX: "is a policy. It says who may write under its prefix, what, and how much",
    offers.OFFERS: "offers waiting tasks to other peers, which may not find them without it",
    offers.CLAIMS: "claims waiting tasks for a peer, which may not get them without it",
    STORES_PREFIX: "holds an agent's record or a store's index, which would be wrong or lost",
    MESH_PREFIX: "belongs to the mesh itself, which may not work as it should without it",
    "mesh-crew/": "is a crew's record. Without it, the crew may lose work, or pay for it again",
}
"""What the entries are that no user's program has written. The first prefix that fits counts."""


def absent(folder: MeshFolder) -> dict[str, str]:
    """Return ``down`` or ``paused``, by id, for each peer of a folder that is not running.

    ``down`` means that it has no process, and ``paused`` that a signal has stopped its process.
    This looks at the processes, and so knows long before gossip does.
    """
    pids = {entry.id: folder.peer_folder(entry.name).running_pid() for entry in folder.peers()}
    return {
        id: "down" if pid is None else "paused"
        for id, pid in pids.items()
        if pid is None or is_paused(pid)
    }


def of_pause(folder: MeshFolder, name: str) -> list[str]:
    """Return warnings about what would stop working if this local peer's process were paused."""
    entry, away = folder.peer(name), absent(folder)
    if entry.id in away:
        return []
    try:
        socket = Path(entry.socket)
        is_needed = _departure(entry)["needed"]
        me, *members = ask(socket, "peers", timeout_s=ASK_S)
        electorate = ask(socket, "electorate", timeout_s=ASK_S)
    except (NoAnswer, QuestionRefused):
        return [_unchecked(name)]
    others = [row for row in members if row["state"] == "alive" and row["id"] not in away]
    voting = {row["id"] for row in others}.intersection(electorate["electors"])
    lost = sorted(_skills([me]) - _skills(others))
    more = f" and {len(lost) - NAMED_LIMIT} more" * (len(lost) > NAMED_LIMIT)
    risks = {
        f"without {name}, partitions have no majority, so no other peer can take over: their runs, "
        "schedules, actors and topics stop": is_needed,
        f"without {name}, the electors have no quorum, so nothing can be decided by vote": (
            entry.id in electorate["electors"] and len(voting) < electorate["quorum"]
        ),
        f"no other running peer hosts {', '.join(lost[:NAMED_LIMIT])}{more}, whose tasks will "
        "wait": bool(lost),
    }
    return [f"warning: {risk}" for risk, applies in risks.items() if applies]


def of_drain(folder: MeshFolder, name: str) -> list[str]:
    """Return what the mesh will lack once a local peer has left, or why it cannot leave."""
    entry = folder.peer(name)
    try:
        me, *members = ask(Path(entry.socket), "peers", timeout_s=ASK_S)
        if me["state"] == "left":
            return []
        if all(row["state"] in ("left", "revoked") for row in members):
            return [drain_warnings.only_copy_warning(name)]
        blocked = _departure(entry)["blocked"]
    except (NoAnswer, QuestionRefused):
        return [_unchecked(name)]
    copies = f"warning: {name} cannot leave now: {blocked}" if blocked else of_few(entry, [entry])
    return [risk for risk in (copies, drain_warnings.quorum_warning(entry, ASK_S)) if risk]


def of_few(asked: Any, leaving: list[Any]) -> str:
    """Return a warning if the peers in `leaving` would leave only one voter or copy, or else ""."""
    return drain_warnings.few_peers_warning(asked, leaving, _voters(asked), ASK_S)


def of_entry(key: str, client_ask: Callable[[str, Row], Any]) -> list[str]:
    """Return what relies on a blackboard entry that is about to be changed or deleted.

    Args:
        key: Its full key, or a prefix of several.
        client_ask: A client's `ask`.
    """
    if not key.startswith(waiting_skills.PREFIX):
        roles = (role for prefix, role in ENTRIES.items() if key.startswith(prefix))
        return [f"warning: {key} {role}" for role in roles][:1]
    told = client_ask("backlog", {"skill": key.removeprefix(waiting_skills.PREFIX)})
    count = sum(row["backlog"] + row["paused"] + row.get("blocked", 0) for row in told["skills"])
    tasks = f"It has {count:,} open task{'s' * (count != 1)}"
    if told["missing"]:
        tasks = "It may have open tasks in partitions that do not answer"
    return [
        f"warning: {key} declares a queue, or a skill that waits for workers. Without it, that is "
        f"no longer listed, and new calls are refused while it has no worker. {tasks}"
        + ", which would stay, out of sight, until it is declared again"
        * bool(count or told["missing"])
    ]


def _departure(entry: Any) -> Row:
    told: Row = ask(Path(entry.socket), "departure", {"peer": entry.id, "survey": True}, ASK_S)
    return told


def _unchecked(name: str) -> str:
    return f"warning: {name} does not answer, so it is not known what depends on it"


def _skills(peers: Iterable[Row]) -> set[str]:
    return {skill.rpartition("@")[0] for peer in peers for skill in peer["skills"]}


def _voters(asked: Any) -> set[str]:
    """Return the ids of the voters in a local peer's routes, which it keeps after it has left."""
    try:
        routes = ask_replication(Path(asked.socket), ASK_S).routes
    except (NoAnswer, QuestionRefused):
        return set()
    return {text_id(peer_of(voter)) for route in routes for voter in route.voters}
