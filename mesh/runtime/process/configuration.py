"""The configuration of a running peer: what is in force, and what has changed since its start.

Each peer answers for itself, and only to members that may hold replicas. A reload loads the agent
files that the configuration file has gained. Every other change waits for a restart.
"""

import contextlib
import os
import secrets
from pathlib import Path
from typing import Any

import msgspec
import trio

from mesh.core.peer import PeerCore
from mesh.local.ipc.discovery import PeerEntry
from mesh.local.workers.agent_files import resolved_target, split_target
from mesh.runtime.driver import CommandSink
from mesh.runtime.local_server.arguments import checked
from mesh.runtime.local_server.pending import PendingRequests
from mesh.runtime.local_server.views.core_views import Views
from mesh.runtime.process.development import with_dev_agents
from mesh.runtime.process.launcher import PROBE, place_agents
from mesh.runtime.process.serve_file import Serving, read_serve_file, read_table
from mesh.runtime.process.settings import SAVED, describe, fingerprints
from mesh.runtime.workers.host import WorkerHost
from mesh.storage.folder import MeshFolder
from protocols.errors import ConfigurationError, MeshError
from protocols.identity import text_id
from protocols.reloads import (
    SendReload,
    Setting,
    SettingsReceived,
    SettingsReply,
    SettingsRequest,
)

REPEAT_S, SILENCE_S = 1.0, 3.0
"""How often a member is asked for its settings, and for how long."""
WAITING_LIMIT = 16
"""Further requests of other peers are dropped, and come again."""


class _Wanted(msgspec.Struct):
    everywhere: bool = False
    without: frozenset[str] = frozenset()


class _Changes(msgspec.Struct, frozen=True):
    """What the configuration file says now.

    Attributes:
        lines: Its fingerprints.
        added: The agent files that do not run, each with why it cannot be found, or "".
        dropped: Those that run, and that it no longer lists.
    """

    lines: dict[str, str]
    added: dict[str, str] = {}
    dropped: list[str] = []

    @property
    def obstacle(self) -> str:
        """Why no file is added: beside one that it was to replace, work might be done twice."""
        files = ", ".join(self.dropped)
        return files and f"it may be meant to replace {files}, so restart the peer instead"


class Configuration:
    """Compares the settings with which a peer started to its file, and loads new agent files."""

    def __init__(
        self, folder: MeshFolder, entry: PeerEntry, serving: Serving, workers: WorkerHost
    ) -> None:
        self._folder, self._entry, self._serving, self._workers = folder, entry, serving, workers
        self._adding = trio.Lock()

    async def settings(self) -> list[Setting]:
        """Return the settings in force."""
        pending = await trio.to_thread.run_sync(self._pending, abandon_on_cancel=True)
        return describe(self._entry, self._serving, pending)

    async def reload(self, file: str = "") -> list[dict[str, Any]]:
        """Reload one agent file or all, and load those that were added to the configuration."""
        rows = await self._workers.reload(file)
        async with self._adding:
            try:
                changes = await trio.to_thread.run_sync(self._read, abandon_on_cancel=True)
            except ConfigurationError:
                return rows  # `settings` reports it.
            for target, error in changes.added.items():
                if file in ("", str(split_target(target)[0].resolve())):
                    rows.append(await self._add(target, error or changes.obstacle))
        return rows

    async def _add(self, target: str, error: str) -> dict[str, Any]:
        if error:
            return {"target": target, "replaced": False, "error": error, "kept": [], "is_new": True}
        row = await self._workers.try_file(target)
        if row["replaced"]:
            agents, origin = [*self._entry.agents, target], {"agents": self._serving.config}
            origins = self._entry.origins | origin
            self._entry = msgspec.structs.replace(self._entry, agents=agents, origins=origins)
            with contextlib.suppress(MeshError):  # The next start reads the file anyway.
                self._folder.update_peer(self._entry.name, agents=agents, origins=origin)
        return row | {"is_new": True}

    def _read(self) -> _Changes:
        """Compare the file with what runs. A pipe cannot be read again."""
        if not os.path.isfile(self._serving.config):
            return _Changes(self._serving.lines)
        table = read_table(path := Path(self._serving.config))
        if (agents := read_serve_file(path, table).agents) is None:
            return _Changes(fingerprints(table))
        wanted: dict[str, str] = {}
        name = self._entry.name
        for written in agents:
            try:
                wanted |= dict.fromkeys(place_agents([written], [name])[name], "")
            except ConfigurationError as error:
                wanted[written] = str(error)
        loaded = {resolved_target(each) for each in self._entry.agents if each != PROBE}
        found = {resolved_target(target): target for target in wanted}
        # What is added keeps its links, so that later reloads follow them.
        added = {it: wanted[it] for real, it in found.items() if real not in loaded}
        return _Changes(fingerprints(table), added, sorted(loaded - found.keys()))

    def _pending(self) -> dict[str, str]:
        """Return how each setting differs from what a restart would find."""
        pending, old = {}, self._serving.lines
        with contextlib.suppress(ConfigurationError):
            saved = with_dev_agents(self._folder.peer(self._entry.name))
            for key, (field, *_) in SAVED.items():
                if getattr(saved, field) != getattr(self._entry, field):
                    pending[key] = "has been saved with another value, which is not in force yet"
        try:
            changes = self._read()
        except ConfigurationError as error:
            return pending | {"config": f"would stop the next start: {error}"}
        lines = changes.lines
        for key in {*old, *lines} - {"agents", *self._serving.options}:
            if old.get(key) != lines.get(key):
                how = "changed in" if key in lines else "removed from"
                pending[key] = f"was {how} {self._serving.config}, which is not in force yet"
        if changes.dropped:
            pending["agents"] = f"no longer lists {', '.join(changes.dropped)}, which still runs"
        elif changes.added:
            pending["agents"] = f"lists {', '.join(changes.added)}, which is not loaded"
        return pending


