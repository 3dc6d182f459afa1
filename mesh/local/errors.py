"""The errors that callers of skills can get, in a script or in a handler."""

from collections.abc import Iterable, Mapping
from typing import Any

CATCHING_UP = "CatchingUp"
"""The kind of refusal that tells a client to repeat a blackboard request. Clients do so by
themselves."""


class MeshError(Exception):
    """The base class of the errors that the mesh raises to its users.

    These errors can be pickled and copied, as process pools require. Two errors are equal if they
    have the same class, arguments and attributes.

    Invalid arguments raise `TypeError` or `ValueError` instead. A wait that runs out raises
    `TimeoutError`, and its task continues.
    """

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickles the error's state, because its constructor's arguments may differ from `args`."""
        return _again, (type(self), self.args), vars(self)

    def __eq__(self, other: object) -> bool:
        """Returns whether the other error has the same class, arguments and attributes."""
        if type(other) is not type(self):
            return NotImplemented
        return self.args == other.args and vars(self) == vars(other)

    def __hash__(self) -> int:
        """Returns the hash of the error's message."""
        return hash(str(self))


def _again(kind: type[BaseException], arguments: tuple[Any, ...]) -> BaseException:
    error = kind.__new__(kind)
    error.args = arguments
    return error


class NoPeer(MeshError):
    """No peer of the mesh can be reached.

    No mesh was found, no peer answered when the client was opened, or none has answered for ten
    seconds. Check `mesh peers`, and run `mesh up`. An open client then reconnects by itself. Give
    idempotency keys to tasks that must not run twice.
    """


NOBODY_ANSWERS = (
    "`mesh peers` shows which peers are running; `mesh up` starts those that are missing, and "
    "`mesh resume PEER` resumes a paused one. If `mesh serve` runs the peer, start that, or try "
    "again when it has restarted"
)
"""The advice in an error that says that no peer answers."""
AFTER_REVOCATION = (
    "a revoked peer cannot be started again: use another peer's folder, or run `mesh invite` on an "
    "issuer's host, then `mesh join` into a new folder"
)
NOT_RUNNING, SILENT = "not running", "no answer"
TOO_OLD = (
    "the peer runs release 0.7 or older, and this program needs 0.8 or newer. Stop the peers with "
    "`mesh down`, run `mesh migrate` on each host, and start them from this release"
)


def too_old(peer: str) -> str:
    """Say why a peer of a release that is too old is not used, and what to do."""
    return f"cannot use {peer}: {TOO_OLD}"


def why_not(error: Exception) -> str:
    """Return a few words on why connecting to a peer's socket has failed."""
    if isinstance(error, FileNotFoundError | ConnectionRefusedError):
        return NOT_RUNNING
    if isinstance(error, TimeoutError):
        return SILENT
    return getattr(error, "strerror", None) or str(error) or type(error).__name__


def nobody_answers(problems: Iterable[tuple[str, str]]) -> str:
    """Return the error text for when no peer answers, with the peers grouped by their problem.

    Args:
        problems: Pairs of a peer's name or socket and the reason why it did not answer.
    """
    by_reason: dict[str, list[str]] = {}
    for peer, reason in sorted(problems):
        by_reason.setdefault(reason, []).append(peer)
    if TOO_OLD in by_reason:
        return too_old(by_reason[TOO_OLD][0])
    told = "; ".join(f"{', '.join(peers)}: {reason}" for reason, peers in by_reason.items())
    return f"no peer answers ({told})\n{NOBODY_ANSWERS}"


class ConnectionLost(MeshError):
    """The client's connection is closed, for example because the client itself was closed.

    The tasks continue, and a new client can find them by id.
    """


OUTCOME_UNKNOWN = ("OutcomeUnknown", "Unknown", "Stopped", "Superseded")
"""The kinds of refusal after which the request may have taken effect. The last two end a handler's
open requests."""


