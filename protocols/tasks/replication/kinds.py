"""The kinds of paged-out tasks, each of which has its own list in the index."""

from typing import NamedTuple

from protocols.tasks.replication import index
from protocols.tasks.state.people import PEOPLE
from protocols.tasks.state.task import SETTLED, Task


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

    @classmethod
    def of_task(cls, task: Task) -> "Kind":
        """Return the kind of a task."""
        envelope = task.envelope
        is_workflow = envelope.is_workflow and envelope.skill != PEOPLE
        return cls(task.state, not envelope.parent, is_workflow, envelope.skill)

    @property
    def has_ended(self) -> bool:
        """Whether these tasks have ended."""
        return self.state in SETTLED

    def range(self) -> bytes:
        """Return the range that lists the tasks of this kind."""
        said = f"{self.state} {self.is_root:d}{self.is_workflow:d}{self.skill}"
        return index.BY_STATE + said.encode()
