"""The verb ``contribute``, which takes a specialist's part to the joins of its entry.

The entry and its version come from the attempt that asks, and never from the request. So a worker
can contribute only to an entry that it was given.
"""

from collections.abc import Callable
from typing import Any

import msgspec

from mesh.core.peer import PeerCore
from mesh.definitions.topic_format import Name
from mesh.runtime.local_server.arguments import checked
from mesh.runtime.local_server.leaders import LeaderClient
from mesh.runtime.local_server.sessions import SESSION
from protocols.errors import Refused
from protocols.tasks.bounds import JOINS
from protocols.tasks.reactions.joins import AddPart, FindJoins, JoinList, PartsChanged
from protocols.tasks.reactions.share import partition_of_key
from protocols.wire import encode


class _Contribute(msgspec.Struct, forbid_unknown_fields=True):
    name: Name
    value: Any


class JoinService:
    """Passes parts on to the leaders; see `protocols/tasks/reactions/joins.py`."""

    def __init__(self, core: PeerCore, leaders: LeaderClient) -> None:
        """Take the core, which is only read, and the way to the leaders."""
        self._core = core
        self._leaders = leaders

    def verbs(self) -> dict[str, Callable[[Any], Any]]:
        """Return the verbs of this service."""
        return {"contribute": self.contribute}

    async def contribute(self, arguments: Any) -> dict[str, Any]:
        """Return the number of joins that take a part, once each has stored or declined it."""
        asked, session, leaders = checked(arguments, _Contribute), SESSION.get(), self._leaders
        job = session.running_job
        if job is None or job.event is None or (change := job.event.change) is None:
            raise Refused(
                "Forbidden",
                "a part can be contributed only by the running task of a reaction, to its own "
                "entry; await it before the handler returns",
            )
        if not self._core.version.allows(JOINS):
            raise Refused(
                "OlderPeer",
                "joins need a newer mesh version: upgrade all hosts, and run `mesh upgrade "
                "finalize`",
            )
        key, specialist = change.key, job.event.subscription
        own = partition_of_key(specialist, key, await leaders.count())
        found = await leaders.ask(
            own, FindJoins(key, asked.name, specialist), JoinList, is_write=False
        )
        value, seen = encode(asked.value), session.passed_on()
        is_late = False
        for origin, partition in found.joins:
            part = AddPart(
                origin, key, change.version, change.needs, asked.name, value, job.task, seen
            )
            is_late |= (await leaders.ask(partition, part, PartsChanged, is_write=True)).is_late
        return {"joins": len(found.joins), "is_late": is_late}
