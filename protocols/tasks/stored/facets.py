"""The ranges of the index in which lists find paged-out tasks."""

from hashlib import blake2b
from typing import NamedTuple

from protocols.tasks.ids import drawn_hint
from protocols.tasks.messages import Selection
from protocols.tasks.replication import index
from protocols.wire import encode


class Kind(NamedTuple):
    """What the tasks in one range of `index.BY_STATE` have in common."""

    state: str
    is_root: bool
    is_workflow: bool
    skill: str

    @classmethod
    def of_range(cls, range_: bytes) -> "Kind":
        """Return the kind that a range stands for."""
        state, _, rest = range_.removeprefix(index.BY_STATE).decode(errors="replace").partition(" ")
        return cls(state, rest[:1] == "1", rest[1:2] == "1", rest[2:])

    def range(self) -> bytes:
        """Return the range that lists the tasks of this kind."""
        said = f"{self.state} {self.is_root:d}{self.is_workflow:d}{self.skill}"
        return index.BY_STATE + said.encode()


def facet(*words: str) -> bytes:
    """Return the range that lists the tasks with a key, a tag, a principal or warnings."""
    digest = blake2b(encode(words), digest_size=8, person=b"mesh facet").hexdigest()
    return index.LISTED + words[0][0].encode() + digest.encode()


def narrowest_facet(only: Selection) -> bytes:
    """Return a range that lists all tasks of a selection, or b"" if it has to go by their kinds."""
    if only.key and not drawn_hint(only.key):
        return facet("key", only.key)
    if only.tags:
        return facet("tag", *only.tags[0])
    if only.warned:
        return facet("warned")
    return facet("principal", only.principal) if only.principal else b""


def children_range(parent: str) -> bytes:
    """Return the range that lists the paged-out children of a task."""
    return index.CHILDREN + parent.encode()
