"""Shows what this peer runs, and raises its active version.

The version rises when an operator finalises an upgrade here, or when a member that may hold
replicas shows a higher one. It is on disk before the core or any other peer hears of it.
"""

import hashlib
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec
import trio

from mesh.agent.process.code_digest import DIGEST_BYTES
from mesh.core.commands import ShowSoftware
from mesh.core.peer import PeerCore
from mesh.runtime.driver import CommandSink
from mesh.runtime.installed import installed_version
from mesh.runtime.local_server.arguments import checked
from mesh.runtime.local_server.views.core_views import software_fields
from mesh.runtime.membership.absentees import absentees, known_electors
from mesh.runtime.ticks import next_tick
from mesh.storage.files import is_out_of_descriptors
from mesh.storage.version_file import VERSION_FILE, read_version, write_version
from protocols.errors import ConfigurationError, Refused
from protocols.identity import text_id
from protocols.signals import MemberUp
from protocols.versions import RELEASE_LIMIT, Software

REFRESH_S = 1.0
PRESENT = ("alive", "suspect")


class _Finalize(msgspec.Struct):
    without: list[str] = []


def software_at(place: Path) -> Software:
    """Describe the peer that is starting in this folder, and store its version if it has none.

    Raises:
        ConfigurationError: This release must not open the folder.
    """
    software = Software(installed_version()[:RELEASE_LIMIT], active=read_version(place))
    if software.supports(software.active) and not (place / VERSION_FILE).exists():
        write_version(place, software.active)
    return software