class SettingsListing:
    """Collects the settings of this peer and others for ``config``, and answers other peers."""

    hears = (SettingsReceived,)

    def __init__(
        self, core: PeerCore, driver: CommandSink, views: Views, own: Configuration
    ) -> None:
        self._core, self._driver, self._views, self._own = core, driver, views, own
        self._requests = PendingRequests[SettingsReceived](driver, None, secrets.randbits(48))
        self._to_answer, self._asked = trio.open_memory_channel[tuple[bytes, int]](WAITING_LIMIT)

    def notify(self, event: msgspec.Struct) -> None:
        """Queue a member's request for the settings, or pass on its reply to this peer's."""
        assert isinstance(event, SettingsReceived), "it hears nothing else"
        if isinstance(event.message, SettingsReply):
            self._requests.answer(event.message.id, event)
        elif self._core.gossip.may_hold_replicas(event.peer):
            with contextlib.suppress(trio.WouldBlock):
                self._to_answer.send_nowait((event.peer, event.message.id))

    async def run(self) -> None:
        """Send this peer's settings to the members that ask for them, until cancelled."""
        async for peer, number in self._asked:
            reply = SettingsReply(number, tuple(await self._own.settings()))
            self._driver.submit(SendReload(peer, reply))

    async def list_all(self, arguments: Any) -> dict[str, Any]:
        """Return the ``peers`` with their settings, and why the ``missing`` ones have not said."""
        core, name_of = self._core, self._views.name_of
        found, why = {core.peer: await self._own.settings()}, "it did not answer"
        others = set[bytes]()
        if (wanted := checked(arguments or {}, _Wanted)).everywhere:
            others = {each.peer for each in core.gossip.members() if each.state != "left"}
            others = {peer for peer in others if text_id(peer) not in wanted.without}
        if not core.gossip.may_hold_replicas(core.peer):
            why = "only a peer that may hold replicas can ask others, so use another host"
        else:
            with trio.move_on_after(SILENCE_S):
                async with trio.open_nursery() as nursery:
                    for peer in sorted(others & self._views.alive_peers() - {core.peer}):
                        nursery.start_soon(self._ask, peer, found)
        eligible = self._views.eligible_peers()
        return {
            "peers": [
                {"name": name_of(peer), "id": text_id(peer), "may_lead": peer in eligible}
                | {"settings": [msgspec.structs.asdict(each) for each in settings]}
                for peer, settings in found.items()
            ],
            "missing": [
                {"name": name_of(peer), "id": text_id(peer), "why": why}
                for peer in sorted(others - found.keys())
            ],
        }

    def may_lead(self, peer: bytes) -> bool:
        """Return whether a live peer can lead partitions."""
        return self._views.is_eligible(peer)

    async def _ask(self, peer: bytes, found: dict[bytes, list[Setting]]) -> None:
        """Ask a member for its settings until it answers."""
        while peer not in found:
            with trio.move_on_after(REPEAT_S):
                answer = await self._requests.ask(lambda id: SendReload(peer, SettingsRequest(id)))
                if answer.peer == peer and isinstance(answer.message, SettingsReply):
                    found[peer] = list(answer.message.settings)
