"""The client's methods that start tasks, for coroutines.

The overloads let type checkers check a call's inputs and result against the type hints of a
function that is decorated with ``@agent.skill``.
"""

from collections.abc import AsyncIterator, Iterable, Mapping
from typing import TYPE_CHECKING, Any, ParamSpec, TypeVar, overload

from mesh.client.async_batches import submit_all
from mesh.client.async_waiting import as_they_end, in_order, submit_and_wait
from mesh.client.calls.async_handles import AsyncHandle, AsyncHandleCalls
from mesh.client.core import ClientCore, ClientTask
from mesh.client.mapping import WINDOW, MapWindow
from mesh.client.outcome import Outcome, value_of
from mesh.local.errors import BatchRefused
from mesh.local.ipc.value_encoding import encode_inputs
from mesh.local.options import SkillLike, refuse_unnamed

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine
    from typing import Concatenate, Literal, TypeAlias

    from mesh.agent.context.context import Context
    from mesh.agent.outcome import Result

P = ParamSpec("P")
T = TypeVar("T")

if TYPE_CHECKING:
    Told: TypeAlias = Coroutine[Any, Any, Result[T]] | Result[T]
    """What a handler gives that says more than a value."""


class AsyncSubmittingCalls(AsyncHandleCalls):
    """The methods of `AsyncClient` that call skills."""

    if TYPE_CHECKING:

        @overload
        async def call(
            self,
            skill: Callable[Concatenate[Context, P], Told[T]],
            /,
            *args: P.args,
            **inputs: P.kwargs,
        ) -> T: ...

        @overload
        async def call(
            self,
            skill: Callable[Concatenate[Context, P], Coroutine[Any, Any, T]],
            /,
            *args: P.args,
            **inputs: P.kwargs,
        ) -> T: ...

        @overload
        async def call(
            self,
            skill: Callable[Concatenate[Context, P], T],
            /,
            *args: P.args,
            **inputs: P.kwargs,
        ) -> T: ...

        @overload
        async def call(
            self,
            skill: Callable[P, Told[T]],
            /,
            *args: P.args,
            **inputs: P.kwargs,
        ) -> T: ...

        @overload
        async def call(
            self,
            skill: Callable[P, Coroutine[Any, Any, T]],
            /,
            *args: P.args,
            **inputs: P.kwargs,
        ) -> T: ...

        @overload
        async def call(self, skill: Callable[P, T], /, *args: P.args, **inputs: P.kwargs) -> T: ...

        @overload
        async def call(self, skill: str, /, **inputs: Any) -> Any: ...

    async def call(self, skill: SkillLike, /, *args: Any, **inputs: Any) -> Any:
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
        await submit_and_wait(carrier, entry)
        assert entry.outcome is not None, "waited for"
        value = value_of(entry.outcome, entry.order.read)
        if isinstance(value, Exception):
            raise value
        return value

    if TYPE_CHECKING:

        @overload
        async def submit(
            self,
            skill: Callable[Concatenate[Context, P], Told[T]],
            /,
            *args: P.args,
            **inputs: P.kwargs,
        ) -> AsyncHandle[T]: ...

        @overload
        async def submit(
            self,
            skill: Callable[Concatenate[Context, P], Coroutine[Any, Any, T]],
            /,
            *args: P.args,
            **inputs: P.kwargs,
        ) -> AsyncHandle[T]: ...

        @overload
        async def submit(
            self,
            skill: Callable[Concatenate[Context, P], T],
            /,
            *args: P.args,
            **inputs: P.kwargs,
        ) -> AsyncHandle[T]: ...

        @overload
        async def submit(
            self,
            skill: Callable[P, Told[T]],
            /,
            *args: P.args,
            **inputs: P.kwargs,
        ) -> AsyncHandle[T]: ...

        @overload
        async def submit(
            self,
            skill: Callable[P, Coroutine[Any, Any, T]],
            /,
            *args: P.args,
            **inputs: P.kwargs,
        ) -> AsyncHandle[T]: ...

        @overload
        async def submit(
            self,
            skill: Callable[P, T],
            /,
            *args: P.args,
            **inputs: P.kwargs,
        ) -> AsyncHandle[T]: ...

        @overload
        async def submit(self, skill: str, /, **inputs: Any) -> AsyncHandle[Any]: ...

    async def submit(self, skill: SkillLike, /, *args: Any, **inputs: Any) -> AsyncHandle[Any]:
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
        carrier = await submit_and_wait(carrier, entry, lambda each: each.id)
        if entry.outcome is not None and not entry.id:
            raise value_of(entry.outcome)
        return AsyncHandle(self._over(carrier), entry)

    if TYPE_CHECKING:

        @overload
        async def submit_many(
            self,
            skill: Callable[..., Told[T]],
            inputs: Iterable[Mapping[str, Any]],
            *,
            keys: Iterable[str] | None = None,
            progress: Callable[[int], object] | None = None,
            resume: BatchRefused | None = None,
            on_accepted: Callable[[int, str], object] | None = None,
        ) -> list[AsyncHandle[T]]: ...

        @overload
        async def submit_many(
            self,
            skill: Callable[..., Coroutine[Any, Any, T]],
            inputs: Iterable[Mapping[str, Any]],
            *,
            keys: Iterable[str] | None = None,
            progress: Callable[[int], object] | None = None,
            resume: BatchRefused | None = None,
            on_accepted: Callable[[int, str], object] | None = None,
        ) -> list[AsyncHandle[T]]: ...

        @overload
        async def submit_many(
            self,
            skill: Callable[..., T],
            inputs: Iterable[Mapping[str, Any]],
            *,
            keys: Iterable[str] | None = None,
            progress: Callable[[int], object] | None = None,
            resume: BatchRefused | None = None,
            on_accepted: Callable[[int, str], object] | None = None,
        ) -> list[AsyncHandle[T]]: ...

        @overload
        async def submit_many(
            self,
            skill: str,
            inputs: Iterable[Mapping[str, Any]],
            *,
            keys: Iterable[str] | None = None,
            progress: Callable[[int], object] | None = None,
            resume: BatchRefused | None = None,
            on_accepted: Callable[[int, str], object] | None = None,
        ) -> list[AsyncHandle[Any]]: ...

    async def submit_many(
        self,
        skill: SkillLike,
        inputs: Iterable[Mapping[str, Any]],
        *,
        keys: Iterable[str] | None = None,
        progress: "Callable[[int], object] | None" = None,
        resume: BatchRefused | None = None,
        on_accepted: "Callable[[int, str], object] | None" = None,
    ) -> list[AsyncHandle[Any]]:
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
        entries = await submit_all(carrier, order, inputs, keys, progress, resume, on_accepted)
        client = self._over(carrier)
        return [AsyncHandle(client, entry) for entry in entries]

    if TYPE_CHECKING:

        @overload
        def map(
            self,
            skill: Callable[..., Told[T]],
            inputs: Iterable[Mapping[str, Any]],
            *,
            return_exceptions: Literal[False] = False,
            window: int = WINDOW,
        ) -> AsyncIterator[T]: ...

        @overload
        def map(
            self,
            skill: Callable[..., Coroutine[Any, Any, T]],
            inputs: Iterable[Mapping[str, Any]],
            *,
            return_exceptions: Literal[False] = False,
            window: int = WINDOW,
        ) -> AsyncIterator[T]: ...

        @overload
        def map(
            self,
            skill: Callable[..., T],
            inputs: Iterable[Mapping[str, Any]],
            *,
            return_exceptions: Literal[False] = False,
            window: int = WINDOW,
        ) -> AsyncIterator[T]: ...

        @overload
        def map(
            self,
            skill: SkillLike,
            inputs: Iterable[Mapping[str, Any]],
            *,
            return_exceptions: bool = False,
            window: int = WINDOW,
        ) -> AsyncIterator[Any]: ...

    def map(
        self,
        skill: SkillLike,
        inputs: Iterable[Mapping[str, Any]],
        *,
        return_exceptions: bool = False,
        window: int = WINDOW,
    ) -> AsyncIterator[Any]:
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
    ) -> AsyncIterator[tuple[int, Outcome]]:
        """Runs a skill once for each dict of inputs, and yields the outcomes as the tasks end.

        Each item is an ``(index, Outcome)`` pair, where the index is the position in `inputs`. A
        failed task is reported in its `Outcome` instead of being raised. `window` is as for `map`.
        """
        order = self._core.order(skill, self._options, collect=True, awaited=True)
        return as_they_end(self._transport, order, MapWindow(order, inputs, window))

    async def stream(self, skill: SkillLike, /, **inputs: Any) -> AsyncIterator[Any]:
        """Runs a skill whose handler is a generator, and yields its parts as they arrive.

        If an attempt is lost and the stream starts again, a `Restart` is yielded: discard the parts
        that came before it. Leaving the loop early cancels the task, unless it has a `key`.

        Raises:
            TaskFailed: The task ended without a result.
            Refused: The task was not accepted.
        """
        handle = await self.submit(skill, **inputs)
        try:
            async for part in handle.parts():
                yield part
        except BaseException:
            handle.give_up()
            raise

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
