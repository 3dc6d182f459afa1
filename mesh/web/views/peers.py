"""The mesh: its peers, its partitions, who hears whom, and what `mesh doctor` finds.

The peers of this machine are asked in turn. The states of the others come from gossip.
"""

import asyncio
import signal
import time
from collections import Counter
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

from mesh.local.ipc.discovery import natural_key
from mesh.local.ipc.one_shot_request import NoAnswer, QuestionRefused, ask
from mesh.local.requests.partition_status import AWAY, ask_partitions
from mesh.local.requests.statuses import Statuses
from mesh.local.wording.drain_warnings import drain_notice
from mesh.local.wording.peer_names import FEW, peer_names
from mesh.runtime import risks
from mesh.runtime.process import launcher
from mesh.runtime.process_table import is_paused
from mesh.web import gaps
from mesh.web.forms import confirm_risks
from mesh.web.viewer import PAUSE_S, Viewer
from mesh.web.widgets import Cell, Facts, Row, Table, badge, box, button, card, text
from mesh.web.wording import counted, duration, line

Examine = Callable[[], list[dict[str, Any]]]
Peer = dict[str, Any]
ASKED_AT_ONCE = 3
"""How many local peers one reading asks for new figures. Whether they run is checked for all."""
READINGS_FOR_ALL = 10
"""In a large mesh, a reading asks more peers, so that all have had their turn after this many
readings."""
ASK_S = 1.0
EXAMINE_S = 60.0
"""How often the checks of `mesh doctor` run while no peer's state changes."""
ACTIONS = {"alive": ["Drain", "Pause"], "draining": ["Pause"], "paused": ["Resume"]}
DRAINING = (
    "The peer takes no new tasks, finishes those that it has, and leaves the mesh. "
    "To bring it back, stop it with “mesh down {name}” and start it again."
)
PAUSING = "The peer's process is frozen until you resume it. To the other peers, it seems to hang."
CHECKING = "Checking…"


