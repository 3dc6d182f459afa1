"""What a handler may say about its end, besides returning a value."""

from typing import Any, Generic, TypeVar

from mesh.local.errors import MeshError
from mesh.local.options import checked_seconds

T = TypeVar("T")
ASKED_PAUSE = "__mesh_asked_pause__"
"""Holds the seconds of a `RetryAfter` on a framework's error, which has to keep its own class."""


class NoRetry(MeshError):
    """Raise this in a handler to fail the task without a retry, on this peer or any other."""


class RetryAfter(MeshError):
    """Raise this in a handler or a step to be retried after at least `seconds` seconds.

    Use it, for example, when a service answers with HTTP status 429 or 503.
    """

    def __init__(self, seconds: float, message: str = "") -> None:
        super().__init__(message or f"to be tried again in {seconds:g} s")
        self.seconds = checked_seconds("seconds", seconds)


class StepFailed(MeshError):
    """A workflow step ended without a result. Every replay raises the same error again.

    Attributes:
        step: The step's label, such as a function's name or the first words of a question.
        kind: The name of the function's exception, or of another reason for the failure.
        message: The error's message, with the end of its traceback.
    """

    def __init__(self, step: str, kind: str, message: str) -> None:
        first_line = message.partition("\n")[0]
        super().__init__(f"{step}: {kind}: {first_line}" if first_line else f"{step}: {kind}")
        self.step = step
        self.kind = kind
        self.message = message


class Unanswered(StepFailed, TimeoutError):
    """No answer to a question, or no message, arrived before the timeout."""


class OutcomeUnknown(MeshError):
    """A step that must not run twice was started, and it is not known how it ended.

    Check whether the step took effect, and continue accordingly. Every replay raises the same error
    again.

    Attributes:
        step: The name of the step.
        key: The step's idempotency key.
    """

    def __init__(self, step: str, key: str = "") -> None:
        super().__init__(
            f"{step} was begun, nobody knows how it ended, and it is marked as not repeatable: "
            f"see by its idempotency key {key} whether it was done"
        )
        self.step = step
        self.key = key


class WorkflowChanged(MeshError):
    """A workflow's code requests steps that differ from those in the run's history."""


class GoOn:
    """What `Context.go_on` makes: the workflow begins again, with this state and no history."""

    __slots__ = ("state", "version")

    def __init__(self, state: Any, version: str = "") -> None:
        self.state = state
        self.version = version


class Cancelled(MeshError):
    """Raised by the context of a handler whose attempt is being stopped or suspended."""


class Result(Generic[T]):
    """A value with the handler's confidence in it, from 0 to 1."""

    __slots__ = ("confidence", "value")

    def __init__(self, value: T, confidence: float | None = None) -> None:
        if confidence is not None and not 0 <= confidence <= 1:
            raise ValueError(f"confidence {confidence} is not between 0 and 1")
        self.value = value
        self.confidence = confidence

    def __repr__(self) -> str:
        return f"Result({self.value!r}, confidence={self.confidence})"

    def __eq__(self, other: object) -> bool:
        """Whether both are the same."""
        if type(other) is not Result:
            return NotImplemented
        return bool(self.value == other.value) and self.confidence == other.confidence

    def __hash__(self) -> int:
        """By the confidence: the value may have none."""
        return hash(self.confidence)


class Missing:
    """A failed call in a `Partial`, with its `index` in the list and its `error`."""

    __slots__ = ("error", "index")

    def __init__(self, index: int, error: Exception) -> None:
        self.index = index
        self.error = error

    def __eq__(self, other: object) -> bool:
        """Whether the same child is missing for the same reason."""
        if type(other) is not Missing:
            return NotImplemented
        return (self.index, self.error) == (other.index, other.error)

    def __hash__(self) -> int:
        """By the index."""
        return hash(self.index)

    def __repr__(self) -> str:
        return f"Missing(index={self.index}, error={self.error!r})"


class Partial(list[Any]):
    """The list that `Context.gather` returns, with None in the place of each failed call.

    Its `missing` attribute has a `Missing` for each of those calls.
    """

    def __init__(self, values: list[Any], missing: list[Missing]) -> None:
        super().__init__(values)
        self.missing = missing
