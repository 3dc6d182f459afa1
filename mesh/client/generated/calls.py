# Made of mesh/client/async_calls.py by `make unasync`: change that one.
"""The client's methods and task handles, for synchronous code.

The overloads let type checkers check a call's inputs and result against the type hints of a
function that is decorated with ``@agent.skill``.
"""

import contextlib
import copy
import hashlib
import os
from collections.abc import Iterable, Iterator, Mapping
from functools import partial
from typing import TYPE_CHECKING, Any, ClassVar, Generic, ParamSpec, Self, TypeVar, Unpack, overload

import msgspec

from mesh import local
from mesh.client.core import OUTCOME_UNKNOWN, Awaited, ClientCore, ClientTask, Question, Relay
from mesh.client.generated.batches import submit_all
from mesh.client.generated.market import MarketCalls
from mesh.client.generated.moves import UNSETTLED, Move, Progress
from mesh.client.generated.queue import QueueCalls
from mesh.client.generated.topics import TopicCalls
from mesh.client.generated.waiting import (
    Carrier,
    as_they_end,
    in_order,
    submit_and_wait,
    wait_for_end,
)
from mesh.client.mapping import WINDOW, MapWindow
from mesh.client.outcome import Outcome, outcome_of, value_of
from mesh.limits import DRAWN_MARK
from mesh.local.deciding import (
    Decision,
    decision_of,
    rejects_timing,
    timing,
    wanted,
    warn_of_uncounted,
    with_option,
)
from mesh.local.errors import (
    CATCHING_UP,
    UNREACHABLE,
    BatchRefused,
    ConnectionLost,
    NoPeer,
    Refused,
    TaskFailed,
    Unauthorized,
    may_have_arrived,
    with_unknown_outcome,
)
from mesh.local.escalating import (
    PEOPLE,
    Escalate,
    escalation_of,
    needs_all,
    put_after,
    settled,
    task_of,
)
from mesh.local.former_names import former_names
from mesh.local.grants import Grant
from mesh.local.ipc.codec import encode_arguments
from mesh.local.ipc.value_encoding import decode_answer, encode_inputs
from mesh.local.messages import Ask, Cancel, LocalMessage, Ping, SettledTask
from mesh.local.options import (
    Changes,
    Options,
    SkillLike,
    milliseconds,
    refuse_unnamed,
    skill_named,
    typed,
)
from mesh.local.parsing.durations import Duration, optional_seconds, seconds_of
from mesh.local.parsing.keywords import check_keywords
from mesh.local.requests import chain_trace
from mesh.local.requests.actor_pages import ActorPage, page_wanted
from mesh.local.requests.chain_trace import ChainTrace
from mesh.local.requests.partition_status import unheard
from mesh.local.requests.redrives import after_lost_answer, with_nonce
from mesh.local.requests.resumed_streams import ResumingReader, StreamEvent
from mesh.local.requests.schedules import (
    LISTED,
    SCHEDULE,
    schedule_changes,
    schedule_input,
    schedule_row,
)
from mesh.local.requests.streams import PARTS, Cursor, StreamReader
from mesh.local.requests.task_search import MeshList, Moment, StepList, TaskPage, page_of, selection
from mesh.local.values.conversion import read_sent

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine
    from typing import Concatenate, Literal, TypeAlias

    from mesh.agent.context.context import Context
    from mesh.agent.outcome import Result
    from mesh.local.requests.board_requests import BoardAsked
    from mesh.local.run_history import RunHistory

P = ParamSpec("P")
T = TypeVar("T")

if TYPE_CHECKING:
    Told: TypeAlias = Coroutine[Any, Any, Result[T]] | Result[T]
    """What a handler gives that says more than a value."""

BUSY_S = 30.0
"""How long the blackboard may be busy, before that is told."""
CHAIN_WAIT_MS = 10_000
"""How long a peer is asked to wait for a chain, before it is asked again."""
LOOK_S = 0.05
"""After so long it is asked again what was not known yet."""
TASK_ID_LIMIT = 64
ERASE_S = 900.0
"""How long a blocking client waits for an erasure. A large run takes hundreds of commits."""
ERASE_BUSY_S = 90.0
"""How long an erasure waits for a run that is still kept because of its key."""
PROGRESS_S = 900.0
"""For this long, a request's timeout starts again whenever data moves over a slow line."""
REPLAY_PATIENCE_S = 120.0
"""How long the home peer may take over one request of a move, which includes a replay."""
COMPENSATING = "compensating"
NEVER_RESENT = ("actors.delete", "erase", "redrive")
"""Commands that could take effect twice if `ask` sent them again after a broken connection."""
DELIVERIES = 3
"""How often a message is sent to a task whose leader does not answer."""
UNCONFIRMED_LIMIT = 256
"""Messages with an unknown outcome whose keys a client remembers. The error for a further one
says that only its key makes a repeat safe."""


class Handle(Generic[T]):
    """A handle for one task, which this client submitted or looked up by its id."""

    def __init__(self, client: "Calls", entry: ClientTask) -> None:
        self._client = client
        self._entry = entry

    @property
    def id(self) -> str:
        """The task's id, which is set once a peer accepts the task; "" if it was refused."""
        return self._entry.id

    @property
    def copies(self) -> int:
        """The number of peers that had the task on disk when this client's submission was accepted.

        It is 0 if this client did not submit the task, or has no answer yet.
        """
        return self._entry.copies

    @property
    def state(self) -> str:
        """The last state that this client knows: ``accepted``, or the task's final state."""
        outcome = self._entry.outcome
        if outcome is None:
            self._client._attach(self._entry)
            return "accepted"
        return "refused" if isinstance(outcome, Refused) else outcome.state

    def result(self, timeout: Duration | None = None) -> T:
        """Waits for the task to end and returns its result.

        Raises:
            TaskFailed: The task ended without a result.
            Refused: The task was not accepted, or no peer knows its id.
            TimeoutError: The task did not end within `timeout`. It keeps running.
        """
        outcome = self.outcome(timeout)
        value: T = outcome.result()
        return value

    def outcome(self, timeout: Duration | None = None) -> Outcome:
        """Waits for the task to end and returns its `Outcome`, whether it succeeded or failed.

        Raises:
            TimeoutError: The task did not end within `timeout`. It keeps running.
        """
        seconds = None if timeout is None else seconds_of(timeout, "timeout")
        end = self._client._wait_for(self._entry, seconds)
        return outcome_of(end, self._entry.order.read)

    def parts(self, timeout: Duration | None = None) -> Iterator[Any]:
        """Yields the values that the task's generator handler produces, starting with the first.

        See `Client.stream` for what happens if the stream starts again.

        Raises:
            TaskFailed: The task ended without a result.
            TimeoutError: The task did not end within `timeout`. It keeps running.
        """
        seconds = optional_seconds("timeout", timeout)
        yield from self._client._parts_of(self._entry, seconds)

    def stream(
        self, start: int | str | None = 0, timeout: Duration | None = None
    ) -> Iterator[StreamEvent]:
        """Yields the task's stream from a given point, whether the task runs, waits or has ended.

        Each item is a `StreamPart`, or a `Rewind` if parts that you already have were replaced,
        for example after a crash. Leaving the loop early does not cancel the task.

        Args:
            start: The `position` of the last item that you have, or the number of the first part
                that you want. Only a position detects changes that happened while you were away.
                None, as for an absent ``Last-Event-ID`` header, starts at the beginning.
            timeout: How long to wait for the task's end.

        Raises:
            ValueError: `start` is neither a position nor a part number.
            TaskFailed: The task ended without a result.
            TimeoutError: The task did not end within `timeout`. It keeps running.
        """
        yield from self._client._stream_of(
            self._entry, 0 if start is None else start, optional_seconds("timeout", timeout)
        )

    def cancel(self, reason: str = "cancelled by the caller", *, force: bool = False) -> str:
        """Cancels the task and returns its state, as `Client.cancel` does."""
        return self._client.cancel(self.id, reason, force=force)

    def give_up(self) -> None:
        """Stops waiting for the task, and cancels it unless other callers may be waiting for it.

        A task that was submitted with your own idempotency `key`, or looked up by its id, keeps
        running.
        """
        self._client._give_up(self._entry)


