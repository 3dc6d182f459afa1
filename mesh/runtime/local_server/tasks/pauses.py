"""The requests with which an operator pauses work, and sets priorities and current versions.

A dry run of a change returns a `revision`. A change that names it is safe to send to several peers,
because a copy that a frozen peer carries out later cannot undo a newer change.
"""

from collections.abc import Callable
from functools import partial
from typing import Annotated, Any

import msgspec
from msgspec.structs import replace

from mesh.core.peer import PeerCore
from mesh.runtime.driver import CommandSink
from mesh.runtime.local_server.arguments import checked
from mesh.runtime.local_server.leaders import LOOK_S, LeaderClient
from mesh.runtime.local_server.pending import PendingRequests
from mesh.runtime.local_server.run_requests import ask_about_run
from mesh.runtime.local_server.waits import TrioWaits, Waits
from protocols.errors import Refused
from protocols.reactions.requests import ListReactions, ShareList
from protocols.tasks.events import RunAnswered
from protocols.tasks.messages import PriorityWanted, TaskId
from protocols.tasks.operations.pause import (
    HOME,
    AwaitPauses,
    ChangePause,
    PausesSpread,
    ReadPauses,
    SetVersion,
)
from protocols.tasks.options import NUMBER_LIMIT
from protocols.tasks.pause_table import (
    ACTOR,
    DETAIL_LIMIT,
    PAUSES_LIMIT,
    REACTION,
    REASON_LIMIT,
    RUN,
    SKILL,
    SUBSCRIPTION,
    CurrentVersion,
    Pause,
    PauseTable,
)
from protocols.wire import NAME_LIMIT, CountField

FIRST_REQUEST = 1 << 42
"""No other service numbers its requests about runs from here on."""
TRIES = 64
"""How often a change of the table is tried while other changes overtake it."""
SPREAD_S = 3.0
"""How long to wait for live members to store a change."""
FIELDS = {
    RUN: ("task",),
    SKILL: ("skill",),
    ACTOR: ("actor", "key"),
    SUBSCRIPTION: ("topic", "subscription"),
    REACTION: ("reaction",),
}
"""The arguments that hold the name and the detail of each kind of pause."""

_Name = Annotated[str, msgspec.Meta(min_length=1, max_length=NAME_LIMIT)]


class _Target(msgspec.Struct, forbid_unknown_fields=True):
    """The arguments of ``queue.resume``."""

    task: TaskId | None = None
    skill: _Name | None = None
    actor: _Name | None = None
    key: Annotated[str, msgspec.Meta(min_length=1, max_length=DETAIL_LIMIT)] | int | None = None
    topic: _Name | None = None
    subscription: _Name | None = None
    reaction: _Name | None = None
    dry_run: bool = False
    revision: CountField | None = None

    def pause(self) -> Pause:
        """Return a pause of this target."""
        values = {name: getattr(self, name) for names in FIELDS.values() for name in names}
        given = {name: str(value) for name, value in values.items() if value is not None}
        for kind, names in FIELDS.items():
            if tuple(given) == names or (kind, *given) == (ACTOR, "actor"):
                name, detail = (*given.values(), "")[:2]
                return Pause(kind, name, detail)
        raise Refused(
            "InvalidInput",
            "name exactly one of these: a task, a skill, an actor's type with or without a key, "
            "a reaction, or a topic together with a subscription",
        )


class _Pause(_Target):
    """The arguments of ``queue.pause``; with `force`, the name need not be known."""

    reason: Annotated[str, msgspec.Meta(max_length=REASON_LIMIT)] = ""
    force: bool = False


class _Priority(msgspec.Struct, forbid_unknown_fields=True):
    """The arguments of ``queue.priority``."""

    task: TaskId
    priority: Annotated[int, msgspec.Meta(ge=-NUMBER_LIMIT, le=NUMBER_LIMIT)]
    dry_run: bool = False
    revision: CountField | None = None


class _Version(msgspec.Struct, forbid_unknown_fields=True):
    """The arguments of ``queue.version``. Without a `version`, the setting is removed."""

    skill: _Name
    version: _Name | None = None
    dry_run: bool = False
    revision: CountField | None = None