class PeersView:
    """Shows the mesh. `examine` returns the findings of `mesh doctor`."""

    def __init__(self, viewer: Viewer, examine: Examine) -> None:
        self._viewer = viewer
        self._examine = examine
        self._statuses: dict[str, Peer] = {}
        """The statuses of the local peers that run, with the least recently asked first."""
        self._states: list[Any] = []
        """What the findings depend on: the peers' states, and whether all partitions are led."""
        self._examine_at = float("inf")
        with viewer.main:
            text("Mesh", tag="h1")
            with box("card figures"):
                self._facts = Facts("The mesh in figures")
            with card("Doctor"):
                with box("bar tools"):
                    button("Check again", self._examine_again)
                self._verdict = text(CHECKING, "muted").props("role=status")
                self._findings = Table("Findings", ("Finding", "Level", "Fix"))
                self._findings.show(())
            with card("Peers"):
                columns = ("Peer", "State", "Load", "Skills", "Version", "Links", "Actions")
                # No peer checks these actions, so a token's page must not listen for them at all.
                acted = self._acted if viewer.grant is None else None
                self._peers = Table("List of peers", columns, acted)
            with box("halves"):
                with card("Partitions"):
                    self._partitions = Table(
                        "List of partitions", ("Partition", "Leader", "Replicas", "Lag", "Health")
                    )
                with card("Skills"):
                    self._skills = Table("List of skills", ("Skill", "Version", "Hosted by"))

    def _local(self) -> list[Peer]:
        folder, statuses, peers = self._viewer.folder, self._statuses, []
        due = list(statuses)[: max(ASKED_AT_ONCE, len(statuses) // READINGS_FOR_ALL)]
        asking = Statuses(ASK_S)
        for entry in folder.peers():
            name, place = entry.name, folder.peer_folder(entry.name)
            pid, status = place.running_pid(), statuses.get(name)
            if pid is None or is_paused(pid):
                statuses.pop(name, None)
                gone = "revoked" if place.revoked.exists() else "down"
                status = {"state": gone if pid is None else "paused"}
            elif status is None or name in due:
                statuses.pop(name, None)
                try:
                    status = asking.ask(Path(entry.socket))
                except (NoAnswer, QuestionRefused):
                    status = {"state": "silent"}
                statuses[name] = status
            peers.append(
                {"name": name, "id": entry.id, "address": entry.door, "is_local": True, **status}
            )
        return peers

    def _ask_partitions(self, names: list[str]) -> list[dict[str, Any]]:
        sockets = [Path(self._viewer.folder.peer(name).socket) for name in names]
        return ask_partitions(sockets, ASK_S) or []

    async def read(self) -> float:
        """Reads the peers, partitions and skills, and shows them."""
        local = await asyncio.to_thread(self._local)
        others: dict[str, Peer] = {}
        for status in sorted(local, key=lambda peer: peer.get("time", 0)):
            if status["state"] not in AWAY:
                others.update((member["id"], member) for member in status.get("members", ()))
        ids = {peer["id"] for peer in local}
        far = (peer for key, peer in sorted(others.items()) if key not in ids)
        peers = [*local, *sorted(far, key=lambda peer: natural_key(peer["name"]))]
        states = [peer["state"] for peer in peers]
        self._note_states([*states, *self._states[len(states) :]])
        away = {peer["name"] for peer in peers if peer["state"] in AWAY}
        shown = sorted(peers, key=lambda peer: len(peers) > FEW and peer["state"] == "alive")
        self._peers.show(_peer(peer, self._viewer.grant is None) for peer in shown)
        answering = [peer["name"] for peer in local if peer["state"] in ("alive", "draining")]
        told = await asyncio.to_thread(self._ask_partitions, answering[:1])
        partitions = [_without(row, away) for row in told]
        self._partitions.show(map(_partition, partitions), "No peer has reported any partitions.")
        are_led = bool(partitions) and all(row["leader"] for row in partitions)
        self._note_states([*states, are_led])
        skills = _skills([peer for peer in peers if peer["name"] not in away])
        self._skills.show(skills, "No skill is hosted.")
        is_silent = "silent" in states
        total = Counter[str]()
        for work in (peer["work"] for peer in local if "work" in peer):
            total.update(running=work["running"], open=work["open"])
        healthy = sum(row["healthy"] for row in partitions)
        here = " on this host" if len(local) < len(peers) else ""
        self._facts.show(
            {
                "Peers alive": self._viewer.peers_running or gaps.NO_FIGURE,
                "Partitions healthy": f"{healthy} of {len(partitions)}"
                if partitions
                else gaps.NO_FIGURE,
                "Skills": gaps.at_least(len(skills), is_partial=is_silent),
                f"Running{here}": gaps.at_least(total["running"], is_partial=is_silent),
                f"Open tasks{here}": gaps.at_least(
                    total["open"], is_partial=is_silent or not are_led
                ),
            }
        )
        return PAUSE_S

    def _note_states(self, states: list[Any]) -> None:
        if states != self._states:
            self._states, self._verdict.text, self._examine_at = states, CHECKING, 0

    def _examine_again(self) -> None:
        self._verdict.text, self._examine_at = CHECKING, 0
        self._viewer.refresh()

    async def read_findings(self) -> float:
        """Run the doctor. This is not part of `read`, because it waits for silent peers."""
        if time.monotonic() >= self._examine_at:
            self._examine_at = time.monotonic() + EXAMINE_S
            findings = await asyncio.to_thread(self._examine)
            wrong = [
                it for level in ("problem", "warning") for it in findings if it["level"] == level
            ]
            self._findings.show(_finding(*each) for each in enumerate(wrong))
            if self._examine_at:  # Otherwise the mesh has changed while it was examined.
                self._verdict.text = (
                    f"{len(findings) - len(wrong)} of {len(findings)} checks passed."
                )
        return PAUSE_S

    async def _acted(self, action: str, name: str) -> None:
        steer = partial(asyncio.to_thread, self._signal, action, name)
        if action == "Resume":
            await self._viewer.act(steer)
            return
        effect, find, act = {
            "Drain": (DRAINING.format(name=name), risks.of_drain, partial(self._drain, name)),
            "Pause": (PAUSING, risks.of_pause, steer),
        }[action]
        at_risk = partial(asyncio.to_thread, find, self._viewer.folder, name)
        await confirm_risks(self._viewer, f"{action} {name}", effect, act, at_risk)

    async def _drain(self, name: str) -> str:
        told = await asyncio.to_thread(ask, Path(self._viewer.folder.peer(name).socket), "drain")
        self._statuses.pop(name, None)
        if notice := drain_notice(name, told):
            self._viewer.warn(notice)
        return f"{name} is draining"

    def _signal(self, action: str, name: str) -> str:
        folder = self._viewer.folder
        launcher.send_signal(folder, name, signal.SIGSTOP if action == "Pause" else signal.SIGCONT)
        return f"{action}d {name}"


def _peer(peer: Peer, may_manage: bool) -> Row:
    is_local = peer.get("is_local", False)
    ailing = "; ".join(f"{each['agent']}: {each['reason']}" for each in peer.get("ailing", ()))
    skills = peer.get("skills", ())
    return peer["name" if is_local else "id"], (
        {"text": peer["name"], "id": peer["address"], "note": ", ".join(peer.get("labels", ()))},
        badge(peer["state"], line(ailing)),
        _load(peer),
        line(", ".join(skills[:3])) + (f" and {len(skills) - 3} more" if skills[3:] else ""),
        {"text": peer.get("version", ""), "note": f"Python {peer['python']}"}
        if "python" in peer
        else "",
        _links(peer),
        {"acts": ACTIONS.get(peer["state"])}
        if is_local and may_manage
        else {"note": "manage it on its own host"},
    )


def _load(peer: Peer) -> Cell:
    if work := peer.get("work"):
        queued = work["waiting"] + work.get("queued", 0)
        return {
            "text": f"{work['running']} of {counted(work['slots'], 'slot')}",
            "bar": work["running"] / max(1, work["slots"]),
            "note": f"{queued:,} queued" if queued else "",
        }
    return f"{duration(peer['load_ms'] / 1000)} of pending work" if "load_ms" in peer else ""


def _links(peer: Peer) -> Cell:
    members = [each for each in peer.get("members", ()) if each["state"] != "left"]
    states: dict[str, list[str]] = {}
    for each in members:
        states.setdefault(each["state"], []).append(each["name"])
    alive = states.pop("alive", [])
    lost = [f"{peer_names(names)} {state}" for state, names in states.items()]
    broken = [
        f"circuit breaker {each['state']} for {each['skill']} at {each['peer']}"
        for each in peer.get("breakers", ())
        if each["state"] != "closed"
    ]
    heard = f"sees {len(alive)} of {len(members)} alive" if members else ""
    return {"text": heard, "note": line("; ".join(lost + broken))}


def _without(row: dict[str, Any], away: set[str]) -> dict[str, Any]:
    """Corrects a partition whose leader has yet to notice that a voter is away."""
    lost = ", ".join(name for name in row["voters"] if name in away)
    is_outdated = lost and row["healthy"]
    return row | {"healthy": False, "why": f"no answer from {lost}"} if is_outdated else row


def _partition(row: dict[str, Any]) -> Row:
    learners = [name for name in row["replicas"] if name not in row["voters"]]
    leader = {"text": row["leader"], "note": f"term {row['term']}"}
    return str(row["partition"]), (
        str(row["partition"]),
        leader if row["leader"] else {"text": "none", "tone": "bad"},
        {
            "text": ", ".join(row["voters"]),
            "note": f"learners (non-voting): {', '.join(learners)}" if learners else "",
        },
        str(max(row["lag"].values(), default="")),
        badge(
            "ok" if row["healthy"] else "warning" if row["leader"] else "problem", row["why"] or ""
        ),
    )


def _skills(peers: list[Peer]) -> list[Row]:
    hosts: dict[str, list[str]] = {}
    for peer in peers:
        for skill in peer.get("skills", ()):
            sick = " (unhealthy)" if skill in peer["sick"] else ""
            hosts.setdefault(skill, []).append(peer["name"] + sick)
    everybody = [peer["name"] for peer in peers]
    return [
        (
            skill,
            (
                *skill.rsplit("@", 1),
                "all running peers" if names == everybody else peer_names(names),
            ),
        )
        for skill, names in sorted(hosts.items())
    ]


def _finding(number: int, found: dict[str, Any]) -> Row:
    said = {"text": f"{found['check']}: {found['subject']}: {found['found']}", "note": found["why"]}
    return str(number), (said, badge(found["level"]), {"prose": found["remedy"].split("`")})