@former_names("attach", "give_up", "parts_of", "stream_of", "wait_for")
class Calls(TopicCalls, QueueCalls, MarketCalls):
    """The methods of `Client`, except those that open and close the connection."""

    _core: ClientCore
    _transport: Carrier
    _options: Options
    _patience: ClassVar[float | None]
    """Seconds that an answer to a question may take; None for no end."""

    @property
    def home(self) -> str:
        """The name of the peer that this client is connected to now."""
        welcome = self._transport.welcome
        return "" if welcome is None else welcome.name

    @property
    def mesh_id(self) -> str:
        """The id of the mesh that this client is connected to."""
        welcome = self._transport.welcome
        return "" if welcome is None else welcome.mesh

    @property
    def grant(self) -> Grant | None:
        """The permissions of this client's access token, or None if it has no token.

        Raises:
            Unauthorized: The peer has reported that the token has expired or was revoked.
        """
        if self._core.denial:
            raise Unauthorized(self._core.denial)
        welcome = self._transport.welcome
        return None if welcome is None else welcome.whole_grant or welcome.grant

    @property
    def key_prefix(self) -> str:
        """The prefix of the idempotency keys that this client generates for its tasks.

        Pass it to ``mesh cancel --key`` to cancel the tasks that this client submitted with `map`.
        """
        return self._core.run

    def options(self, **changes: Unpack[Changes]) -> Self:
        """Returns a view of this client whose calls use the given options, such as a timeout.

        The view shares this client's connection. None leaves an option unchanged. For `timeout`,
        `deadline` and `patience`, 0 removes a limit that an earlier call of `options` has set.

        A child has its parent's `priority` by default. Without a deadline or `patience`, the client
        waits indefinitely, also for the restart of a host's only peer. A client with a `url` is not
        `awaited` by default, and a task with a `key` is always replicated. `exclusive` needs a mesh
        with electors.

        Args:
            **changes: Any of the following. `Changes` has their types.
            timeout: How long one attempt may run.
            deadline: How long a task may take, counted from its submission.
            to: The name or id of the peer that must run the task.
            strategy: How a peer is chosen: ``auction``, ``board``, ``direct`` or ``least_loaded``.
            key: An idempotency key. Calls with the same key refer to the same task, or to the same
                message for `send`. The tasks of a map get ``key/0``, ``key/1`` and so on.
            retries: How often a failed attempt is retried.
            weight: The estimated duration. Long tasks start first.
            priority: Tasks with a higher priority start first.
            version: The skill's version. The default is the version that the call names, or else
                the highest one that is hosted.
            requires: Labels that a peer must have to run the task, such as ``"gpu"``.
            exclusive: A mutual exclusion key. At most one task with this key runs under a valid
                lease at any time, and its handler gets a ``ctx.fencing_token``. True gives the task
                its own key.
            traceparent: The W3C trace context that the work belongs to. By default a new trace is
                started.
            tracestate: The W3C ``tracestate`` header that came with `traceparent`.
            patience: A timeout for getting the task accepted. If the peers are full or
                the task's partition has no leader for this long, the task is `Refused` as ``Busy``
                or ``Unavailable``. By default the client waits until the task's deadline.
            backoff: How long to wait before a retry, as a `Duration` or a `Backoff`.
            awaited: Whether this program waits for the results. If so, it keeps the inputs and
                resubmits tasks that are lost with a peer, so it does not wait for replication to a
                second disk. The default is true for `call` and `map` without a `key`, and false for
                `submit`.
            budget: The most ``tokens``, ``usd``, ``calls`` and ``seconds`` that a task and its
                descendants may spend. With ``"ask": True``, people are asked when it runs out.
            principal: The name that the work is charged to. All runs of a principal, on all peers,
                share the `budget`.
            delay: How long to wait before a task may start.
            at: The earliest start time, as a datetime, ISO 8601 text or seconds since 1970.
            repeats: The maximum number of calls of one skill with equal inputs below a task.
            depth: The maximum depth of nested calls below a task.
            max_cost: The highest cost that a host may bid for an attempt. ``math.inf`` lifts the
                limit. If no host is within the limits, the task ends with ``NoBidder``.
            min_confidence: The lowest confidence that a host may bid, from 0 to 1, after the
                correction by its agent's record.
            usd_per_second: What a second is worth in dollars when bids are compared.
            usd_per_error: What a wrong answer costs in dollars. Both override the skill's values.
            tags: Names and values by which `tasks` finds a task later, such as
                ``{"ticket": "T-7"}``. They are added to those of earlier calls of `options`, and
                a task's children inherit them.
        """
        check_keywords(self.options, changes, Changes)
        options, home = self._options.changed(changes), self._transport.welcome
        if options.terms is not None and home is not None and not home.terms:
            text = (
                f"{home.name} runs an older release that does not support budgets and delays: "
                "restart it with the current release"
            )
            raise Refused("OlderPeer", text)
        return self._under(options)

    def _under(self, options: Options) -> Self:
        view = copy.copy(self)
        vars(view)["_options"] = options
        return view

    def _over(self, carrier: Carrier) -> Self:
        """This client, or a view of it that uses another connection."""
        if carrier is self._transport:
            return self
        view = copy.copy(self)
        vars(view).update(_transport=carrier, _core=carrier.core)
        return view

    # Work.

    if TYPE_CHECKING:

        @overload
        def call(
            self,
            skill: Callable[Concatenate[Context, P], Told[T]],
            /,
            *args: P.args,
            **inputs: P.kwargs,
        ) -> T: ...

        @overload
        def call(
            self,
            skill: Callable[Concatenate[Context, P], Coroutine[Any, Any, T]],
            /,
            *args: P.args,
            **inputs: P.kwargs,
        ) -> T: ...

        @overload
        def call(
            self,
            skill: Callable[Concatenate[Context, P], T],
            /,
            *args: P.args,
            **inputs: P.kwargs,
        ) -> T: ...

        @overload
        def call(
            self,
            skill: Callable[P, Told[T]],
            /,
            *args: P.args,
            **inputs: P.kwargs,
        ) -> T: ...

        @overload
        def call(
            self,
            skill: Callable[P, Coroutine[Any, Any, T]],
            /,
            *args: P.args,
            **inputs: P.kwargs,
        ) -> T: ...

        @overload
        def call(self, skill: Callable[P, T], /, *args: P.args, **inputs: P.kwargs) -> T: ...

        @overload
        def call(self, skill: str, /, **inputs: Any) -> Any: ...

    def call(self, skill: SkillLike, /, *args: Any, **inputs: Any) -> Any:
        """Runs a skill anywhere in the mesh and returns its result.

        A result that does not match the type raises `TaskFailed` with the kind `InvalidOutput`.

        Args:
            skill: The skill's name, ``name@version``, or the decorated function. If you pass the
                function, the result is converted to its return type.
            args: Not supported. Pass every input by keyword.
            inputs: The skill's inputs.

        Raises:
            TaskFailed: The task ended without a result.
            Refused: The task was not accepted, for example because the skill is unknown, the inputs
                are invalid, or the partition is ``Unavailable``. Only if the kind is
                ``OutcomeUnknown`` may the task have been accepted anyway.
            NoPeer: No peer of the mesh can be reached any more.
        """
        refuse_unnamed(args)
        carrier = self._transport.usable()
        entry = self._entry(carrier.core, skill, inputs, awaited=True)
        submit_and_wait(carrier, entry)
        assert entry.outcome is not None, "waited for"
        value = value_of(entry.outcome, entry.order.read)
        if isinstance(value, Exception):
            raise value
        return value

    if TYPE_CHECKING:

        @overload
        def submit(
            self,
            skill: Callable[Concatenate[Context, P], Told[T]],
            /,
            *args: P.args,
            **inputs: P.kwargs,
        ) -> Handle[T]: ...

        @overload
        def submit(
            self,
            skill: Callable[Concatenate[Context, P], Coroutine[Any, Any, T]],
            /,
            *args: P.args,
            **inputs: P.kwargs,
        ) -> Handle[T]: ...

        @overload
        def submit(
            self,
            skill: Callable[Concatenate[Context, P], T],
            /,
            *args: P.args,
            **inputs: P.kwargs,
        ) -> Handle[T]: ...

        @overload
        def submit(
            self,
            skill: Callable[P, Told[T]],
            /,
            *args: P.args,
            **inputs: P.kwargs,
        ) -> Handle[T]: ...

        @overload
        def submit(
            self,
            skill: Callable[P, Coroutine[Any, Any, T]],
            /,
            *args: P.args,
            **inputs: P.kwargs,
        ) -> Handle[T]: ...

        @overload
        def submit(
            self,
            skill: Callable[P, T],
            /,
            *args: P.args,
            **inputs: P.kwargs,
        ) -> Handle[T]: ...

        @overload
        def submit(self, skill: str, /, **inputs: Any) -> Handle[Any]: ...

    def submit(self, skill: SkillLike, /, *args: Any, **inputs: Any) -> Handle[Any]:
        """Submits a task and returns a handle as soon as a peer has accepted it.

        Args:
            skill: The skill's name, ``name@version``, or the decorated function.
            args: Not supported. Pass every input by keyword.
            inputs: The skill's inputs.

        Raises:
            Refused: The task was not accepted, for example because the skill is unknown, the inputs
                are invalid, or the partition is ``Unavailable``. Only if the kind is
                ``OutcomeUnknown`` may the task have been accepted anyway.
            TaskFailed: The deadline passed, and the client's peer has not answered. See the
                error's ``outcome_unknown``.
            NoPeer: No peer of the mesh can be reached any more.
        """
        refuse_unnamed(args)
        carrier = self._transport.usable()
        entry = self._entry(carrier.core, skill, inputs)
        entry.order.may_detach = True
        carrier = submit_and_wait(carrier, entry, lambda each: each.id)
        if entry.outcome is not None and not entry.id:
            raise value_of(entry.outcome)
        return Handle(self._over(carrier), entry)

    if TYPE_CHECKING:

        @overload
        def submit_many(
            self,
            skill: Callable[..., Told[T]],
            inputs: Iterable[Mapping[str, Any]],
            *,
            keys: Iterable[str] | None = None,
            progress: Callable[[int], object] | None = None,
            resume: BatchRefused | None = None,
            on_accepted: Callable[[int, str], object] | None = None,
        ) -> list[Handle[T]]: ...

        @overload
        def submit_many(
            self,
            skill: Callable[..., Coroutine[Any, Any, T]],
            inputs: Iterable[Mapping[str, Any]],
            *,
            keys: Iterable[str] | None = None,
            progress: Callable[[int], object] | None = None,
            resume: BatchRefused | None = None,
            on_accepted: Callable[[int, str], object] | None = None,
        ) -> list[Handle[T]]: ...

        @overload
        def submit_many(
            self,
            skill: Callable[..., T],
            inputs: Iterable[Mapping[str, Any]],
            *,
            keys: Iterable[str] | None = None,
            progress: Callable[[int], object] | None = None,
            resume: BatchRefused | None = None,
            on_accepted: Callable[[int, str], object] | None = None,
        ) -> list[Handle[T]]: ...

        @overload
        def submit_many(
            self,
            skill: str,
            inputs: Iterable[Mapping[str, Any]],
            *,
            keys: Iterable[str] | None = None,
            progress: Callable[[int], object] | None = None,
            resume: BatchRefused | None = None,
            on_accepted: Callable[[int, str], object] | None = None,
        ) -> list[Handle[Any]]: ...

    def submit_many(
        self,
        skill: SkillLike,
        inputs: Iterable[Mapping[str, Any]],
        *,
        keys: Iterable[str] | None = None,
        progress: "Callable[[int], object] | None" = None,
        resume: BatchRefused | None = None,
        on_accepted: "Callable[[int, str], object] | None" = None,
    ) -> list[Handle[Any]]:
        """Submits a task for each dict of inputs, and returns their handles once all are accepted.

        The tasks are sent in batches, which is much faster than calling `submit` for each. If the
        call is interrupted, the tasks that were sent keep running. With idempotency keys, repeating
        the whole call is always safe.

        The handles work like those from `handle`, and so do those of `submit` beyond 1,024
        unfinished tasks. They need the mesh to still have the task, and wait for an unavailable
        partition even beyond the task's deadline. Their ``state`` is ``accepted`` until the peer
        has answered.

        Args:
            skill: The skill's name, ``name@version``, or the decorated function.
            inputs: The inputs of each task. They are read lazily, a few batches ahead.
            keys: An idempotency key for each input. Without them, the option `key` gives the tasks
                the keys ``key/0``, ``key/1`` and so on.
            progress: A function that is called after each batch, with the number of tasks that have
                been accepted so far.
            resume: The error of the call to continue. Its `inputs` are submitted first, under its
                `keys`. The arguments `inputs` and `keys` are then what that call has not read, and
                the option `key` numbers them from where it stopped.
            on_accepted: A function that is called with the position and the id of each task that
                was accepted, so that you have the ids even if the call is interrupted.

        Raises:
            BatchRefused: An input was not accepted, or no peer can be reached any more. The error
                says which inputs were accepted, and has the others for a retry.
        """
        carrier = self._transport.usable()
        order = carrier.core.order(skill, self._options, collect=False)
        order.is_bulk = True
        entries = submit_all(carrier, order, inputs, keys, progress, resume, on_accepted)
        client = self._over(carrier)
        return [Handle(client, entry) for entry in entries]

    if TYPE_CHECKING:

        @overload
        def map(
            self,
            skill: Callable[..., Told[T]],
            inputs: Iterable[Mapping[str, Any]],
            *,
            return_exceptions: Literal[False] = False,
            window: int = WINDOW,
        ) -> Iterator[T]: ...

        @overload
        def map(
            self,
            skill: Callable[..., Coroutine[Any, Any, T]],
            inputs: Iterable[Mapping[str, Any]],
            *,
            return_exceptions: Literal[False] = False,
            window: int = WINDOW,
        ) -> Iterator[T]: ...

        @overload
        def map(
            self,
            skill: Callable[..., T],
            inputs: Iterable[Mapping[str, Any]],
            *,
            return_exceptions: Literal[False] = False,
            window: int = WINDOW,
        ) -> Iterator[T]: ...

        @overload
        def map(
            self,
            skill: SkillLike,
            inputs: Iterable[Mapping[str, Any]],
            *,
            return_exceptions: bool = False,
            window: int = WINDOW,
        ) -> Iterator[Any]: ...

    def map(
        self,
        skill: SkillLike,
        inputs: Iterable[Mapping[str, Any]],
        *,
        return_exceptions: bool = False,
        window: int = WINDOW,
    ) -> Iterator[Any]:
        """Runs a skill once for each dict of inputs, and yields the results in input order.

        `inputs` is read lazily, at most `window` items ahead of the results that you have consumed.
        Leaving the loop early leaves the submitted tasks running.

        At most 64 MiB of inputs are read ahead.

        Raises:
            TaskFailed, Refused: A task ended without a result or was not accepted. The error is
                raised at that task's position, or yielded there if `return_exceptions` is true.
        """
        order = self._core.order(skill, self._options, collect=False, awaited=True)
        span = MapWindow(order, inputs, window)
        return in_order(self._transport, order, span, return_exceptions=return_exceptions)

    def map_unordered(
        self,
        skill: SkillLike,
        inputs: Iterable[Mapping[str, Any]],
        *,
        window: int = WINDOW,
    ) -> Iterator[tuple[int, Outcome]]:
        """Runs a skill once for each dict of inputs, and yields the outcomes as the tasks end.

        Each item is an ``(index, Outcome)`` pair, where the index is the position in `inputs`. A
        failed task is reported in its `Outcome` instead of being raised. `window` is as for `map`.
        """
        order = self._core.order(skill, self._options, collect=True, awaited=True)
        return as_they_end(self._transport, order, MapWindow(order, inputs, window))

    def stream(self, skill: SkillLike, /, **inputs: Any) -> Iterator[Any]:
        """Runs a skill whose handler is a generator, and yields its parts as they arrive.

        If an attempt is lost and the stream starts again, a `Restart` is yielded: discard the parts
        that came before it. Leaving the loop early cancels the task, unless it has a `key`.

        Raises:
            TaskFailed: The task ended without a result.
            Refused: The task was not accepted.
        """
        handle = self.submit(skill, **inputs)
        try:
            yield from handle.parts()
        except BaseException:
            handle.give_up()
            raise

    def handle(self, task: str, skill: SkillLike = "") -> Handle[Any]:
        """Returns a handle for an existing task by its id, even if another client submitted it.

        This returns at once, without waiting for a peer. The handle's `result` keeps waiting while
        the mesh replaces a failed leader, and raises `Refused` with the kind ``UnknownTask`` only
        if there is no such task. It raises the kind ``Unavailable`` after 20 s if only a peer that
        is not known could have the task.

        Args:
            task: The task's id.
            skill: The decorated function that the task runs. If you pass it, the result is
                converted to its return type.

        Raises:
            TypeError, ValueError: `task` is not an id.
        """
        task = typed("task", task, str)
        if not 0 < len(task) <= TASK_ID_LIMIT:
            raise ValueError(f"{task[:80]!r} is not the id of a task: `mesh tasks` lists them")
        carrier = self._transport.usable()
        entry = carrier.core.follow(carrier.core.order(skill, Options(), collect=False), task)
        carrier.do(partial(carrier.core.submit, [entry]))
        return Handle(self._over(carrier), entry)

    def cancel(
        self, task: str, reason: str = "cancelled by the caller", *, force: bool = False
    ) -> str:
        """Cancels a task, wherever it runs.

        Args:
            task: The task's id.
            reason: The message of the cancelled task's error.
            force: Whether to end a workflow at once, without running its remaining undo steps.

        Returns:
            ``cancelled``, the final state of a task that had already ended, or "" if there is no
            such task. ``compensating`` means that the task is a workflow that will end once its
            undo steps have run. Its handle's `outcome` waits for that.

        Raises:
            Refused: The task's partition did not answer (``Unavailable``). The cancel may still
                take effect, so `outcome_unknown` is set. It is safe to repeat.
        """
        force = typed("force", force, bool)
        answer = self._request(Cancel(request=0, task=task, reason=reason, force=force))
        return COMPENSATING if answer["state"] in UNSETTLED else str(answer["state"])

    def decide(
        self,
        skill: SkillLike,
        input: Mapping[str, Any] | None = None,
        *,
        voters: int | None = None,
        rule: str = "majority",
        distinct: str | Iterable[str] = "peer",
        options: Iterable[Any] = (),
        compare: str = "",
        close: Duration | None = None,
        deadline: Duration | None = None,
        escalate: bool | Escalate = False,
    ) -> Decision:
        """Has several peers run a skill independently, and decides the result by their vote.

        The peers that may vote are called the mesh's electors, and one such vote is a ballot.

        Args:
            skill: The skill that each voter runs.
            input: The skill's keyword inputs.
            voters: The number of electors that vote. By default all of them do.
            rule: ``majority``, ``supermajority:2/3``, ``unanimous`` or ``median``.
            distinct: What must differ between any two voters: ``peer``, or a label prefix, such as
                ``model`` for the labels ``model:…``.
            options: The valid answers. By default any answer is valid.
            compare: How answers are compared: ``text`` (the default, which ignores case and
                whitespace) or ``exact``.
            close: How long voters have to answer. The default is one minute.
                Unless it is less, waiting for a slot does not count.
            deadline: The time after which the ballot is abandoned, including its
                time in the queue. By default, a vote waits for its turn for up to a day.
            escalate: If True, people are asked when the electors cannot decide, and their answer is
                the outcome. An `Escalate` sets further conditions and says whom to ask. This call
                waits for the answer.

        Raises:
            Refused: The ballot cannot be held, or ended without a decision.
            TaskFailed: People were asked, and nobody answered in time.
            TimeoutError: The peer did not answer.
        """
        when, options = escalation_of(escalate), list(options)
        deadline = optional_seconds("deadline", deadline or None)
        arguments, patience = wanted(
            skill, input, voters=voters, rule=rule, distinct=distinct, options=options,
            compare=compare, close=close, deadline=deadline,
        )  # fmt: skip
        times, longest = timing(skill, arguments, deadline, needs_all=needs_all(when))
        held = self._hold_ballot(arguments | times, longest, 0 if deadline else longest)
        if isinstance(held, Refused) and rejects_timing(held):
            held = self._hold_ballot(arguments, patience)
        put = put_after(arguments, held, when)
        if put is not None and when is not None:
            held = settled(held, self.call(PEOPLE, **task_of(put, when)))
        assert isinstance(held, Decision), "a refusal is raised"
        warn_of_uncounted(held)
        return with_option(held, options)

    def _hold_ballot(
        self, arguments: dict[str, Any], patience: float, busy_s: float = 0
    ) -> Decision | Refused:
        ask = Ask(request=0, verb="decide", arguments=encode_arguments(arguments))
        try:
            told = self._request_patiently(ask, busy_s, "Busy", patience, is_repeatable=True)
            return decision_of(told)
        except Refused as refused:
            return refused

    # Later and again.

    def schedule(
        self,
        cron: str,
        skill: SkillLike,
        input: Mapping[str, Any] | None = None,
        *,
        name: str = "",
        zone: str = "UTC",
        missed: str = "once",
        overlap: str = "allow",
    ) -> dict[str, Any]:
        """Creates a cron schedule that submits tasks with this client's options.

        Args:
            cron: A cron expression, such as ``"0 8 * * 1-5"``. If it has six fields, the first one
                is the second of the minute. Weekdays may wrap, as in ``FRI-MON``, and day fields
                take ``?``. The shorthands are ``@hourly``, ``@daily``, ``@midnight``, ``@weekly``,
                ``@monthly``, ``@yearly`` and ``@annually``.
            skill: The skill to run. Each run uses the highest version at that time, unless
                ``name@version`` or the option `version` pins one.
            input: The skill's keyword inputs.
            name: The schedule's name, which `unschedule` takes. The default is the skill's name.
            zone: The time zone of the cron expression, such as ``"Europe/Berlin"``.
            missed: How to catch up on times at which the schedule could not fire: ``once`` runs one
                task for all of them, ``all`` runs one for each, and ``skip`` runs none.
            overlap: What to do if the previous run has not ended: ``allow`` starts another run,
                ``skip`` skips this one, and ``queue`` starts it after the previous run.

        Returns:
            The schedule, as `schedules` lists it.

        Raises:
            ValueError: The cron expression or the time zone is invalid.
            Refused: The kind is ``NameTaken``, ``NoQuorum``, ``Unreachable``, or as for `submit`.
        """
        said = schedule_input(cron, skill, input or {}, self._options, name, zone, missed, overlap)
        name = said["name"]
        # Read first: whoever has the name by now is in the list.
        told = self.ask("schedule.owner", {"name": name})
        owner = said["replaces"] = told["owner"]
        if owner is not None and self._scheduled(name):
            text = f"there is a schedule {name!r} already: remove it, or give this one another name"
            raise Refused("NameTaken", text)
        handle = self._under(Options(key=self._core.new_key())).submit(SCHEDULE, **said)
        try:
            while not (task := self.task(handle.id))["not_before"]:
                if task["error"]:
                    raise Refused(task["error"]["kind"], task["error"]["message"])
                if task["schedule"].get("paused"):
                    break
                with contextlib.suppress(TimeoutError):
                    handle.outcome(LOOK_S)
        finally:
            handle.give_up()  # it has a key, so it goes on; and this client never submits it again
        return schedule_row(task)

    def schedules(self) -> MeshList:
        """Returns a dict for each cron schedule in the mesh, sorted by name.

        Its keys include ``name``, ``next`` (when the schedule fires next, in seconds since 1970)
        and ``fired`` (how often it has fired). The list's attribute `unanswered` names the peers
        and partitions whose schedules are missing.
        """
        told = self._all_schedules()
        rows = [schedule_row(task) for task in told["tasks"] if task["schedule"]]
        return MeshList(sorted(rows, key=lambda row: row["name"]), unheard(told))

    def unschedule(self, name: str) -> None:
        """Removes a schedule. Tasks that it has already submitted keep running.

        Raises:
            Refused: ``UnknownSchedule``, or ``Unreachable``.
        """
        tasks = [each["task"] for each in self._existing(name)]
        for task in tasks:
            if not self.cancel(task, "the schedule was removed"):
                raise Refused(
                    "Unreachable",
                    f"the peer that manages the schedule {name!r} has not answered: try again",
                )
        with contextlib.suppress(Refused):  # the next of that name takes the key over
            self.ask("schedule.owner", {"name": name, "release": tasks})

    def pause_schedule(self, name: str) -> dict[str, Any]:
        """Pauses a schedule. Tasks that it has already submitted keep running.

        Returns:
            The schedule, as `schedules` lists it.

        Raises:
            Refused: The kind is ``UnknownSchedule`` or ``Unreachable``.
        """
        return self._control(name, "pause")

    def resume_schedule(self, name: str) -> dict[str, Any]:
        """Resumes a paused cron schedule, without catching up on the runs that it missed.

        Returns:
            The schedule, as `schedules` lists it.

        Raises:
            Refused: The kind is ``UnknownSchedule`` or ``Unreachable``.
        """
        return self._control(name, "resume")

    def trigger_schedule(self, name: str) -> dict[str, Any]:
        """Fires a schedule once now, even if it is paused, subject to its overlap policy.

        With ``options(key=…)``, repeating the call does not fire the schedule again.

        Returns:
            The schedule, as `schedules` lists it. ``last_task`` is the task that it submitted last.

        Raises:
            Refused: ``Overlap`` if the policy is ``skip`` and the previous run has not ended,
                ``Busy`` if its queue is full, or as for `pause_schedule` and `submit`.
        """
        return self._control(name, "trigger")

    def edit_schedule(
        self,
        name: str,
        *,
        cron: str | None = None,
        skill: SkillLike | None = None,
        input: Mapping[str, Any] | None = None,
        zone: str | None = None,
        missed: str | None = None,
        overlap: str | None = None,
    ) -> dict[str, Any]:
        """Updates a schedule with the given arguments and with the options set on this client.

        The arguments are those of `schedule`. Everything else stays unchanged, including whether
        the schedule is paused. `input` replaces all inputs. A new `cron` or `zone` applies from now
        on.

        Returns:
            The schedule, as `schedules` lists it.

        Raises:
            ValueError: No change was given, or a value is invalid as for `schedule`.
            Refused: As for `pause_schedule` and `submit`. The schedule has not changed.
        """
        changes = schedule_changes(
            skill, input, self._options, cron=cron, zone=zone, missed=missed, overlap=overlap
        )
        return self._control(name, "edit", changes)

    def _control(self, name: str, action: str, changes: Any = None) -> dict[str, Any]:
        # The oldest has the name: any other is about to be refused as `NameTaken`.
        found = (self._existing(name))[-1]
        if not found["schedule"].get("overlap"):
            peers = " or ".join(dict.fromkeys((self.home, found["custodian"])))
            text = f"{peers} runs a release that cannot {action} a schedule: restart it"
            raise Refused("OlderPeer", text)
        self._deliver(found["task"], action, changes)
        try:
            task = self.task(found["task"])
            if not task["schedule"]:
                raise Refused("UnknownSchedule", "it has just been removed")
        except Refused as error:
            text = f"the {action} took effect, but the schedule {name!r} cannot be shown"
            raise with_unknown_outcome(error, f"{text}: {error.message}") from None
        return schedule_row(task)

    def _existing(self, name: str) -> list[dict[str, Any]]:
        """As `_scheduled`, but refuses a name that no schedule has."""
        tasks = self._scheduled(name)
        if not tasks:
            text = (
                f"no reachable peer has a schedule {name!r}: `mesh schedule ls` lists the schedules"
            )
            raise Refused("UnknownSchedule", text)
        return tasks

    def _scheduled(self, name: str) -> list[dict[str, Any]]:
        """The tasks that are a schedule of this name, newest first."""
        told = self._all_schedules()
        found = [t for t in told["tasks"] if t["schedule"] and t["schedule"]["name"] == name]
        if told.get("unavailable") and not found:
            text = f"a partition that may have a schedule {name!r} has not answered: try again"
            raise Refused("Unreachable", text)
        if told["silent"] and not found:
            text = f"{', '.join(told['silent'])} may have a schedule {name!r}, but did not answer"
            raise Refused("Unreachable", f"{text}: try again")
        return found

    def _all_schedules(self) -> dict[str, Any]:
        """Returns the answer to a request for the schedules' tasks, with all its pages joined."""
        page = self.ask("tasks", LISTED)
        told = {name: list(page.get(name, ())) for name in ("tasks", "silent", "unavailable")}
        while page.get("next"):
            page = self.ask("tasks", LISTED | {"only": {"before": page["next"]}})
            told["tasks"] += page["tasks"]
            for name in ("silent", "unavailable"):
                told[name] += [each for each in page[name] if each not in told[name]]
        return told

    # Questions.

    def budget(self, principal: str, *, reset: bool = False) -> dict[str, Any]:
        """Returns a dict of how much a principal has ``spent`` and ``reserved``.

        ``spent`` is its bill, with or without a budget. ``counted`` is what its limit counts.

        Args:
            principal: The name that work is charged to, such as a tenant; see `options`.
            reset: Whether to set the principal's spending back to zero.

        Raises:
            Refused: ``NoQuorum``, or ``OutcomeUnknown`` if a reset got no answer.
        """
        wanted = encode_arguments({"principal": principal, "reset": reset})
        ask = Ask(request=0, verb="budget", arguments=wanted)
        # A second reset would wipe out what was spent since the first.
        return dict(self._request(ask, is_repeatable=not reset))

    def task(self, task: str) -> dict[str, Any]:
        """Returns the details of the task with this id.

        Raises:
            Refused: ``UnknownTask``, or ``Unavailable`` if the task's partition did not answer, so
                that it is not known whether the task exists.
        """
        return dict(self.ask("task", {"task": task}))

    def tasks(
        self,
        *states: str,
        limit: int = 100,
        everywhere: bool = True,
        skill: SkillLike | None = None,
        key: str | None = None,
        tags: Mapping[str, str | int] | None = None,
        principal: str | None = None,
        text: str | None = None,
        since: Moment | None = None,
        until: Moment | None = None,
        before: str | None = None,
        actor: tuple[str, str | int] | None = None,
    ) -> TaskPage:
        """Lists one page of the tasks of the whole mesh that match all filters, newest first.

        Args:
            states: Only tasks in one of these states.
            limit: The most tasks on the page.
            everywhere: Has no effect. The list always covers the tasks of all peers.
            skill: Only tasks of this skill, in any version.
            key: Only the task with this idempotency key.
            tags: Only tasks that have all of these tags.
            principal: Only tasks that run as this principal. The reactions and deliveries that it
                has caused are not among them, but `erase(owner=…, dry_run=True)` names those too.
            text: Only tasks that contain this text, ignoring case.
            since: Only tasks that were accepted at this time or later. It is a datetime, ISO 8601
                text or seconds since 1970.
            until: Only tasks that were accepted before this time.
            before: The `next` of the previous page.
            actor: Only the turns and queries of the actor with this type and key.

        Returns:
            A list with a dict for each task. Unless its `next` is None, more tasks may match, even
            if the list is empty: a search that runs out of time returns what it has found so far.
            Its `unanswered` names the peers and partitions whose tasks are missing.

        Raises:
            TypeError, ValueError: A filter is not valid.
        """
        only = selection(
            skill=skill, key=key, tags=tags, principal=principal, text=text, since=since,
            until=until, before=before, actor=actor,
        )  # fmt: skip
        return self._listed({"states": states, "limit": limit, "only": only})

    def why(self, task: str) -> dict[str, Any]:
        """Returns a task's history, which explains where and how often it ran.

        The dict has the task's attempts, and the auctions in which peers bid to run them.
        """
        return dict(self.ask("why", {"task": task}))

    def redrive(
        self,
        *tasks: str,
        skill: str = "",
        all: bool = False,
        everywhere: bool = True,
        failed: bool = False,
        raise_budget: bool = False,
    ) -> dict[str, Any]:
        """Runs dead letters and failed workflows again, under their existing task ids.

        A dead letter is a task that the mesh has given up on, for example after its last retry. It
        does not matter which peer manages the task.

        Args:
            tasks: The ids of dead letters, of workflows that ended ``failed``, or of workflows
                whose undo steps failed or were skipped.
            skill: Redrives all dead letters of this skill or ``name@version``, instead of `tasks`.
            all: Redrives all dead letters, instead of `tasks`.
            everywhere: Has no effect. A redrive always covers the whole mesh.
            failed: With `skill` or `all`, also redrives the workflows that ended ``failed``.
            raise_budget: Lets each task spend its own budget once more. A token's work also
                adopts the largest limit among the live tokens of its principal. It does not raise
                the budget of a chain, or of a principal without a token: submit or post that work
                again with a larger one.

        Returns:
            A dict. ``redriven`` has the ids of the tasks that run again. ``refused`` says why the
            others do not, and whether their outcome is unknown. ``silent`` has the names of peers
            that did not answer, and ``unavailable`` the partitions for which no leader answered.

        Raises:
            Refused: Not exactly one of `tasks`, `skill` and `all` was given. With a token, the
                kind is ``OutcomeUnknown`` if the connection broke before the answer came.
        """
        wanted = {"tasks": tasks, "skill": skill, "all": all, "everywhere": everywhere}
        wanted |= {"failed": failed, "raise_budget": raise_budget}
        return dict(self.ask("redrive", wanted))

    def workflows(
        self, *states: str, limit: int = 100, everywhere: bool = True
    ) -> list[dict[str, Any]]:
        """Lists up to `limit` workflow runs of the whole mesh, newest first.

        These arguments mean the same as for `tasks`, which also lists other tasks and has filters.
        """
        wanted = {"workflows": True, "states": states, "limit": limit}
        return list(self._listed(wanted))

    def export(self, task: str, *, sensitive: bool = False) -> "RunHistory":
        """Returns the recorded history of a workflow run, to replay it with `mesh.testing.replay`.

        The run need not have ended. The history has its input, the state that it passed to
        ``ctx.go_on``, every step with its value, the blobs that it has read, and its result. Call
        ``save(path)`` on the history to write it to a file.

        Args:
            task: The run's task id. It does not matter which peer manages the task.
            sensitive: Whether to export the history even if it has values that are marked as
                sensitive. They cannot be masked, because the replay needs them.

        Raises:
            Refused: ``UnknownTask``, ``Unavailable``, ``NoWorkflow``, ``NoHistory``, ``Sensitive``,
                or ``HistoryChanged`` if a long history keeps growing while it is read.
        """
        from mesh.local.generated.exports import read_history, with_blobs

        history = read_history(self._ask_board, task, sensitive=sensitive)
        return with_blobs(self._ask_board, history)

    def steps(self, task: str, place: str = "") -> StepList:
        """Lists the steps of a workflow run in the order in which they began, as `mesh steps` does.

        The list's attribute `all_masked` is true if all values had to be masked.

        Args:
            task: The run's task id. It does not matter which peer manages the task.
            place: Lists only the step at this place.

        Returns:
            A list with a dict for each step, which has its ``place``, ``kind``, ``name``,
            ``state``, ``arguments``, ``value``, ``error`` and times. Sensitive values are masked.

        Raises:
            Refused: ``UnknownTask``, ``UnknownStep`` or ``Unavailable``.
        """
        wanted = {"task": typed("task", task, str)}
        page = self.ask("steps", {**wanted, "place": typed("place", place, str)})
        steps = StepList(page["steps"], all_masked=page["all_masked"])
        while page["next"]:
            page = self.ask("steps", {**wanted, "after": page["next"]})
            steps += page["steps"]
            steps.all_masked = steps.all_masked or page["all_masked"]
        return steps

    def unread(self, task: str) -> list[dict[str, Any]]:
        """Lists the messages that a task has accepted and not received, the oldest first.

        They are kept for as long as the task is, also after its end.

        Returns:
            A dict for each message, with its ``name``, ``value`` and ``key``, when it was ``sent``
            and ``by`` whom. No receiver has declared a type for these values, so none is masked.

        Raises:
            Refused: ``UnknownTask``, ``Unavailable``, or ``Forbidden`` for a client with a token.
        """
        wanted = {"task": typed("task", task, str), "unread": True}
        found: dict[str, dict[str, Any]] = {}
        after = [0, ""]
        while after:
            page = self.ask("steps", {**wanted, "after": after})
            for each in page["messages"]:
                found[each["key"]] = {**each, "value": read_sent(msgspec.Raw(each["value"]))}
            after = page["next"]
        return list(found.values())

    def fork(
        self,
        task: str,
        place: str,
        *,
        version: str = "",
        repeat: bool = False,
        dry_run: bool = False,
    ) -> dict[str, Any]:
        """Reruns a workflow from a given step as a new run, reusing the earlier steps' results.

        The original is not changed. If you set an idempotency key with ``options(key=…)``, forking
        the same run again with that key starts no second fork, even from a different step. No other
        option applies: the new run has those of the original.

        A fork keeps the input, principal, tags, state and random numbers, and gets the tag
        ``forked_from``. It also inherits the steps that began beside the chosen one and succeeded.
        Children and unread messages stay with the original, and a later call with a ``key`` joins
        its existing task. An inherited step that was given ``ctx.task`` counts as a difference in
        the replay, so fork from that step.

        A fork is refused for an actor's turn, from a withdrawn step, after a ``ctx.submit`` that
        has not succeeded, and if it would inherit work that was undone.

        Args:
            task: The original's task id.
            place: The place of the first step to run again, as `steps` lists it.
            version: The version to run, or ``"latest"``. The default is the original's.
            repeat: Whether steps with ``repeatable=False`` may run again.
            dry_run: Whether to check everything without starting anything.

        Returns:
            A dict with the keys of ``mesh fork --json``. ``task`` is the id of the new run, which
            `handle` takes, or None after a dry run.

        Raises:
            Refused: ``Unrepeatable`` unless `repeat` is set, ``UnknownTask``, ``UnknownStep``,
                ``NotForkable``, ``NoWorkflow``, ``NoHistory``, ``TooLarge`` or ``Unavailable``. The
                message of ``OutcomeUnknown`` names the key with which a retry is safe.
        """
        # A generated key ends with a hint for the id of a task, which must not apply to a fork.
        key = self._options.key or self._core.new_key().partition(DRAWN_MARK)[0]
        wanted = {
            "task": typed("task", task, str),
            "place": typed("place", place, str),
            "key": key,
            "version": typed("version", version, str),
            "repeat": typed("repeat", repeat, bool),
            "dry_run": typed("dry_run", dry_run, bool),
        }
        try:
            return dict(self.ask("fork", wanted))
        except Refused as refused:
            if not refused.outcome_unknown or self._options.key:
                raise
            advice = "" if refused.kind == OUTCOME_UNKNOWN else "; a retry is safe"
            text = f"{refused.message}{advice} with the key {key!r}"
            raise with_unknown_outcome(refused, text) from None

    def erase(
        self,
        task: str | None = None,
        *,
        owner: str | None = None,
        chain: bool = False,
        dry_run: bool = False,
    ) -> dict[str, Any]:
        """Erases an ended run and its descendants from all replicas. This cannot be undone.

        A fork, or a run with an idempotency key, is kept for a minute after its end. This waits
        until that has passed.

        Args:
            task: The run's task id.
            owner: Instead of `task`, a principal. All its runs are erased, and those that its
                tokens have caused.
            chain: Whether to erase the runs that these have caused too: reactions to their writes,
                deliveries of their events, the turns that they have started, and so on.
            dry_run: Whether to say what would be erased, without erasing anything or waiting.

        Returns:
            A dict with the keys of ``mesh erase --json``. ``tasks`` counts what is erased, and
            ``kept`` has the ids of the children that stay because other runs share them.
            ``caused`` has those of the runs that stay although an erased one has caused them.
            ``remains`` names the entries, actors, topics and ballots that it has to leave.

        Raises:
            Refused: ``NotEnded``, ``PartOfRun``, ``Busy``, ``TooLarge``, ``UnknownTask``,
                ``Unavailable``, or ``OutcomeUnknown``, after which erasing it again is safe.
        """
        if (task is None) == (owner is None):
            raise TypeError("erase takes either a task or owner=")
        name, value = ("task", task) if owner is None else ("owner", owner)
        wanted = {name: typed(name, value, str), "dry_run": typed("dry_run", dry_run, bool)}
        # An older peer refuses an argument that it does not know.
        more = {"with_caused": True} if typed("chain", chain, bool) else {}
        return self._erase(wanted | more)

    def _erase(self, wanted: dict[str, Any]) -> dict[str, Any]:
        ask = Ask(request=0, verb="erase", arguments=encode_arguments(wanted))
        patience = self._patience and max(self._patience, ERASE_S)
        return dict(
            self._request_patiently(
                ask, ERASE_BUSY_S, "Busy", patience, is_repeatable=wanted["dry_run"]
            )
        )

    def actors(self, type: str = "", *, limit: int = 100, after: str | None = None) -> ActorPage:
        """Lists one page of the actors that have stored state or unfinished calls.

        Args:
            type: Only actors of this type.
            limit: The most actors on the page, up to 1,000.
            after: The `next` of the previous page.

        Returns:
            An `ActorPage`, which is a list of dicts as in ``mesh actors --json``, sorted by type
            and key. Its attribute `next` is the cursor of the next page, or None on the last page.
            Its attribute `unanswered` names the partitions whose actors are missing.
        """
        return ActorPage(self.ask("actors.list", page_wanted(type, limit, after)))

    def actor(self, type: str, key: str | int, *, after: str = "") -> dict[str, Any]:
        """Returns an actor with its queue and a preview of its memory, without sensitive values.

        The dict has the keys of ``mesh actors show --json``. Unless its ``next`` is None, pass that
        as `after` to see more names of the memory.

        Raises:
            Refused: ``UnknownActor`` or ``Unavailable``.
        """
        return dict(self.ask("actors.show", {"actor": type, "key": key, "after": after}))

    def delete_actor(self, type: str, key: str | int) -> dict[str, Any]:
        """Deletes an actor's memory from all replicas, and returns the actor as `actors` listed it.

        This cannot be undone. The actor's past turns are kept; see `erase`.

        Raises:
            Refused: ``ActorBusy`` if it has unfinished turns, ``UnknownActor``, ``Unavailable`` or
                ``OutcomeUnknown``.
        """
        arguments = encode_arguments({"actor": type, "key": key})
        ask = Ask(request=0, verb="actors.delete", arguments=arguments)
        return dict(self._request(ask, is_repeatable=False))

    def move(
        self,
        workflow: SkillLike,
        version: str,
        *,
        tasks: str | Iterable[str] | None = None,
        dry_run: bool = False,
        progress: Progress | None = None,
    ) -> dict[str, Any]:
        """Migrates the suspended and queued runs of a workflow to another version of its code.

        The home peer is the peer that this client is connected to.

        A worker of the home peer replays each run against that version. A run is moved only if it
        replays without any difference, and its history has not grown since.

        Args:
            workflow: The workflow's name. Pass ``name@version`` or the function to move only the
                runs of that version.
            version: The version to move the runs to. The home peer must host it.
            tasks: The ids of the runs. The default is all runs that have not ended.
            dry_run: Whether to check everything without moving anything.
            progress: A function that is called after each run, with the number of runs checked so
                far and the total.

        Returns:
            A dict. ``moved`` has the ids of the runs that are on the new version now, or would be
            in a dry run. ``refused`` has the ``task``, ``kind`` and ``reason`` of each run that was
            not moved. ``silent`` has the names of peers that did not list their runs, and
            ``unavailable`` the partitions whose runs no peer listed. ``dry_run`` repeats the
            argument.

        Raises:
            Refused: The home peer does not host that version (``NotHosted``).
        """

        def request(verb: str, arguments: dict[str, Any]) -> Any:
            ask = Ask(request=0, verb=verb, arguments=encode_arguments(arguments))
            return self._request(ask, REPLAY_PATIENCE_S)

        def pause(seconds: float) -> None:
            self._transport.wait(Awaited(Question(Ping(request=0)), lambda: False), seconds)

        name, source = skill_named(workflow)
        named = [tasks] if isinstance(tasks, str) else None if tasks is None else list(tasks)
        move = Move(request, pause, name, typed("version", version, str), dry_run=dry_run)
        return move.run(source, named, progress)

    def trace(self, key: str = "", *, chain: str = "") -> ChainTrace:
        """Lists what led to a blackboard entry, the runs that it caused, and what those wrote.

        Args:
            key: The entry's key. The trace shows the latest chain that the entry was part of.
            chain: The id of another chain to show, from the ``cause`` of one of its tasks.

        Returns:
            The nodes of a tree, depth first. Each has a ``kind`` (``entry``, ``topic`` or ``run``),
            a ``name`` and a ``depth``. A run also has its ``task``, ``hop``, ``state`` and
            ``error``. A reaction or subscription that has yet to begin is of the kind ``pending``,
            and has ``why``. The list is empty if no run has handled or written the entry, and none
            is pending.
        """
        unanswered: list[str] = []
        if typed("key", key, str) or not typed("chain", chain, str):
            entry = self.ask("board.chain", {"key": key})
            key, chain = entry["key"], chain or entry["chain"]
        if not chain:
            runs = self._listed({"only": {"roots": True, "tags": [["key", key]]}})
            causes = [run["cause"] for run in runs if run.get("cause")]
            chain = next((each["chain"] for each in causes if each["source"] == key), "")
            unanswered = runs.unanswered
        if not chain:
            return self._with_pending([], key, unanswered)
        page = self._listed({"limit": chain_trace.TASKS_LIMIT, "only": {"chain": chain}})
        nodes = chain_trace.nodes_of(page, key)
        trace = self._with_pending(nodes, key, page.unanswered or unanswered)
        trace.is_cut_short, trace.chain = bool(page.next), chain
        trace.spent = chain_trace.spent_by_runs(page)
        return trace

    def _with_pending(
        self, nodes: list[dict[str, Any]], key: str, unanswered: list[str]
    ) -> ChainTrace:
        keys = {node["name"] for node in nodes if node["kind"] == "entry"} | {key} - {""}
        try:
            told = self.ask("reactions.due", {"keys": sorted(keys)})
        except Refused as error:
            if error.kind not in ("UnknownVerb", "Forbidden"):  # The peer is of an older release.
                raise
            return ChainTrace(nodes, unanswered)
        has_topics = any(node["kind"] == "topic" for node in nodes)
        lagging = self.topics() if has_topics else MeshList((), [])
        shown = chain_trace.with_pending(nodes, key, told["due"], lagging)
        return ChainTrace(shown, unanswered or unheard(told) or lagging.unanswered)

    def _listed(self, wanted: dict[str, Any]) -> TaskPage:
        told = self.ask("tasks", {**wanted, "everywhere": True})
        return page_of(told, wanted.get("only", {}))

    def questions(self, id: str = "") -> MeshList:
        """Lists the open questions that tasks have asked people with ``ctx.ask``, oldest first.

        The list covers the whole mesh, and has at most 1000 questions. Its attribute `unanswered`
        names the peers and partitions whose questions are missing, and `left` counts the rest.

        Args:
            id: Returns only this question, in full, even if it has already been answered.

        Raises:
            Refused: With `id`: ``UnknownQuestion``, or ``Unavailable`` if a partition is silent.
        """
        told = self.ask("questions", {"id": id})
        return MeshList(told["questions"], unheard(told), told.get("left", 0))

    def answer(self, id: str, value: Any) -> dict[str, Any]:
        """Answers a question that a task has asked with ``ctx.ask``, given the question's id.

        The first valid answer is accepted. It does not matter which peer stores the question.
        With ``options(key=…)``, repeating the accepted answer succeeds again.

        Returns:
            A dict with the ``id``, the ``answer``, and ``by``, which names who answered as
            ``user@peer``.

        Raises:
            Refused: The kind is ``AnsweredAlready``, ``QuestionEnded``, ``UnknownQuestion``,
                ``InvalidAnswer`` or ``NotAllowed``. It can also be ``Unreachable`` with
                `outcome_unknown` set. Then the answer may have been accepted, and giving it again
                is safe.
        """
        # Sent again by way of another peer it is the same answer.
        key = hashlib.sha256(self._options.key.encode() or os.urandom(8)).hexdigest()[:32]
        given = {"id": id, "value": value, "key": key}
        try:
            return dict(self.ask("answer", given))
        except Refused as refused:
            if refused.kind == UNREACHABLE:
                raise with_unknown_outcome(refused) from None
            raise

    def send(self, id: str, name: str, value: Any = None) -> None:
        """Sends a message to a workflow, which reads it with ``ctx.receive(name)``.

        With ``options(key=…)``, the message is delivered once for each key and task, however often
        and through whichever peer it is sent.

        Args:
            id: The workflow's task id.
            name: The message's name, which the workflow passes to ``ctx.receive``.
            value: The message's payload.

        Raises:
            Refused: ``UnknownTask``, ``Ended``, ``MailboxClosed``, ``Busy`` if the mailbox is full,
                or ``KeyConflict`` if the key was used for a message with another name or value. If
                `outcome_unknown` is set, usually with the kind ``Unreachable``, the message may
                still arrive. This client then reuses the key when it next sends an equal message,
                so that it arrives once. Other clients need the key that the error names.
        """
        self._deliver(id, name, value)

    def _deliver(self, task: str, name: str, value: Any) -> None:
        """Sends a message to a task, and again with the same key if a failover gets in the way."""
        message = {"task": task, "name": name, "value": value}
        content, unconfirmed = bytes(encode_arguments(message)), self._core.unconfirmed_messages
        earlier = "" if self._options.key else unconfirmed.pop(content, "")
        key = self._options.key or earlier or os.urandom(8).hex()
        last = Refused(UNREACHABLE, "") if earlier else None
        for _ in range(DELIVERIES):
            try:
                self.ask("send", {**message, "key": key})
            except Refused as refused:
                if not may_have_arrived(refused, was_unconfirmed=last is not None):
                    raise
                last = refused
                if refused.kind != UNREACHABLE:
                    break
            else:
                return
        assert last is not None, "every try was refused"
        is_kept = bool(self._options.key or earlier) or len(unconfirmed) < UNCONFIRMED_LIMIT
        if is_kept and not self._options.key:
            unconfirmed[content] = key
        how = "with this client, or" if is_kept else "only"
        text = (
            f"the outcome is unknown, because no leader has confirmed the message to task {task}; "
            f"sending it again is safe {how} with the key {key!r}"
        )
        if last.kind != UNREACHABLE:
            text += f" ({last.message})"
        raise with_unknown_outcome(last, text)

    def peers(self) -> list[dict[str, Any]]:
        """Lists the peers of the mesh, as seen by the peer that this client is connected to."""
        return list(self.ask("peers"))

    def ask(self, verb: str, arguments: Any = None) -> Any:
        """Sends a low-level command to the peer that this client is connected to.

        `verb` is the name of any command of the local protocol. This returns the peer's reply. It
        does not ask a person, as `Context.ask` does; `questions` and `answer` are for those.

        Raises:
            Refused: The peer does not know the command `verb`, or cannot answer it.
            TimeoutError: The peer did not reply within 30 seconds. Only the synchronous `Client`
                has this timeout.
        """
        # A redrive is sent again only with a nonce, which the holder of a token cannot give.
        if verb == "redrive" and not self._core.token and isinstance(arguments, dict):
            return self._redrive(with_nonce(arguments))
        ask = Ask(request=0, verb=verb, arguments=encode_arguments(arguments))
        return self._request(ask, is_repeatable=verb not in NEVER_RESENT)

    def _redrive(self, arguments: dict[str, Any]) -> Any:
        ask = Ask(request=0, verb="redrive", arguments=encode_arguments(arguments))
        try:
            return self._request(ask, is_repeatable=False)
        except Refused as error:
            if error.kind != OUTCOME_UNKNOWN:
                raise
        try:
            return after_lost_answer(self._request(ask))
        except Refused as error:
            raise with_unknown_outcome(error) from None

    # Inside.

    def _wait_for(self, entry: ClientTask, timeout: float | None = None) -> SettledTask | Refused:
        """Waits for a task to end and returns its final record or its refusal. Used by `Handle`.

        Raises:
            TimeoutError: The task did not end within `timeout` seconds.
        """
        carrier = self._transport.usable()
        if carrier is not self._transport and entry.outcome is None:
            entry = carrier.core.like(entry)
            carrier.do(partial(carrier.core.submit, [entry]))
        elif entry.neighbours is not None:
            self._attach(entry)
        elif not carrier.core.knows([entry]):
            carrier.do(partial(carrier.core.resume, [entry]))
        if not wait_for_end(carrier, entry, timeout):
            raise TimeoutError(f"task {entry.id} has not ended within {timeout} s")
        assert entry.outcome is not None, "waited for"
        return entry.outcome

    def _parts_of(self, entry: ClientTask, timeout: float | None) -> Iterator[Any]:
        """Yields the values that a task streams, as they arrive. This implements `Handle.parts`.

        Values that had not arrived when the task ended are taken from its result.
        """
        yield from self._read_stream(entry, StreamReader(entry.id, entry.order.read), timeout)

    def _stream_of(
        self, entry: ClientTask, start: int | str, timeout: float | None
    ) -> Iterator[StreamEvent]:
        """Yields a task's stream from a given point. This implements `Handle.stream`."""
        reader = ResumingReader(entry.id, entry.order.read, start)
        try:
            for event in self._read_stream(entry, reader, timeout):
                yield event
        except TaskFailed as failed:
            # The leader has the parts of a workflow. If it was stopped, the live ones are newer.
            try:
                is_late = not reader.is_live or failed.state in ("failed", "dead")
                reader.advance(None)  # The peer that has answered so far need not be the leader.
                while is_late and (told := self._next_parts(reader)):
                    for event in reader.take(told):
                        yield event
            except Refused as refused:
                if self._core.token and (refused.retry_after is not None or self._core.denial):
                    raise refused from None  # The stream is not complete, and can be resumed.
            raise

    def _next_parts(self, cursor: Cursor, ends_with: ClientTask | None = None) -> Any:
        ask = Ask(request=0, verb=PARTS, arguments=encode_arguments(cursor.wanted))
        return self._request(ask, ends_with=ends_with)

    def _read_stream(
        self, entry: ClientTask, reader: StreamReader | ResumingReader, timeout: float | None
    ) -> Iterator[Any]:
        self._attach(entry)
        clock = self._core.clock
        until = None if timeout is None else clock() + timeout

        def is_open() -> bool:
            return entry.outcome is None and (until is None or clock() < until)

        while is_open():
            expected_at = self._core.peer_expected_at
            try:
                told = self._next_parts(reader, entry)
            except TimeoutError:
                if self._core.peer_expected_at == expected_at:
                    raise
                continue  # A stream waits for a restarting or frozen peer, as a result does.
            except Refused as refused:
                if refused.retry_after is None:
                    break  # The peer is older, for example. The result has all parts.
                wait_for_end(self._transport.usable(), entry, refused.retry_after)
                continue
            if told is None and not is_open():
                break  # The stream has not paused.
            for part in reader.take(told):
                yield part
        try:
            result = value_of(self._wait_for(entry, until and max(0, until - clock())))
        except TimeoutError:
            raise TimeoutError(f"task {entry.id} has not ended within {timeout} s") from None
        if isinstance(result, Exception):
            raise result
        pages: Iterable[list[Any]]
        if isinstance(reader, ResumingReader):
            pages = reader.last_pages(result)
        else:
            pages = [reader.end(result)]
        for page in pages:
            for part in page:
                yield part

    def _attach(self, entry: ClientTask) -> None:
        """Asks the peer to report a task's outcome, unless already asked. Used by `Handle`."""
        if entry.neighbours is not None:
            with contextlib.suppress(ConnectionLost, NoPeer):  # The waiting calls raise it.
                self._transport.do(partial(self._core.attach, entry))

    def _give_up(self, entry: ClientTask) -> None:
        """Stops waiting for a task. This implements `Handle.give_up`."""
        with contextlib.suppress(ConnectionLost, NoPeer):  # then there is nobody to tell
            self._transport.do(partial(self._core.give_up, entry))

    def _entry(
        self,
        core: ClientCore,
        skill: SkillLike,
        inputs: Mapping[str, Any],
        *,
        awaited: bool = False,
    ) -> ClientTask:
        order = core.order(skill, self._options, collect=False, awaited=awaited)
        order.is_single = True
        return core.entry(order, 0, encode_inputs(inputs), self._options.key)

    @property
    def board(self) -> "local.Board":
        """The blackboard, a key-value store that all peers share."""
        return local.Board(self._ask_board)

    @property
    def blobs(self) -> "local.Blobs":
        """The content-addressed store for values of up to 64 MiB, which any peer can read."""
        return local.Blobs(self._ask_board)

    @property
    def tokens(self) -> "local.Tokens":
        """The access tokens, with which others may use a part of the mesh."""
        return local.Tokens(self._ask_board)

    def chain(self, id: str) -> "local.Chain":
        """Returns the handle of a chain by its id, without checking that the chain exists."""
        return self.board.chain(id)

    def _ask_board(self, asked: "BoardAsked") -> Any:
        if asked.verb in ("chain.wait", "chain.cancel"):
            return self._await_chain(asked)
        if asked.verb == "erase":
            return self._erase(asked.arguments)
        if asked.verb not in ("board.write", "chain.post"):
            return asked.read(self._send_asked(asked))
        if is_post := asked.verb == "chain.post":
            from mesh.local.requests.chains import check_options  # Most clients never load it.

            check_options(self._options, asked, is_client=True)
        elif self._options.principal or self._options.budget:
            from mesh.local.requests.chains import warn_of_unpaid_write

            warn_of_unpaid_write()
        send = self._send_post if is_post else self._send_asked
        for _ in range(2 if asked.is_repeatable and not is_post else 1):
            answer = send(asked, turn=self._core.next_turn())
            if not self._core.disowns_turn(answer.pop("overtaken_by", 0)):
                return asked.read(answer)
        raise Refused(
            "OutcomeUnknown",
            "a part of this write was skipped, because somebody else has written under this "
            "client's name: read the values before you repeat it",
        )

    def _send_post(self, asked: "BoardAsked", turn: tuple[bytes, int, bool]) -> Any:
        try:
            return self._send_asked(asked, turn=turn, nonce=f"{self._core.run}/{turn[1]}")
        except Refused as refused:
            if refused.retry_after is None:
                raise
            raise with_unknown_outcome(refused) from None  # An earlier try may have written.

    def _await_chain(self, asked: "BoardAsked") -> Any:
        """Waits in short requests, because one that is resent after a failover begins afresh."""
        left = asked.arguments["wait_ms"]
        ends = self._core.clock() + (left or 0) / 1000
        while True:
            wait_ms = CHAIN_WAIT_MS if left is None else min(left, CHAIN_WAIT_MS)
            report = asked.read(self._send_asked(asked, wait_ms=wait_ms))
            if left is not None:
                left = 0 if left == wait_ms else max(0, milliseconds(ends - self._core.clock()))
            if report.is_at_rest or left == 0:
                return report

    def _send_asked(self, asked: "BoardAsked", **more: Any) -> Any:
        arguments = encode_arguments({**asked.arguments, **more})
        ask = Ask(request=0, verb=asked.verb, arguments=arguments)
        return self._request_patiently(ask, BUSY_S, is_repeatable=asked.is_repeatable)

    def _request_patiently(
        self,
        ask: Ask,
        busy_s: float,
        kind: str = "",
        patience: float | None = None,
        *,
        is_repeatable: bool,
    ) -> Any:
        """Sends a request again for up to `busy_s`, while refusals of any or one kind say when."""
        until = self._core.clock() + busy_s
        while True:
            try:
                return self._request(ask, patience, is_repeatable=is_repeatable)
            except Refused as refusal:
                if refusal.kind == CATCHING_UP:  # The peer ends that wait if it makes no progress.
                    until = self._core.clock() + busy_s
                pause = refusal.retry_after if kind in ("", refusal.kind) else None
                if pause is None or self._core.clock() + pause > until:
                    raise
                self._transport.wait(Awaited(Question(ask), lambda: False), pause)

    def _request(
        self,
        message: LocalMessage,
        patience: float | None = None,
        *,
        is_repeatable: bool = True,
        ends_with: ClientTask | None = None,
    ) -> Any:
        patience = patience or self._patience
        carrier = self._transport.usable()
        question = Question(message, is_repeatable)
        answered = Awaited(question, lambda: question.answer is not None)
        if ends_with is not None:
            question.bell = Relay(ends_with)
            answered = Awaited(ends_with, lambda: question.answer or ends_with.outcome)
        try:
            carrier.do(partial(carrier.core.ask, question))
            left, latest = patience, carrier.core.clock() + PROGRESS_S
            while not carrier.wait(answered, left):
                left = min(carrier.core.moved_at, latest) + (patience or 0) - carrier.core.clock()
                if left <= 0:
                    text = f"the peer {self.home} has not answered within {patience:g} s"
                    raise TimeoutError(text)
        except BaseException:
            carrier.note(partial(carrier.core.drop, question))
            if carrier.core.has_outgoing:  # its peer may still work on it
                with contextlib.suppress(ConnectionLost):
                    carrier.do(lambda: None)
            raise
        if isinstance(question.answer, Refused):
            raise question.answer
        if question.answer is None:  # the task has ended first
            carrier.note(partial(carrier.core.drop, question))
            return None
        return decode_answer(question.answer.value)
