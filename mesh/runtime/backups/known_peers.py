"""Remembers on disk every peer that may have data, so that a backup can name those that it lacks.

Gossip forgets a peer after half an hour. Here it stays until it is revoked, or is drained in the
last boot in which it was seen or in a later one.
"""

import contextlib
from pathlib import Path

import trio

from mesh.core.peer import PeerCore
from mesh.storage.files import write_atomically
from mesh.storage.known_peers_file import KNOWN_PEERS_FILE, Boots, read_known
from protocols.errors import ConfigurationError
from protocols.wire import encode

KNOWN_LIMIT = 4096
"""The most peers that are remembered. Those that were met first make room."""
PAUSE_EACH_S = 0.02
"""A look at the peers costs in proportion to their number, so the pause after it does too."""


class KnownPeers:
    """Keeps a file of the peers that this one has met, so a backup can name absent ones.

    A bad file stops nothing, because each peer has its own.
    """

    def __init__(self, core: PeerCore, place: Path) -> None:
        self._core = core
        self._path = place / KNOWN_PEERS_FILE
        self._stored = read_known(place)
        self._boots = self._stored
        self._has_changed = trio.Event()

    def refresh(self) -> Boots:
        """Add the peers that gossip knows now, and return all that have not departed."""
        gossip = self._core.gossip
        boots = {
            peer: self._boots.get(peer, 0) for peer in (*self._boots, *gossip.remembered_names())
        }
        records = filter(None, (gossip.record_of(each.peer) for each in gossip.members()))
        boots |= {record.peer: record.boot for record in records}
        self._boots = dict(list(not_departed(self._core, boots).items())[-KNOWN_LIMIT:])
        return self._boots

    def note_change(self) -> None:
        """Wake `run` to rewrite the file. Its readers rely on that to learn of departures."""
        self._has_changed.set()

    async def run(self) -> None:
        """Write the known peers to the file whenever they change, until cancelled."""
        try:
            while True:
                self._has_changed = trio.Event()
                if (boots := self.refresh()) != self._stored:
                    await trio.to_thread.run_sync(self._store, boots)
                await trio.sleep(PAUSE_EACH_S * len(self._boots))
                await self._has_changed.wait()
        finally:
            if (boots := self.refresh()) != self._stored:
                self._store(boots)

    def _store(self, boots: Boots) -> None:
        with contextlib.suppress(ConfigurationError, OSError):
            write_atomically(self._path, encode(boots))
            self._stored = boots


def not_departed(core: PeerCore, boots: Boots) -> Boots:
    """Return `boots` without the peers that were revoked, or were drained and not seen since."""
    drained = core.gossip.drained()
    return {
        peer: boot
        for peer, boot in boots.items()
        if peer not in core.trust.outcasts and boot > drained.get(peer, -1)
    }
