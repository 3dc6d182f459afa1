"""The errors of `@task` calls that their callers have caught.

LangGraph runs a failed call again whenever its caller runs again. A caller that had caught the
error and gone on, say with another way to pay, might then go the first way as well. So the error is
recorded and raised again.

When the caller itself fails, its failed calls are to run again. Only if the error of one of them
has ended it, those that had failed before that one was made count as caught, and stay on record.

A cleanup is a call that a caller makes while it handles the error that then ends it. The next
execution may well not make it, so no other call continues it.
"""

import math
from itertools import count
from typing import Any

from mesh.agent.failures.error_text import CHAIN_LIMIT


class TaskErrors:
    """The recorded errors of one run. Nodes, entrypoints and calls go by LangGraph's ids.

    Attributes:
        recorded: what `noted_error` has written, by call.
        after_retried: calls that followed a failure which is retried, and may not be made again.
        handling: the error that the caller was handling at a call of this attempt, if any.
    """

    def __init__(self) -> None:
        self.recorded: dict[str, Any] = {}
        self.after_retried: set[str] = set()
        self.handling: dict[str, BaseException] = {}
        self._order = count()
        self._callers: dict[str, str] = {}
        self._made: dict[str, dict[str, int]] = {}
        """By caller: when each of its calls was first made."""
        self._failed: dict[str, dict[str, int]] = {}
        """By caller: when each of its calls has failed."""

    def called(self, caller: str, call: str) -> None:
        """Notes that a caller has made a new `@task` call, or started a new subgraph."""
        self._callers[call] = caller
        self._made.setdefault(caller, {})[call] = next(self._order)

    def calls_of(self, caller: str) -> list[str]:
        """The calls and subgraphs of a caller so far."""
        return list(self._made.get(caller, ()))

    def is_call(self, id: str) -> bool:
        """Returns whether an id belongs to a `@task` call."""
        return id in self._callers

    def failed(self, id: str, details: Any, retried: list[str]) -> None:
        """Notes that a node or call has failed, and that its calls in `retried` will run again."""
        failed = self._failed.get(id, {})
        first = min([failed.pop(call, math.inf) for call in retried], default=math.inf)
        self.after_retried |= {call for call, at in self._made.get(id, {}).items() if at > first}
        for call in retried:
            self.recorded.pop(call, None)
        if id in self._callers:
            self.recorded[id] = details
            self._failed.setdefault(self._callers[id], {})[id] = next(self._order)

    def to_retry(self, id: str, raised: dict[str, Exception]) -> list[str]:
        """The failed calls that run again after their caller has failed with `raised[id]`."""
        behind = _behind(id, raised)
        failed = self._failed.get(id, {})
        causes = [call for call in failed if any(_is_same(raised.get(call), e) for e in behind)]
        since = min([self._made[id][call] for call in causes], default=-1)
        return [call for call, at in failed.items() if at > since]

    def cleanups(self, id: str, raised: dict[str, Exception]) -> list[str]:
        """The calls that a caller has made while it handled `raised[id]`, or a cause of that."""
        behind = _behind(id, raised)
        handled = ((call, self.handling.get(call)) for call in self.calls_of(id))
        return [call for call, error in handled if any(error is each for each in behind)]


def _behind(id: str, raised: dict[str, Exception]) -> list[BaseException]:
    behind: list[BaseException] = [raised[id]]
    for each in behind:
        if len(behind) < CHAIN_LIMIT + len(raised):
            members = each.exceptions if isinstance(each, BaseExceptionGroup) else ()
            behind += filter(None, (each.__cause__ or each.__context__, *members))
    return behind


def _is_same(raised: BaseException | None, seen: BaseException) -> bool:
    # LangGraph hands a caller a copy of a `TimeoutError`.
    is_copy = type(raised) is type(seen) is TimeoutError and str(raised) == str(seen)
    return raised is seen or is_copy
