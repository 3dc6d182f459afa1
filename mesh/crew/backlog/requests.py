"""Tells whether an open item is the request that has landed, or a new one. It does no I/O.

An id and a text can be asked for more than once: an issue is reopened, or a checkbox has the words
of a ticked one. Such an item gets a `Request` that follows the earlier landing. That gives it
another digest, so no earlier trailer, acceptance or review counts for it.

    since its landing, the item                                   it is
    has got a ticked twin, or its tracker shows a reopening       new work
    has been in every version, or its tracker shows no change     the request that has landed
    was missing only from commits that HEAD does not have         the request that has landed
    has left the backlog and returned, or may have                in doubt, and waits for a person

An edit of a title alone gives the item another digest too, as an edit of its text would, unless it
is a mere renaming. It is none if the item has no text, or if only the title's symbols differ.

Invariants:
    crew-present-request: an item that is known to have left the backlog since it landed counts as
        landed only if its tracker or git shows that it has not been asked for again.
    crew-sure-request: without a person's order, work that has landed is paid for again only if the
        backlog shows a new request.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from itertools import product
from typing import Protocol

from msgspec.structs import replace

from mesh.crew.backlog.drafts import Signs
from mesh.crew.backlog.reading import Backlog
from mesh.crew.ids import slug
from mesh.crew.orders import ORDERS_LIMIT
from mesh.crew.records import Item, Order, Request

RETURNED = "it has left the backlog and returned"
TWINNED = "the backlog also has it as done"
REOPENED = "its issue has been reopened at some time"
TOUCHED = "its issue has changed and is open, although the base has that commit"
REPLACED = "the backlog is another file of the same name"


class Past(Protocol):
    """What git knows about a backlog. Its times are seconds since the epoch."""

    @property
    def is_committed(self) -> bool:
        """Whether the file is as HEAD has it."""

    @property
    def edited_at(self) -> float:
        """The time of the latest of HEAD's versions of the file, or 0."""

    def landed(self, id: str) -> Mapping[str, str]:
        """Return an id's commits by their digests, the newest first."""

    def digests(self, id: str) -> Sequence[str]:
        """Return those digests, together with the reverted ones."""

    def has_lapsed(self, id: str, ticked: int, commit: str, since: float) -> bool:
        """Return whether HEAD has a version without an open item, or with fewer twins of it.

        Only those count that are later than both a commit and a time.
        """

    def merged_at(self, id: str, digest: str) -> float | None:
        """Return the time of the base's commit for a landing, or None if the base has none."""


