"""Brings the crew's items in line with one host's backlog, without undoing another host's edits.

This is a three-way merge of the file, the items in the mesh, and the file as this host last read
it. A host applies only what has changed in its own file. A host that has never read the file only
adds the items that the mesh has never had, and cancels the issues that its file shows as closed.

A list that has just been fetched cannot be an older file. So it alone says which items there are.
"""

import graphlib
from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from mesh.crew.records import Item, digest
from mesh.external_programs.changes import listed


class Edits(NamedTuple):
    """The result of a merge.

    Attributes:
        items: The items that have to be written, each after its predecessors. A run may see them
            one by one, and takes an unknown predecessor for done.
        read: What this host has to remember of its file.
        notices: What has been revised or cancelled, and where the hosts differ.
    """

    items: list[Item]
    read: dict[str, str]
    notices: list[str]


def digest_of(item: Item) -> str:
    """Return what a host remembers of an item in its file."""
    return digest(item.title, item.text, *item.after)[:16]


def merge_edits(
    file: Sequence[Item],
    shared: Mapping[str, Item],
    read: Mapping[str, str] | None,
    *,
    is_fetched: bool = False,
    closed: Collection[str] = (),
    kept: Collection[str] = (),
    unlisted: Collection[str] = (),
) -> Edits:
    """Merge a file's items into the crew's.

    Args:
        file: The file's open items.
        shared: The crew's items.
        read: What the last merge has returned, if there was one.
        is_fetched: Whether `refresh` has just written the file.
        closed: The issues that it shows as closed.
        kept: All ids that it has, also for items that are done. Those have not been renamed.
        unlisted: The missing items that may be on a further page. They wait, and are not removed.
    """
    if is_fetched:
        read = {id: "" if it.is_removed else (read or {}).get(id, "") for id, it in shared.items()}
    written = {item.id: digest_of(item) for item in file}
    items, differing = {}, []
    for position, item in enumerate(file):
        known = shared.get(item.id)
        is_edited_here = read is not None and read.get(item.id) != written[item.id]
        if known is None:
            items[item.id] = replace(item, position=position)
        elif is_edited_here or (not known.is_removed and digest_of(known) == written[item.id]):
            items[item.id] = replace(
                item, position=position, former_id=known.former_id, request=known.request
            )
        else:
            differing.append(item.id)
    absent = [item for item in shared.values() if not item.is_removed and item.id not in written]
    left = closed if read is None else read
    differing += [item.id for item in absent if item.id not in left]
    removed = [item for item in absent if item.id in left and item.id not in unlisted]
    waiting = [item for item in absent if item.id in left and item.id in unlisted]
    former = {it.text_digest: it.id for it in removed if it.text.strip() and it.id not in kept}
    for item in [item for item in items.values() if item.id not in shared and not item.is_numbered]:
        items[item.id] = replace(item, former_id=former.pop(item.text_digest, ""))
    items |= {item.id: replace(item, is_removed=True) for item in removed}
    items |= {item.id: replace(item, is_unlisted=True) for item in waiting}
    notices = []
    if differing:
        notices.append(
            f"this host's backlog differs from the crew's in {listed(differing)}. The crew's "
            "stays: pull the other host's file, or edit those items here to overrule it"
        )
    order = graphlib.TopologicalSorter({item.id: item.after for item in file}).static_order()
    ids = dict.fromkeys([*order, *items])
    changed = [items[id] for id in ids if id in items and items[id] != shared.get(id)]
    return Edits(changed, written | {item.id: "" for item in waiting}, notices)