class VersionService:
    """Answers the verbs ``upgrade.status`` and ``upgrade.finalize``.

    Args:
        core: It is only read.
        driver: The way to the core.
        place: The peer's folder.
        code: Returns the digests of the agent files that are loaded.
        show: Takes events.
    """

    hears = (MemberUp,)

    def __init__(
        self,
        core: PeerCore,
        driver: CommandSink,
        place: Path,
        code: Callable[[], set[str]],
        show: Callable[[dict[str, Any]], None],
    ) -> None:
        self._core = core
        self._driver = driver
        self._place = place
        self._code = code
        self._show = show
        self._learned = core.software.active
        self._pause = trio.CancelScope()

    def verbs(self) -> dict[str, Callable[[Any], Any]]:
        """Return the verbs, by name."""
        return {"upgrade.status": lambda _: self.status(), "upgrade.finalize": self.finalize}

    def notify(self, event: msgspec.Struct) -> None:
        """Learn of a finalised upgrade from a member's record."""
        assert isinstance(event, MemberUp), "it hears nothing else"
        record = self._core.gossip.record_of(event.peer)
        if record is None or record.software.active <= self._learned:
            return
        if self._core.gossip.may_hold_replicas(event.peer):
            self._learned = record.software.active
            self._pause.cancel()

    async def run(self) -> None:
        """Keep this peer's record up to date, until cancelled.

        Raises:
            ConfigurationError: The mesh has a new version, and the disk does not take it.
        """
        while True:
            self._pause = trio.CancelScope()
            try:
                self._raise_to(self._learned)
            except ConfigurationError as error:
                if not is_out_of_descriptors(error):  # That passes, and the next round stores it.
                    raise
            self.refresh()
            with self._pause:
                await next_tick(REFRESH_S)

    def refresh(self) -> None:
        """Show the digest of the agents that are loaded now."""
        parts = " ".join(sorted(self._code() - {""})).encode()
        digest = parts and hashlib.blake2b(parts, digest_size=DIGEST_BYTES).digest()
        if digest != self._core.software.agents:
            self._change(agents=digest)

    def status(self) -> dict[str, Any]:
        """Return the active version, the one that finalising would activate, and all peers."""
        peers, mine = self._peers(), self._core.software
        trusted = [row for row in peers if row["state"] in PRESENT and row["may_hold_replicas"]]
        target = max([mine.newest, *(row["supports"][1] for row in trusted)])
        for row in peers:
            row["blocks"] = _obstacle(row, target) if target > mine.active else None
        if target > mine.active:
            state = "rolling" if any(row["blocks"] for row in peers) else "ready"
        else:
            lags = any(row["state"] in PRESENT and row["mesh_version"] < target for row in peers)
            state = "finalizing" if lags else "finalized"
        return {"state": state, "mesh_version": mine.active, "target": target, "peers": peers}

    def finalize(self, arguments: Any) -> dict[str, Any]:
        """Activate the newest version, if every peer supports it. This can be repeated.

        Raises:
            Refused: Forbidden, InvalidInput, UpgradeIncomplete or Unavailable.
        """
        without = set(checked(arguments, _Finalize).without)
        status = self.status()
        me = status["peers"][0]
        if not me["may_hold_replicas"] or me["state"] not in PRESENT:
            text = "only a member that may hold replicas can finalise an upgrade; use another host"
            raise Refused("Forbidden", text)
        if status["target"] == status["mesh_version"]:
            return status
        if not self._core.partitions.count:
            raise Refused("Unavailable", "this peer has not heard from the mesh yet; try again")
        if unknown := without - {row[key] for row in status["peers"] for key in ("name", "id")}:
            text = f"no peer is called {min(unknown)!r}; `mesh upgrade status` lists them"
            raise Refused("InvalidInput", text)
        obstacles = [
            f"{row['name']} {row['blocks']}"
            for row in status["peers"]
            if row["blocks"] and (row["state"] in PRESENT or not without & {row["name"], row["id"]})
        ]
        if obstacles:
            raise Refused(
                "UpgradeIncomplete",
                f"cannot finalise mesh version {status['target']}: {'; '.join(obstacles)}. Start "
                "each of them with the new release, or name a stopped one with --without",
            )
        try:
            self._raise_to(status["target"])
        except ConfigurationError as error:
            raise Refused("Unavailable", str(error)) from None
        return self.status()

    def _raise_to(self, version: int) -> None:
        before = self._core.software.active
        if version > before:
            assert self._core.software.supports(version), "the core ignores other members"
            write_version(self._place, version)
            self._change(active=version)
            self._show({"event": "upgrade.finalized", "previous": before, "mesh_version": version})

    def _change(self, **fields: Any) -> None:
        self._driver.submit(ShowSoftware(msgspec.structs.replace(self._core.software, **fields)))

    def _peers(self) -> list[dict[str, Any]]:
        """Describe this peer, and then every other one that runs or may come back."""
        core, gossip = self._core, self._core.gossip
        known = {
            peer: ("", "unmet")
            for peer in sorted(absentees(core))
            if core.partitions.is_listed(peer) or peer in known_electors(core)
        }
        known |= {peer: (name, "unmet") for peer, name in gossip.remembered_names().items()}
        known |= {each.peer: (each.name, each.state) for each in gossip.members()}
        myself = gossip.myself()
        if myself is None:
            raise Refused("Unavailable", "this peer is still starting; try again")
        rows = [self._row(myself.peer, myself.name, myself.state)]
        for peer in sorted(known, key=known.__getitem__):
            record = gossip.record_of(peer)
            if peer not in self._core.trust.outcasts and not (record and record.for_good):
                rows.append(self._row(peer, *known[peer]))
        return rows

    def _row(self, peer: bytes, name: str, state: str) -> dict[str, Any]:
        record = self._core.gossip.record_of(peer)
        return {
            "name": name or text_id(peer),
            "id": text_id(peer),
            "state": state,
            "may_hold_replicas": self._core.gossip.may_hold_replicas(peer),
            **software_fields(record),
        }


def _obstacle(row: dict[str, Any], target: int) -> str | None:
    if row["state"] != "alive":
        return "does not answer, so its release is unknown"
    if row["supports"][1] < target:
        return f"runs {row['release']}, which supports mesh versions up to {row['supports'][1]}"
    return None