class Refused(MeshError):
    """The mesh rejected a request. Nothing has changed, unless `outcome_unknown` is true.

    These are the usual kinds. `Context`, `Memory`, `Board` and `StrongBoard` list their own.

    - `UnknownSkill`, `UnknownPeer`, `UnknownStrategy`: the skill, peer or strategy is not known.
    - `InvalidInput`: the inputs do not fit the skill, or an option is out of range.
    - `SkillConflict`: the caller hosts the skill, and another script hosts it too.
    - `TooLarge`, `TooDeep`: over a limit, which the message names.
    - `KeyConflict`: the key belongs to a task of another skill or input, to a run that was erased
      in the last 24 hours, or to another message.
    - `Unavailable`: the client's peer cannot reach a leader of the task's partition; nothing has
      happened, and `retry_after` says when to try again.
    - `TopicFull`: the events that a subscription lacks fill the topic; nothing was published.
    - `NoSpace`: a peer that would store the task is out of disk space; nothing has happened.
    - `OutcomeUnknown`: the request may have been accepted; a retry with the same key is safe.
    - `UnknownActor`: the actor has no memory and no unfinished turn.
    - `UnknownTask`, `UnknownVerb`: there is no such task; the peer does not know that command.
    - `Stopped`, `Superseded`: a handler's attempt has ended, and its pending request may have taken
      effect.

    Attributes:
        kind: A stable CamelCase error code that scripts may match on, such as ``UnknownSkill``.
        message: What failed, why, and what to try.
        index: The index of the offending input in a batch, or -1.
        retry_after: The number of seconds to wait before a retry, or None if a retry cannot help.
        outcome_unknown: Whether the request may have taken effect. If so, retry it only with the
            same idempotency key. It is true for the kinds in `OUTCOME_UNKNOWN`, and for a message
            or an answer that no leader has confirmed. In that case the kind is ``Unreachable``, or
            the kind with which a retry was refused. It is also true for a cancel that is refused
            as ``Unavailable``.
    """

    def __init__(
        self,
        kind: str,
        message: str,
        index: int = -1,
        retry_after: float | None = None,
        *,
        outcome_unknown: bool = False,
    ) -> None:
        super().__init__(f"{kind}: {message}")
        self.kind = kind
        self.message = message
        self.index = index
        self.retry_after = retry_after
        self.outcome_unknown = outcome_unknown or kind in OUTCOME_UNKNOWN


class _AccessRefused(Refused):
    """A refusal because of the caller's token. Its kind is the name of its class."""

    def __init__(
        self,
        message: str,
        index: int = -1,
        retry_after: float | None = None,
        *,
        outcome_unknown: bool = False,
    ) -> None:
        kind = type(self).__name__
        super().__init__(kind, message, index, retry_after, outcome_unknown=outcome_unknown)


class Unauthorized(_AccessRefused):
    """The token is not valid, has expired or was revoked. Connect again with another one."""


class Forbidden(_AccessRefused):
    """The token is valid, but does not allow this request."""


class RateLimited(_AccessRefused):
    """The access token's rate limit was exceeded. Try again after `retry_after` seconds."""


_ACCESS_ERRORS = {each.__name__: each for each in (Unauthorized, Forbidden, RateLimited)}


def refusal_of(
    kind: str, message: str, index: int = -1, retry_after: float | None = None
) -> Refused:
    """Returns the error for a peer's refusal, in the class of its kind if that has one."""
    if kind in _ACCESS_ERRORS:
        return _ACCESS_ERRORS[kind](message, index, retry_after)
    return Refused(kind, message, index, retry_after)


class BatchRefused(Refused):
    """`Client.submit_many` has stopped, because an input was not accepted.

    `index` is the position of the first such input, and `kind` says why. All inputs before it were
    accepted, and some later ones may have been. To submit the others without submitting any twice,
    call `submit_many` with the inputs that it has not read, and with this error as `resume`. Before
    that you can replace an item of `inputs`, or delete it from both `inputs` and `keys`.

    Attributes:
        reason: Why that input was not accepted. `message` adds its position and the count.
        accepted: The number of tasks that were accepted.
        tasks: For each input that was read, its task's id, or "" if it was not accepted.
        inputs: The inputs that were read but not accepted, starting with the one at `index`.
        keys: Their idempotency keys, which make a retry safe even if `outcome_unknown` is true.
        read: The number of inputs that were taken from the iterable, including those taken by the
            calls that this one resumed.
    """

    def __init__(
        self,
        first: Refused,
        tasks: list[str],
        inputs: list[Mapping[str, Any]],
        keys: list[str],
        read: int | None = None,
    ) -> None:
        self.read = len(tasks) if read is None else read
        self.reason = first.message
        self.accepted = len(tasks) - len(inputs)
        self.tasks = tasks
        self.inputs = inputs
        self.keys = keys
        text = (
            f"input {first.index}: {first.message} (accepted: {self.accepted} of the "
            f"{counted(len(tasks), 'input')} read so far)"
        )
        super().__init__(
            first.kind, text, first.index, first.retry_after, outcome_unknown=first.outcome_unknown
        )


UNREACHABLE = "Unreachable"
"""The kind of refusal for a message or an answer that the peer may have forwarded, but that nobody
has confirmed."""


def may_have_arrived(refused: Refused, *, was_unconfirmed: bool) -> bool:
    """Return whether a message may have been delivered, although its last try was refused.

    Only a leader that has looked for the message's key rules out an unconfirmed earlier try.
    """
    if refused.kind in ("Ended", "MailboxClosed", "KeyConflict"):
        return False
    return was_unconfirmed or refused.kind == UNREACHABLE or refused.outcome_unknown


