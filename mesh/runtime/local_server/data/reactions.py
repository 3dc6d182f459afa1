"""Answers the requests that list and remove reactions, and retry their failed entries."""

from collections.abc import Callable, Collection
from typing import Any

import msgspec

from mesh.core.peer import PeerCore
from mesh.definitions.topic_format import Count, EventKey, Name
from mesh.runtime.local_server.arguments import checked
from mesh.runtime.local_server.leaders import LeaderClient
from mesh.runtime.local_server.refusals import unavailable
from protocols.errors import Refused
from protocols.reactions.requests import (
    DUE_KEYS_LIMIT,
    WAITS_SHOWN,
    AwaitReactions,
    DueList,
    FailedPage,
    ListDue,
    ListReactions,
    RemoveReaction,
    RetryFailed,
    ShareList,
    ShareView,
    WaitView,
)
from protocols.reactions.share import DropKind, ShareHistory


class _Remove(msgspec.Struct, forbid_unknown_fields=True):
    reaction: Name


class _Retry(msgspec.Struct, forbid_unknown_fields=True):
    reaction: Name
    dry_run: bool = False
    after: tuple[Name, Count, EventKey] | None = None
    """The reaction's origin, a partition, and the last key that was covered in it."""


class _Due(msgspec.Struct, forbid_unknown_fields=True):
    keys: list[EventKey]


class ReactionService:
    """Administers reactions by asking all partitions, each of which has a share of every one."""

    def __init__(self, core: PeerCore, leaders: LeaderClient) -> None:
        self._core = core
        self._leaders = leaders

    def verbs(self) -> dict[str, Callable[[Any], Any]]:
        """Return the method that answers each request, by its name."""
        return {
            "reactions": self.reactions,
            "reactions.remove": self.remove,
            "reactions.retry": self.retry,
            "reactions.due": self.due,
            "reactions.declared": self.declared,
        }

    async def declared(self, arguments: Any) -> dict[str, Any]:
        """Return the reactions that this peer's skills declare, and those of all known hosts."""
        terms = self._core.tasks.reaction_terms
        return dict(msgspec.to_builtins({"here": terms(is_own=True), "mesh": terms(is_own=False)}))

    async def reactions(self, arguments: Any) -> dict[str, Any]:
        """Return a row for each reaction."""
        shares, missing = await self._shares()
        rows = [_row(shares[name].values()) for name in sorted(shares)]
        for row in [row for row in rows if row["last_missed"]]:
            if row["reaction"] in self._core.tasks.features.reactions.joins():
                row["last_missed"]["is_join"] = True
        return {"reactions": rows, "unavailable": missing}

    async def due(self, arguments: Any) -> dict[str, Any]:
        """Return the reactions that have yet to begin a task for some keys, and why."""
        due, missing = await list_due(self._leaders, checked(arguments, _Due).keys)
        return {"due": due, "unavailable": missing}

    async def remove(self, arguments: Any) -> dict[str, Any]:
        """Remove a reaction, and return it as it was."""
        name = checked(arguments, _Remove).reaction
        shares = await self._find(name)
        for partition, share in shares.items():
            request = RemoveReaction(name, share.progress.number)
            await self._leaders.ask(partition, request, ShareList, is_write=True)
        return _row(shares.values())

    async def retry(self, arguments: Any) -> dict[str, Any]:
        """Return a page of a reaction's failed entries, and requeue those without a dead letter.

        An entry that cannot be retried is listed with the reason. A dry run requeues nothing.
        """
        asked = checked(arguments, _Retry)
        if asked.after is None:
            share, *_ = (await self._find(asked.reaction)).values()
            asked.after = (share.names[0], 0, "")
        origin, first, key = asked.after
        for partition in range(first, await self._leaders.count()):
            request = RetryFailed(origin, key if partition == first else "", asked.dry_run)
            page = await self._leaders.ask(
                partition, request, FailedPage, is_write=not asked.dry_run
            )
            if entries := [msgspec.structs.asdict(each) for each in page.entries]:
                return {"entries": entries, "next": (origin, partition, entries[-1]["key"])}
        return {"entries": [], "next": None}

    async def await_starts(self) -> str | None:
        """Wait until every partition has stored the reactions that have ``start="now"``.

        Return None, or a warning if one of them may not have started.
        """
        declared = self._core.tasks.reaction_terms(is_own=False)
        names = tuple(terms.name for terms in declared if terms.start == "now")
        if not names:
            return None
        try:
            for partition in range(await self._leaders.count()):
                await self._leaders.ask(partition, AwaitReactions(names), ShareList, is_write=False)
        except Refused as refused:
            return f"the reaction {names[0]} may not have started: {refused.message}"
        return None

    async def _find(self, name: str) -> dict[int, ShareView]:
        shares, missing = await self._shares()
        if missing:
            raise unavailable(f"partition {missing[0]}", "its leader has not answered")
        if name not in shares:
            text = f"there is no reaction {name!r}; `mesh reactions` lists them"
            raise Refused("UnknownReaction", text)
        return shares[name]

    async def _shares(self) -> tuple[dict[str, dict[int, ShareView]], list[int]]:
        """Return the shares by name and partition, and the partitions that have not answered."""
        lists, missing = await self._leaders.ask_each(ListReactions(), ShareList)
        shares: dict[str, dict[int, ShareView]] = {}
        for partition, each in lists.items():
            for share in each.shares:
                shares.setdefault(share.name, {})[partition] = share
        return shares, missing


