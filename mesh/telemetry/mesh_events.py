"""Searches the event logs of a whole mesh: local files directly, and others through a peer."""

import contextlib
from collections.abc import Callable, Collection, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

import msgspec

from mesh.local.ipc.discovery import read_mesh, sockets
from mesh.local.ipc.one_shot_request import NoAnswer, QuestionRefused, ask
from mesh.local.wording.peer_names import FEW, peer_names
from mesh.storage.events.event_filter import EventFilter
from mesh.telemetry import reading
from mesh.telemetry.event_text import Names
from mesh.telemetry.reading import LoggedEvent
from protocols.event_search import IDS_LIMIT, EventQuery

ASK_S = 10.0
THREADS_LIMIT = 16
PAGES_LIMIT = 256
"""The pages that one search takes from one peer. Two full event files need fewer."""


class MeshEvents:
    """The event logs of all members. Without a running peer, only the folder's are known.

    Args:
        folder: The mesh folder.
        warn: Is told once about each peer whose events cannot be read.
        among: The names of the only peers on other hosts that are asked, or None for all.

    Attributes:
        peers: The names of the peers of all hosts, by their ids.
    """

    def __init__(
        self,
        folder: Path,
        warn: Callable[[str], None] = lambda text: None,
        among: Collection[str] | None = None,
    ) -> None:
        self.folder = folder
        self._warn = warn
        self.peers = {entry.id: entry.name for entry in read_mesh(folder).peers}
        self._others: list[str] = []
        self._missing: set[str] = set()
        self._unsaid: dict[str, list[str]] = {}
        for member in self._members():
            if member["id"] not in self.peers:
                self.peers[member["id"]] = member["name"]
                if among is not None and member["name"] not in among:
                    continue
                if member["state"] in ("alive", "suspect"):
                    self._others.append(member["id"])
                else:
                    self._miss(member["id"], "it is not up; `mesh peers` shows its state")
        self._say_missing()
        self.names = Names(self.peers)

    def search(self, query: EventQuery) -> Iterator[LoggedEvent]:
        """Yield the matching events of all hosts in time order. There may be any number of ids."""
        local = reading.events(self.folder, EventFilter(query).passes)
        # A command searches several times, and waits only once for a peer that is silent.
        self._others = [peer for peer in self._others if peer not in self._missing]
        return reading.merged([local, self.elsewhere(query, {})])

    def elsewhere(self, query: EventQuery, cursors: dict[str, str]) -> Iterator[LoggedEvent]:
        """Return the matching events of the other hosts after `cursors`, and advance those."""
        with ThreadPoolExecutor(THREADS_LIMIT) as pool:
            found = list(pool.map(partial(self._read, query, cursors), self._others))
        self._say_missing()
        return reading.merged(found)

    def _members(self) -> list[dict[str, Any]]:
        for _, address in sockets(self.folder):
            self._ask = partial(ask, address, timeout_s=ASK_S)
            with contextlib.suppress(NoAnswer, QuestionRefused):
                return list(ask(address, "status")["members"])
        return []

    def _read(self, query: EventQuery, cursors: dict[str, str], peer: str) -> list[LoggedEvent]:
        wanted, found = EventFilter(query), list[LoggedEvent]()
        if len(query.ids) > IDS_LIMIT:
            query = msgspec.structs.replace(query, ids=())
        request = {"peer": peer, "query": msgspec.to_builtins(query)}
        for _ in range(PAGES_LIMIT):
            try:
                page = self._ask("events.search", request | {"cursor": cursors.get(peer, "")})
            except (NoAnswer, QuestionRefused) as error:
                self._miss(peer, str(error))
                return found
            lines = filter(wanted.passes, page["lines"].encode().splitlines())
            found += filter(None, (reading.entry_of(self.peers[peer], line) for line in lines))
            cursors[peer] = page["cursor"]
            if not page["more"]:
                return found
        self._miss(peer, "its log grows faster than it can be read")
        return found

    def _miss(self, peer: str, why: str) -> None:
        if peer not in self._missing:
            self._missing.add(peer)
            self._unsaid.setdefault(why, []).append(self.peers[peer])

    def _say_missing(self) -> None:
        for why, names in self._unsaid.items():
            for name in [peer_names(names)] if len(names) > FEW else names:
                self._warn(f"mesh: warning: events of {name} may be missing: {why}")
        self._unsaid = {}
