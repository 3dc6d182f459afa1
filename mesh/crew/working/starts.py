"""Makes the files that an attempt starts from: the branch, with the item's change so far on it."""

from mesh.crew.host import Host
from mesh.crew.records import Item, Snapshot
from mesh.crew.repository import Merge
from mesh.crew.working.intake import snapshot_of


def start_of(host: Host, item: Item, earlier: Snapshot | None, tree: str) -> tuple[Snapshot, Merge]:
    """Return an item's start, and the merge that has made it. `tree` is that of `earlier`.

    A change that merges the base stays a merge, until the item's branch has that commit.
    """
    repository, own = host.repository, host.branch.bases(item)
    onto = repository.joined(own)
    if earlier is not None:
        (taken, bases), contents = earlier.sides(item.id), earlier.contents
        merged = repository.carry(taken, bases, tree, onto)
    elif item.merge is not None:
        host.obtain([taken := item.merge.commit])
        merged, contents = repository.join([taken, *own])[1], []
    else:
        return Snapshot(own), Merge("")
    if taken and item.merge is None and repository.contains(own, [taken]):
        taken = ""
    tree = repository.annotated(merged, onto, host.settings.folder, is_committed=earlier is None)
    return snapshot_of(host, item.id, taken, own, tree, contents), merged