def _row(shares: Collection[ShareView]) -> dict[str, Any]:
    first, counts = next(iter(shares)), [share.progress for share in shares]
    started = sum(each.started for each in counts)
    entries = [share.history.failed if share.history else 0 for share in shares]
    histories = [share.history for share in shares if share.history]
    last = max((each.last_missed for each in histories if each.last_missed), default=None)
    stalled = next((share.stalled for share in shares if share.stalled), None)
    if len({share.names[0] for share in shares if share.progress.number}) > 1:
        stalled = (
            "a partition has missed one of its renames, so some keys are handled twice or never; "
            'replace it by a reaction with a new name and start="now"'
        )
    waiting = sum(each.waiting for each in histories)
    waits = sorted((it for share in shares for it in share.waits), key=lambda it: it.until_ms)
    return {
        "reaction": first.name,
        "prefix": first.prefix,
        "pending": started
        + waiting
        + sum(share.progress.queued + share.undecided for share in shares),
        "failed": sum(max(each.failed, n) for each, n in zip(counts, entries, strict=True)),
        "skill": first.progress.skill,
        "in_flight": started,
        "done": sum(each.done for each in counts),
        "scanning": any(share.is_scanning for share in shares),
        "stalled": stalled,
        "failed_entries": sum(entries),
        "former_names": [name for name in first.names if name != first.name],
        "missed": sum(each.missed for each in histories),
        "last_missed": last and {"time": last[0] / 1000, "key": last[1], "rival": last[2]},
        **_dropped(histories, "expired"),
        **_dropped(histories, "yielded"),
        **_dropped(histories, "incomplete"),
        "waiting": waiting,
        "waits": [_wait_row(each) for each in waits[:WAITS_SHOWN]],
        "warning": next((share.warning for share in shares if share.warning), None),
    }


def _wait_row(wait: WaitView) -> dict[str, Any]:
    return {
        "key": wait.key,
        "until": wait.until_ms / 1000,
        "parts": list(wait.parts),
        "missing": list(wait.missing),
        "lacks": wait.lacks,
    }


def _dropped(histories: list[ShareHistory], kind: DropKind) -> dict[str, Any]:
    counts = [each.dropped[kind] for each in histories if kind in each.dropped]
    last = max((each[1:] for each in counts), default=None)
    return {
        kind: sum(each[0] for each in counts),
        f"last_{kind}": last and {"time": last[0] / 1000, "key": last[1]},
    }


async def list_due(
    leaders: LeaderClient, keys: list[str]
) -> tuple[list[dict[str, str]], list[int]]:
    """Return the reactions that have no task for some keys yet, and the silent partitions."""
    rows, missing = [], set[int]()
    for start in range(0, len(keys), DUE_KEYS_LIMIT):
        request = ListDue(tuple(keys[start : start + DUE_KEYS_LIMIT]))
        lists, silent = await leaders.ask_each(request, DueList)
        rows += [entry for each in lists.values() for entry in each.entries]
        missing.update(silent)
    due = [{"key": key, "reaction": name, "why": why} for key, name, why in sorted(rows)]
    return due, sorted(missing)