def with_unknown_outcome(refused: Refused, message: str = "") -> Refused:
    """Return a copy of a refusal, marked to say that the request may have taken effect."""
    text = message or refused.message
    marked = refusal_of(refused.kind, text, refused.index, refused.retry_after)
    marked.outcome_unknown = True
    return marked


class BudgetExceeded(Refused):
    """A budget cannot cover what a handler reserves or spends. The message names the budget."""

    def __init__(self, message: str) -> None:
        super().__init__("BudgetExceeded", message)


class PeerFull(OSError):
    """A peer accepts no more connections for now. Retry after `retry_after` seconds."""

    def __init__(self, message: str, retry_after: float) -> None:
        super().__init__(message)
        self.retry_after = retry_after

    __reduce__ = MeshError.__reduce__


class TokenUnconfirmed(PeerFull):
    """A peer is alive, but refuses a connection until a majority has confirmed its token."""

    def refusal(self) -> Refused:
        """Returns the error for the token's holder."""
        return Refused("Unavailable", str(self), retry_after=self.retry_after)


class PeerLeft(OSError):
    """A peer still answers, but is no longer a member of the mesh."""


def counted(count: int, what: str) -> str:
    """Return a count with its noun in the singular or plural: ``1 attempt``, ``2 attempts``."""
    return f"{count} {what}" if count == 1 else f"{count} {what}s"


class TaskFailed(MeshError):
    """A task ended without a result.

    Its `state` is `failed` (no retry was allowed or could help), `expired` (its deadline passed),
    `cancelled`, `dead` (its retries are used up, it crashed the workers that ran it, or the peer
    that it named is gone), or `done` if the task succeeded but its result could not be read. Its
    `kind` is the name of the exception that the handler raised, or one of these:

    - `InvalidInput`, `InvalidOutput`: inputs or value do not fit the handler's hints; not retried.
    - `NoRetry`: the handler said that trying again cannot help.
    - `Timeout`, `Expired`: an attempt exceeded its timeout; the task exceeded its deadline.
    - `QueueTimeout`: the task did not start within its skill's `max_queue_age`.
    - `Cancelled`: somebody cancelled it, or the task that called it.
    - `WorkerCrashed`, `Killed`, `OutOfMemory`: the worker process crashed; was killed because a
      handler did not stop; exceeded its memory limit.
    - `NotStopped`: an attempt was told to stop, and its worker did not confirm that in time, so the
      handler may still be running.
    - `WorkflowChanged`: a replay differs from the run's history, and the message names both sides.
      Fix the code, and redrive it.
    - `InvalidWorkflow`: a step was never awaited, its result has lost a type that its function does
      not declare, or the code tests what is neither true nor false. Fix the code, and redrive it.
    - `NeverAwaited`: a plain handler dropped a call of `ctx` without awaiting it; not retried.
    - `PoisonTask`: the task crashed workers at two peers, so it is not run again.
    - `OutcomeUnknown`: a step with `repeatable=False`, or a task with `retries=0`, may have had its
      effect. Check that, and redrive it with `repeat`.
    - `CleanupSkipped`: a cancel has skipped a step in `finally`. Register it with `ctx.compensate`,
      and redrive the run.
    - `ExclusiveKeyLost`: a strict workflow lost its exclusive key in an outage, and another task
      may have had it since.
    - `NoBidder`: every host has abstained, is outside `max_cost` or `min_confidence`, or has a
      quote handler that keeps failing or timing out.
    - `TooManyHops`: a reaction or a delivery is beyond the limit of its chain.
    - `PeerGone`: the peer given with `to` has been away for 30 s. A strict workflow's call ends
      like this only if that peer was revoked.
    - `WritesMissing`: the blackboard writes that led to the task have not come in ten minutes. A
      redrive goes on without them.

    If the client has no outcome one second after a task's deadline, it stops waiting and raises
    `TaskFailed` as `expired`, even from `submit`. Then `outcome_unknown` is true if a peer may have
    the task, which may even have succeeded. `task` is empty if no peer has confirmed it, and the
    message names the key with which a retry is safe.

    Attributes:
        task: The task's id.
        state: ``failed``, ``cancelled``, ``expired`` or ``dead``. It is ``done`` if the task
            succeeded but its result could not be read.
        kind: The name of the handler's exception, or another reason, such as ``Timeout``.
        message: The error's message, with the end of its traceback.
        attempts: The number of attempts that were made.
        outcome_unknown: Whether the client stopped waiting at the deadline, because its peer had
            not answered. The task may have been accepted, and may even have succeeded.
    """

    outcome_unknown = False

    def __init__(self, task: str, state: str, kind: str, message: str, attempts: int) -> None:
        first_line = message.partition("\n")[0]
        tries = counted(attempts, "attempt")
        super().__init__(f"task {task} {state} after {tries}: {kind}: {first_line}")
        self.task = task
        self.state = state
        self.kind = kind
        self.message = message
        self.attempts = attempts
