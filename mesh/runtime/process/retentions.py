"""Makes this peer keep ended runs for the longest retention that any possible leader has.

Each leader deletes ended runs by itself, and leaders change. So a peer reads each member's
retention from its record, and keeps these in a file: a peer that is down still counts, also after a
restart here. It stops counting only once it is drained or revoked. A new leader deletes nothing for
a minute, in which a newcomer's record reaches it.
"""

from pathlib import Path

import msgspec
import trio

from mesh.core.peer import PeerCore
from mesh.local.parsing.durations import SECONDS_LIMIT
from mesh.runtime.driver import CommandSink
from mesh.runtime.log import get_logger
from mesh.runtime.process.configuration import SettingsListing
from mesh.storage.files import write_atomically
from protocols.errors import ConfigurationError
from protocols.gossip.events import PeerRevoked
from protocols.identity import text_id
from protocols.machine import MILLISECOND_NS
from protocols.signals import DepartureLearned, MemberForgotten, MemberUp
from protocols.tasks.commands import RetainRuns

FILE = "retentions.json"
STORE_PAUSE_S = 1.0
"""The least time between two writes of the file, because a large mesh starts all at once."""


class Retentions:
    """Collects the other peers' retention settings, and gives the longest to the task engine."""

    hears = (MemberUp, DepartureLearned, MemberForgotten, PeerRevoked)

    def __init__(
        self, place: Path, core: PeerCore, driver: CommandSink, listing: SettingsListing
    ) -> None:
        self._file, self._core, self._driver, self._listing = place / FILE, core, driver, listing
        self._log = get_logger("mesh.retentions")
        self._kept: dict[str, int] = {}
        try:
            self._kept = msgspec.json.decode(self._file.read_bytes(), type=dict[str, int])
        except FileNotFoundError:
            pass
        except (OSError, msgspec.MsgspecError) as error:
            self._log.warning("retentions-lost", why=str(error))
        self._stored = dict(self._kept)
        self._changed = trio.Event()

    def notify(self, event: msgspec.Struct) -> None:
        """Take the retention of a member that has come up, or drop that of a departed one."""
        assert isinstance(event, MemberUp | DepartureLearned | MemberForgotten | PeerRevoked), (
            "it hears nothing else"
        )
        peer = event.peer
        record = self._core.gossip.record_of(peer)
        if not isinstance(event, MemberUp):
            is_gone = isinstance(event, MemberForgotten) and not event.may_return
            if is_gone or isinstance(event, PeerRevoked) or (record and record.for_good):
                self._kept.pop(text_id(peer), None)
        elif peer == self._core.peer or record is None:
            return
        else:
            self._take(peer, record.retention_ms)
        self._changed.set()

    async def run(self) -> None:
        """Tell the task engine the longest retention, and store all of them, until cancelled."""
        told = 0
        while True:
            self._changed = trio.Event()
            if (longest := max(self._kept.values(), default=0)) != told:
                self._driver.submit(RetainRuns((told := longest) * MILLISECOND_NS))
            await self._store()
            await self._changed.wait()

    def _take(self, peer: bytes, retention_ms: int) -> None:
        if self._listing.may_lead(peer):
            self._kept[text_id(peer)] = min(retention_ms, SECONDS_LIMIT * 1000)
        else:
            self._kept.pop(text_id(peer), None)

    async def _store(self) -> None:
        if (kept := dict(self._kept)) != self._stored:
            try:
                data = msgspec.json.encode(kept)
                await trio.to_thread.run_sync(write_atomically, self._file, data)
                self._stored = kept
            except (ConfigurationError, OSError) as error:
                self._log.warning("retentions-not-stored", why=str(error))
            await trio.sleep(STORE_PAUSE_S)