class PauseService:
    """Answers the requests that pause and resume work, and set priorities and current versions."""

    hears = (RunAnswered,)

    def __init__(
        self,
        core: PeerCore,
        leaders: LeaderClient,
        driver: CommandSink,
        name_of: Callable[[bytes], str],
        waits: Waits | None = None,
    ) -> None:
        self._core = core
        self._leaders = leaders
        self._requests = PendingRequests[RunAnswered](driver, waits, FIRST_REQUEST)
        self._name_of = name_of
        self._waits = waits or TrioWaits()

    def notify(self, event: msgspec.Struct) -> None:
        """Pass an answer from the core to the pending request that waits for it."""
        if isinstance(event, RunAnswered):
            self._requests.answer(event.request, event)

    def verbs(self) -> dict[str, Callable[[Any, str], Any]]:
        """Return the handlers by verb. Each takes the arguments and the user who asks."""
        return {
            "queue.paused": self._paused,
            "queue.pause": self._pause,
            "queue.resume": self._resume,
            "queue.priority": self._priority,
            "queue.version": self._set_version,
            "queue.versions": self._versions,
        }

    async def _paused(self, arguments: Any, user: str) -> list[dict[str, Any]]:
        return [_row(pause) for pause in (await self._read()).pauses]

    async def _pause(self, arguments: Any, user: str) -> dict[str, Any]:
        asked = checked(arguments, _Pause)
        pause = replace(asked.pause(), by=user[:NAME_LIMIT], reason=asked.reason)
        if pause.kind == SKILL and "@" in pause.name:
            raise Refused("InvalidInput", "a pause holds all versions of a skill: leave out the @")
        table = await self._read()
        if asked.dry_run:
            return {"revision": table.revision, "changed": table.find(pause.target) is None}
        if not asked.force and table.find(pause.target) is None:
            await self._check_known(pause)
        if len(table.pauses) >= PAUSES_LIMIT and table.find(pause.target) is None:
            table = await self._make_room(table)
        return await self._change(table, pause, is_paused=True, revision=asked.revision)

    async def _make_room(self, table: PauseTable) -> PauseTable:
        """Remove the oldest pause of a run that has ended, if there is one."""
        for pause in [each for each in table.pauses if each.kind == RUN]:
            try:
                await self._priority_of(pause.name)
            except Refused as error:
                if error.kind == "Unavailable":
                    break  # Each further lookup could take as long to fail.
                if error.kind in ("Ended", "UnknownTask"):
                    await self._change(table, pause, is_paused=False)
                    return await self._read()
        return table

    async def _resume(self, arguments: Any, user: str) -> dict[str, Any]:
        asked = checked(arguments, _Target)
        pause, table = asked.pause(), await self._read()
        if pause.kind == REACTION and table.find(pause.target) is None:
            pause = await self._under_other_name(pause, table)
        if asked.dry_run:
            return {"revision": table.revision, "changed": table.find(pause.target) is not None}
        return await self._change(table, pause, is_paused=False, revision=asked.revision)

    async def _under_other_name(self, pause: Pause, table: PauseTable) -> Pause:
        """Return the pause that a reaction has kept through a rename, or else the given one."""
        if not (paused := [each for each in table.pauses if each.kind == REACTION]):
            return pause
        listed = await self._leaders.ask(HOME, ListReactions(), ShareList, is_write=False)
        names = next((each.names for each in listed.shares if pause.name in each.names), ())
        return next((each for each in paused if each.name in names), pause)

    async def _versions(self, arguments: Any, user: str) -> list[dict[str, Any]]:
        return [
            {"skill": it.skill, "version": it.version, "by": it.by, "since": it.wall_ms / 1000}
            for it in (await self._read()).versions
        ]

    async def _set_version(self, arguments: Any, user: str) -> dict[str, Any]:
        asked = checked(arguments, _Version)
        table, skill, version = await self._read(), asked.skill, asked.version or ""
        previous = table.version_of(skill) or None
        if version or not previous:
            self._check_version(skill, version)
        if asked.dry_run:
            return {"revision": table.revision, "previous": previous}
        expected = table.revision if asked.revision is None else asked.revision
        change = SetVersion(expected, CurrentVersion(skill, version, user[:NAME_LIMIT]))
        table = await self._leaders.ask(HOME, change, PauseTable, is_write=True)
        if table.version_of(skill) != version:
            raise Refused("Conflict", "somebody else has just changed the queue: try again")
        row = {"skill": skill, "version": asked.version, "previous": previous}
        return row | await self._spread(table.revision)

    def _check_version(self, skill: str, version: str) -> None:
        """Refuse a misspelt name, and a version for which all calls would be refused."""
        hosts = self._core.tasks.hosts_of_known(skill, version)
        if hosts is None or (version and not hosts):
            name = f"{skill}@{version}" if version else skill
            raise Refused(
                "UnknownSkill",
                f"no live peer hosts {name}: check it with `mesh skills`, or deploy it first",
            )

    async def _priority(self, arguments: Any, user: str) -> dict[str, Any]:
        asked = checked(arguments, _Priority)
        before, changes = await self._priority_of(asked.task)
        if asked.dry_run:
            return {"revision": changes, "previous": before}
        changes = changes if asked.revision is None else asked.revision
        await ask_about_run(self._requests, PriorityWanted(0, asked.task, asked.priority, changes))
        return {"task": asked.task, "priority": asked.priority, "previous": before}

    async def _priority_of(self, task: str) -> tuple[int, int]:
        """Return a run's priority and how often it was changed. Only an open run has one."""
        wanted = PriorityWanted(0, task, is_dry_run=True)
        told = (await ask_about_run(self._requests, wanted)).priority
        if told is None:
            raise Refused("Malformed", "the reply from the run's leader lacks its priority")
        return told

    async def _check_known(self, pause: Pause) -> None:
        """Refuse a misspelt name, because its operator would believe that the work had stopped."""
        tasks = self._core.tasks
        if pause.kind == RUN:
            await self._priority_of(pause.name)
            return
        if pause.kind == SKILL:
            is_known = tasks.hosts_of_known(pause.name, "") is not None
        elif pause.kind == REACTION:
            is_known = pause.name in tasks.declared_reactions
        elif pause.kind == ACTOR:
            actors = map(tasks.actor_of, (*tasks.hosted_names, *tasks.waiting_skills))
            is_known = any(actor is not None and actor.type == pause.name for actor in actors)
        else:
            is_known = (pause.name, pause.detail) in tasks.declared_subscriptions
        if not is_known:
            raise Refused(
                f"Unknown{pause.kind.title()}",
                f"no peer hosts {pause.title}: check the name, or force the pause if it is yet "
                "to be deployed",
            )

    async def _read(self) -> PauseTable:
        return await self._leaders.ask(HOME, ReadPauses(), PauseTable, is_write=False)

    async def _change(
        self, table: PauseTable, pause: Pause, is_paused: bool, revision: int | None = None
    ) -> dict[str, Any]:
        write = partial(self._leaders.ask, HOME, is_write=True)
        for _ in range(TRIES):
            before = table.find(pause.target)
            expected = table.revision if revision is None else revision
            table = await write(ChangePause(expected, pause, is_paused), PauseTable)
            after = table.find(pause.target)
            if (after is not None) == is_paused:
                state = {"paused": is_paused, "changed": (before is not None) != is_paused}
                return _row(after or before or pause) | state | await self._spread(table.revision)
            if revision is not None:
                raise Refused("Conflict", "somebody else has just changed the pauses: try again")
        raise Refused("Busy", "too many others are pausing or resuming work: try again")

    async def _spread(self, revision: int) -> dict[str, Any]:
        """Wait until a revision is everywhere, and return where it may not be yet."""
        tasks, ends = self._core.tasks, self._waits.time() + SPREAD_S
        while True:
            answers, missing = await self._leaders.ask_each(AwaitPauses(revision), PausesSpread)
            have = {peer for answer in answers.values() for peer in answer.peers}
            behind = set(tasks.live_peers()) - have
            if not behind or self._waits.time() >= ends:
                names = sorted(map(self._name_of, {*behind, *tasks.away()} - have))
                return {"missing": missing, "missing_peers": names}
            await self._waits.sleep(LOOK_S)


def _row(pause: Pause) -> dict[str, Any]:
    target = zip(FIELDS.get(pause.kind, ()), (pause.name, pause.detail or None), strict=False)
    return {
        "kind": pause.kind,
        **dict(target),
        "by": pause.by or None,
        "reason": pause.reason or None,
        "since": pause.wall_ms / 1000 or None,
    }