@dataclass(frozen=True)
class Requests:
    """One version of a backlog, with all that bears on its items' requests.

    Attributes:
        stored: The crew's items before this version.
        orders: Their orders.
        remembered: The requests as this host has last seen them. They may be out of date, so they
            only raise doubts, and only about items that the mesh has lost.
        is_fetched: Whether `refresh` has just written the file.
        is_replaced: Whether the file is another one than in this host's last run.
    """

    file: Backlog
    past: Past
    stored: Mapping[str, Item]
    orders: Mapping[str, Sequence[Order]] = field(default_factory=dict)
    remembered: Mapping[str, Request] = field(default_factory=dict)
    is_fetched: bool = False
    is_replaced: bool = False

    def added_to(self, edited: Sequence[Item]) -> list[Item]:
        """Return the items to write, given those that the version's merge has changed."""
        items = {it.id: it for it in edited}
        items |= {id: it for id, it in self.stored.items() if id not in items}
        texts, written = {it.id: it.text for it in self.file.items}, []
        landed: dict[str, list[str]] = {}
        for id in dict.fromkeys([*self.file.signs, *self.stored]):
            for digest in self.past.landed(id):
                landed.setdefault(digest, []).append(id)
        for id, item in items.items():
            request = item.request
            if not _is_listed(item):
                request = self._after_leaving(item)
            elif texts.get(id) == item.text:  # Otherwise this host has an older file.
                request = self._present(item)
                if _is_reworded(self.stored.get(id), item):
                    request = replace(request, title=item.title)
                if self._is_copy(item, landed.get(item.text_digest, ())):
                    request = replace(request, is_copy=True)
            if (changed := replace(item, request=request)) != self.stored.get(id):
                written.append(changed)
        return written

    def _after_leaving(self, item: Item) -> Request | None:
        """Note how an item has left. If a commit has removed it, git's history is the witness."""
        if (request := item.request) is None:
            return None
        if item.id in self.file.closed:
            updated = self.file.signs[item.id].updated
            is_older = 0 < updated < request.updated
            return request if is_older else replace(request, left="closed", updated=updated)
        if not self.past.is_committed and _is_listed(self.stored.get(item.id)):
            return replace(request, left="missing")
        return request

    def _present(self, item: Item) -> Request:
        """Return the request of an open item."""
        past, signs = self.past, self.file.signs[item.id]
        request, landed = item.request or self._recovered(item), past.landed(item.id)
        if 0 < signs.updated < request.updated:  # Another host has fetched a later list.
            return request
        is_new = item.request is not None and self._is_new(request, signs)
        if request.has_landed(landed) or (landed and self._is_settled(item)):
            digest, commit = next(iter(landed.items()))
            doubt = "" if is_new else self._doubt(item, request, digest, commit)
            if is_new or doubt:
                number = request.number + 1 if request.follows == digest else 0
                request = replace(
                    request, follows=digest, number=number, doubt=doubt, since=past.edited_at
                )
        elif request.follows:
            request = replace(
                request,
                doubt=request.doubt * (not is_new),
                since=max(request.since, past.edited_at),
            )
        # An older commit has fewer twins too, and the way back from it must not look like news.
        ticked = max(request.ticked, signs.ticked) if past.is_committed else signs.ticked
        return replace(
            request, left="", ticked=ticked, most_ticked=max(request.most_ticked, ticked),
            is_reopened=request.is_reopened or signs.is_reopened,
            updated=max(request.updated, signs.updated),
        )  # fmt: skip

    def _recovered(self, item: Item) -> Request:
        """Return the latest request for an item's text that git has a trailer for, or the first."""
        digests = self.past.digests(item.id)
        for place, digest in enumerate(digests):
            later = product(digests[place + 1 :], range(ORDERS_LIMIT + 1))
            for (follows, number), title in product([("", 0), *later], ("", item.title)):
                request = Request(follows, number, title=title)
                if request.digest(item.text_digest) == digest:
                    return request
        return Request()

    def _is_settled(self, item: Item) -> bool:
        """Return whether a person has said that an item needs no further commit."""
        empty = [it for it in self.orders.get(item.id, ()) if not (it.note or it.tree)]
        return any(it.text_digest == item.text_digest for it in empty)

    def _is_new(self, seen: Request, signs: Signs) -> bool:
        """Return whether the file shows a new request in a way that no older version could."""
        if signs.ticked > seen.most_ticked:
            return True
        if signs.is_reopened and not seen.is_reopened and (seen.left or seen.is_reopened is False):
            return True
        is_later = signs.updated > seen.updated > 0 or (self.is_fetched and not signs.updated)
        return seen.left == "closed" and is_later and signs.is_reopened is not False

    def _doubt(self, item: Item, seen: Request, digest: str, commit: str) -> str:
        """Return why an item that has landed may have been asked for again, or ""."""
        signs, earlier = self.file.signs[item.id], self.stored.get(item.id)
        is_untouched = 0 < signs.updated == seen.updated and seen.left != "closed"
        if signs.is_reopened is False or is_untouched:
            return ""
        if signs.is_reopened and not seen.is_reopened:
            return REOPENED
        if signs.ticked > seen.ticked:
            return TWINNED
        if self.is_replaced and not item.is_numbered:
            return REPLACED
        if earlier is None:
            lost = self.remembered.get(item.id, Request())
            has_left = bool(lost.left) or lost.follows == digest
        else:  # Release 0.7 has not noted how an item has left.
            has_left = not _is_listed(earlier) if item.request is None else bool(seen.left)
        if has_left or self.past.has_lapsed(item.id, signs.ticked, commit, seen.since):
            return RETURNED
        merged = self.past.merged_at(item.id, digest) if signs.updated else None
        return TOUCHED * (merged is not None and signs.updated > merged)

    def _is_copy(self, item: Item, others: Sequence[str]) -> bool:
        """Return whether an item has stood beside one of the ids that have landed with its text."""
        stored = self.stored
        if item.former_id:
            former = stored.get(item.former_id)
            if former is None or former.request is None or self.past.landed(former.id):
                return False
            return former.request.is_copy
        was_listed = _is_listed(stored.get(item.id))
        return bool(item.text.strip()) and any(
            other in self.file.signs or (was_listed and _is_listed(stored.get(other)))
            for other in others
            if other != item.id
        )


def _is_reworded(before: Item | None, item: Item) -> bool:
    """Return whether an item asks for something else by its title alone."""
    if before is None or before.title.casefold().split() == item.title.casefold().split():
        return False
    return not item.text.strip() or slug(before.title) == slug(item.title)


def _is_listed(item: Item | None) -> bool:
    return item is not None and not (item.is_removed or item.is_unlisted)
