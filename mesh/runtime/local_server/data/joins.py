"""Answers ``contribute``, by which a reaction adds a part to the joins that wait on its entry.

The entry and its version come from the attempt that asks, and never from the request. So a worker
can contribute only to an entry that it was given.
"""

from collections import deque
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Annotated, Any

import msgspec

from mesh.core.peer import PeerCore
from mesh.definitions.topic_format import RESTRICTED_AUTHOR, Name
from mesh.local.grants import NAME_LIMIT
from mesh.runtime.local_server.arguments import checked
from mesh.runtime.local_server.leaders import LeaderClient
from mesh.runtime.local_server.sessions import SESSION
from protocols.errors import Refused
from protocols.reactions.events import JoinTimedOut
from protocols.reactions.joins import (
    QUEUED_LIMIT,
    AddPart,
    FindJoins,
    FindQueued,
    JoinList,
    PartsChanged,
    QueuedList,
    WarnJoin,
)
from protocols.reactions.share import partition_of_key
from protocols.wire import encode

TIMED_OUT_LIMIT = 1024
"""How many joins may wait to be told who was queued. Beyond that, the oldest are not told."""
Spawn = Callable[[Callable[[], Coroutine[Any, Any, None]]], None]


class _Contribute(msgspec.Struct, forbid_unknown_fields=True):
    name: Name
    value: Any
    principal: Annotated[str, msgspec.Meta(max_length=NAME_LIMIT)] = ""
    """That of a restricted worker, which its guard fills in."""


class JoinService:
    """Sends the parts that reactions contribute for an entry to the joins that collect them.

    The leaders store the parts; see `protocols/reactions/joins.py`.
    """

    hears = (JoinTimedOut,)

    def __init__(self, core: PeerCore, leaders: LeaderClient, spawn: Spawn) -> None:
        """`spawn` starts a coroutine in the background."""
        self._spawn = spawn
        self._timed_out = deque[JoinTimedOut](maxlen=TIMED_OUT_LIMIT)
        self._core = core
        self._leaders = leaders

    def verbs(self) -> dict[str, Callable[[Any], Any]]:
        """Return the method that answers each request, by its name."""
        return {"contribute": self.contribute}

    def notify(self, event: msgspec.Struct) -> None:
        """When a join times out, warn its task of the entry's reactions that are still queued.

        Those may explain the missing parts. The leaders are asked for them in the background.
        """
        if isinstance(event, JoinTimedOut):
            if not self._timed_out:
                self._spawn(self._name_queued)
            self._timed_out.append(event)

    async def _name_queued(self) -> None:
        """Have each join that has timed out warned of the reactions that are still queued."""
        while self._timed_out:
            join = self._timed_out[0]
            with suppress(Refused):  # Its result names the missing parts in any case.
                lists, _ = await self._leaders.ask_each(FindQueued(join.key), QueuedList)
                if names := sorted(name for each in lists.values() for name in each.names):
                    warning = WarnJoin(join.task, QueuedList(tuple(names[:QUEUED_LIMIT])))
                    await self._leaders.ask(join.partition, warning, PartsChanged, is_write=True)
            if self._timed_out[0] is join:
                self._timed_out.popleft()

    async def contribute(self, arguments: Any) -> dict[str, Any]:
        """Send a part to the joins of the caller's entry, and return how many joins there are.

        It returns once each join has stored or declined the part.
        """
        asked, session, leaders = checked(arguments, _Contribute), SESSION.get(), self._leaders
        job = session.running_job
        if job is None or job.event is None or (change := job.event.change) is None:
            raise Refused(
                "Forbidden",
                "a part can be contributed only by the running task of a reaction, to its own "
                "entry; await it before the handler returns",
            )
        key, specialist = change.key, job.event.subscription
        own = partition_of_key(specialist, key, await leaders.count())
        author = RESTRICTED_AUTHOR + asked.principal if asked.principal else change.reaction
        find = FindJoins(key, asked.name, specialist, job.task, job.attempt)
        found = await leaders.ask(own, find, JoinList, is_write=False)
        value, seen = encode(asked.value), session.passed_on()
        is_late = False
        for origin, partition in found.joins:
            part = AddPart(
                origin, key, change.version, change.needs, asked.name, value, job.task, seen,
                author, job.attempt, found.agent,
            )  # fmt: skip
            is_late |= (await leaders.ask(partition, part, PartsChanged, is_write=True)).is_late
        return {"joins": len(found.joins), "is_late": is_late}
