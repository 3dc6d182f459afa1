"""Which steps a redrive has to make anew: those whose failure ended the run, and no others.

Every error that comes from a record is remembered with its place. When the handler ends with an
error, the steps behind that error are its causes, together with what their failure cancelled. A
failure that the handler caught is no cause. If the handler did something because of a cause, such
as undoing a booking, a redrive would count the undone work as done, and has to be refused.
"""

import sys
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from mesh.agent.failures.error_text import CHAIN_LIMIT
from mesh.agent.workflow.step_positions import Branch
from mesh.local.errors import MeshError

CAUSES_LIMIT = 50_000
"""A history has no more steps than this before its undo steps, so the causes fit."""
TIMEOUTS = (("builtins", "TimeoutError"), ("trio", "TooSlowError"))
"""What the event loops raise when a time limit is over, by module and name."""


class Failure(NamedTuple):
    """Steps whose end a branch was shown as an error, after so many `Deed`s of the attempt."""

    places: Sequence[str]
    branches: frozenset[Branch]
    deeds: int


class Deed(NamedTuple):
    """A branch began a step or cancelled some; `effect` names a step that changes something."""

    places: Sequence[str]
    branch: Branch
    effect: str


class FailureCauses:
    """The failures that one attempt has shown its handler, and what the handler did afterwards."""

    def __init__(self) -> None:
        self._failures: dict[int, tuple[BaseException, list[Failure]]] = {}
        self._timeout: Failure | None = None
        self._suspects: list[Failure] = []
        self._outer = sys.exception()
        self.deeds: list[Deed] = []
        """All since the first failure."""

    def note(self, places: Sequence[str], branch: Branch, effect: str = "") -> None:
        """A branch begins a step or a task, or has cancelled some steps."""
        handled = sys.exception()
        is_new = isinstance(handled, Exception) and handled is not self._outer
        if handled is not None and is_new and not any(self._behind(handled)):
            # The handler deals with an error of its own, which a fix of its code may take away.
            failure = Failure((), frozenset(branch.lineage()), len(self.deeds))
            self._failures[id(handled)] = (handled, [failure])
        if self._failures or self._suspects or self._timeout is not None:
            self.deeds.append(Deed(places, branch, effect))

    def reopen(self, task: Branch) -> None:
        """A task is cancelled, so what it does from now on follows from what its creator saw."""
        task.opened_at = len(self.deeds) + 1

    def blame(
        self,
        error: BaseException,
        place: str,
        branches: Iterable[Branch],
        *,
        with_inner: bool = False,
    ) -> None:
        """An error stands for the end of a step, and is raised in these branches.

        `with_inner` keeps the steps inside that one, such as a tool's request, that it came from.
        """
        inner = [each for each, is_certain in self._behind(error) if is_certain and with_inner]
        failure = Failure((place,), frozenset(branches), len(self.deeds))
        self._failures[id(error)] = (error, [*inner, failure])

    def suspect(self, places: Sequence[str], branches: Iterable[Branch]) -> None:
        """A vote lacks answers, or a read is stale. It causes any error before the next effect."""
        self._suspects.append(Failure(places, frozenset(branches), len(self.deeds)))

    def join(self, error: BaseException, others: Iterable[BaseException]) -> None:
        """An error is raised in place of several, of which the handler sees no other."""
        joined = [failure for each in (error, *others) for failure, _ in self._behind(each)]
        if joined:
            self._failures[id(error)] = (error, joined)

    def timed_out(self, places: Sequence[str], branch: Branch) -> None:
        """A time limit of the event loop is over in a branch, or has cancelled steps there."""
        before = self._timeout
        if before is None or before.deeds != len(self.deeds):
            before = Failure((), frozenset(), len(self.deeds))
        branches = before.branches.union(branch.lineage())
        self._timeout = Failure((*before.places, *places), branches, before.deeds)

    def cancelled(self, places: Sequence[str], branch: Branch) -> None:
        """The event loop has cancelled steps of a branch, perhaps for the newest time limit."""
        if self._timeout is not None and self._timeout.deeds == len(self.deeds):
            self.timed_out(places, branch)
        else:
            self.note(places, branch)

    def of(self, error: BaseException) -> tuple[list[str], str]:
        """The places to make anew for the error that ended the handler, or why that is unsafe."""
        places: dict[str, None] = {}
        after: dict[Branch, int] = {}
        suspects = [(each, False) for each in self._suspects]
        for failure, is_certain in (*self._behind(error), *suspects):
            reached = dict.fromkeys(failure.branches, failure.deeds)
            is_cause = is_certain or not failure.places
            if is_cause or not any(deed.effect for deed in self._deeds_after(reached)):
                places |= dict.fromkeys(failure.places)
                after |= {
                    each: min(failure.deeds, after.get(each, failure.deeds)) for each in reached
                }
        for deed in self._deeds_after(after):
            if deed.effect:
                return [], (
                    f"after the failure that ended the run, its handler went on to {deed.effect} "
                    f"(place {deed.places[0]}), which may have undone its work, so continuing "
                    "could give a wrong result: submit it as a new task"
                )
            places |= dict.fromkeys(deed.places)
        return list(places)[:CAUSES_LIMIT], ""

    def on_record(self, error: BaseException) -> list[str]:
        """The steps from whose ends an error follows, so that a replay raises it again."""
        certain = (failure for failure, is_certain in self._behind(error) if is_certain)
        return [place for failure in certain for place in failure.places]

    def _deeds_after(self, after: dict[Branch, int]) -> Iterator[Deed]:
        """What these branches did from so many deeds on, also in branches that they then opened."""
        for index in range(min(after.values(), default=len(self.deeds)), len(self.deeds)):
            since = index
            for branch in self.deeds[index].branch.lineage():
                if branch in after:
                    if since >= after[branch]:
                        yield self.deeds[index]
                    break
                since = branch.opened_at - 1

    def _behind(self, error: BaseException) -> Iterator[tuple[Failure, bool]]:
        """The failures nearest to an error, and whether each is certain to be why it was raised.

        An error that is merely raised while another is handled may be a bug in the handling code.
        """
        waiting = [(error, True)]
        for _ in range(CHAIN_LIMIT * CHAIN_LIMIT):
            if not waiting:
                return
            each, is_certain = waiting.pop()
            if id(each) in self._failures:
                yield from ((failure, is_certain) for failure in self._failures[id(each)][1])
            elif (
                self._timeout is not None
                and (type(each).__module__, type(each).__name__) in TIMEOUTS
            ):
                yield self._timeout, is_certain
            elif isinstance(each, BaseExceptionGroup):
                waiting += [(member, is_certain) for member in each.exceptions]
            elif each.__cause__ is not None:
                waiting.append((each.__cause__, is_certain))
            elif each.__context__ is not None:
                waiting.append((each.__context__, is_certain and isinstance(each, MeshError)))
