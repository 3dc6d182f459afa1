"""Tracks which recorded answers a failure may be blamed on, so that a retry asks for new ones.

An answer comes from a model or a person. It is *pending* until something durable depends on it: a
tool call, a step or a later question. Only pending answers are ever rejected, so no record
outlives the answer that it was made from. `mesh.integrations.durable.runs` records rejections.
"""

from contextvars import ContextVar
from typing import NamedTuple

from mesh.agent.workflow.step_positions import Branch
from mesh.integrations.durable.failures import causes_of, is_transient, status_of
from mesh.local.errors import MeshError
from mesh.local.messages import KeptStep

UNUSABLE_VALUE = (ValueError, TypeError, LookupError, AttributeError, AssertionError)
"""What code raises when it is given a value that it cannot use."""


class _Pending(NamedTuple):
    id: str
    steps: int
    """How many steps its lane had begun when it arrived."""
    is_of_person: bool


class Blame(NamedTuple):
    """The pending answers of the lane in which an error was raised."""

    error: BaseException
    lane: Branch
    answers: list[str]


class Answers:
    """The answers of one run of a framework, and of the runs within it, in one attempt.

    Attributes:
        rejected: the error that each rejected answer led to, by the answer's id.
        blamed: the errors so far that an answer may have caused.
        received: the requests of this attempt by place, for a node that runs a second time.
        latest: the place of each lane's latest request.
        running: the lanes of the model requests and tool calls that are running now.
        approved: the names of the tool calls that people have approved.
    """

    def __init__(self) -> None:
        self.rejected: dict[str, str] = {}
        self.blamed: list[Blame] = []
        self.received: dict[str, KeptStep] = {}
        self.latest: dict[Branch, str] = {}
        self.running: set[Branch] = set()
        self.approved: set[str] = set()
        self._pending: dict[Branch, list[_Pending]] = {}

    def add(self, lane: Branch, id: str, *, is_of_person: bool = False) -> None:
        """Notes that the code in a lane was given an answer."""
        self._pending.setdefault(lane, []).append(_Pending(id, lane.count, is_of_person))

    def settle(self, lane: Branch, *, only_latest: bool = False) -> None:
        """Marks a lane's pending answers as final, because recorded work now depends on them."""
        pending = self._pending.pop(lane, [])
        if only_latest:
            self._pending[lane] = pending[:-1]

    def blame(self, lane: Branch, error: BaseException) -> None:
        """Blames an error on a lane's pending answers, unless it is known to have another cause."""
        if any(isinstance(each, MeshError) or status_of(each) for each in causes_of(error)):
            return
        pending = [each for each in self._pending.get(lane, ()) if each.steps == lane.count]
        suspects = [each.id for each in pending if not each.is_of_person]
        if not suspects and isinstance(error, UNUSABLE_VALUE):
            suspects = [each.id for each in pending]
        if suspects and not is_transient(error):
            self.blamed.append(Blame(error, lane, suspects))


ANSWERS: ContextVar[Answers | None] = ContextVar("mesh_answers", default=None)


def current_answers() -> Answers:
    """Returns the `Answers` of the current framework run, or a throwaway one outside a run."""
    return ANSWERS.get() or Answers()
