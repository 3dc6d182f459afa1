"""What a handler may have kept: functions, questions, messages, waits, the time, chance.

In a workflow each is a step, and answers from record when the handler runs again; so are the
questions to the blackboard, the electors and the blobs. A plain skill can ask people, too.
"""

import inspect
import time
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping
from functools import partial
from random import Random
from typing import TYPE_CHECKING, Any, ParamSpec, TypeVar, overload

import msgspec

from mesh.agent.functions import Timeout, name_of_function, outcome_of
from mesh.agent.journal import After, Journal, Leave, Patience
from mesh.agent.kept_blobs import KeptBlobs
from mesh.agent.notes import (
    ASK,
    BEGIN,
    DONE,
    LABEL_LIMIT,
    NOTE,
    OPEN,
    RECEIVE,
    SLEEP,
    Noted,
    refused,
)  # fmt: skip
from mesh.agent.outcome import GoOn, OutcomeUnknown, StepFailed, Unanswered
from mesh.agent.places import LANE, STEP
from mesh.agent.questions import NOTHING, body_of, question_of
from mesh.agent.shared import Asking, Shared
from mesh.agent.signature import returned_by
from mesh.local.async_blobs import AsyncBlobs
from mesh.local.board_requests import BoardAsked
from mesh.local.codec import encode_value
from mesh.local.errors import Refused
from mesh.local.messages import INPUT_LIMIT, KeptStep, LocalJob
from mesh.local.models import read_model
from mesh.local.options import Options, checked_seconds, milliseconds, typed
from mesh.local.strong_requests import Grant
from mesh.local.values import decode_value, encode_plain

T = TypeVar("T")
P = ParamSpec("P")

InThread = Callable[[Callable[[], Any]], Awaitable[Any]]
SHORT_SLEEP_S = 5.0
"""A handler that sleeps longer is put away."""
UNANSWERED = ("Unanswered", "Expired")
"""Kinds of steps that ended because their time was up."""


class Steps(Shared):
    """The part of a context whose values a workflow keeps."""

    task: str
    _job: LocalJob
    _port: Asking
    _options: Options
    _clock: Callable[[], float]
    _journal: Journal | None = None
    _in_thread: InThread | None = None

    # What only workflows have.

    if TYPE_CHECKING:

        @overload
        async def step(
            self,
            function: Callable[P, Coroutine[Any, Any, T]],
            /,
            *args: P.args,
            **kwargs: P.kwargs,
        ) -> T: ...

        @overload
        async def step(
            self, function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs
        ) -> T: ...

    async def step(self, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        """Runs a function here, and keeps its value; a plain one runs in a thread.

        In each later attempt the value comes from record. It is what the function's return
        annotation says, or else a plain value, the first time as well. Options: ``retries`` (2),
        ``backoff``, ``timeout`` for each attempt, and ``repeatable=False`` for what may not run
        again where nobody knows how it ended.

        Raises:
            StepFailed: it raised as often as it may; each replay raises this again.
            OutcomeUnknown: it is not repeatable, and an earlier attempt was lost with it.
        """
        self._workflow("step")
        write, read = returned_by(function)
        name = name_of_function(function)
        options = self._options

        async def call() -> Any:
            value = await self._run_function(partial(function, *args, **kwargs), function)
            # As of `lambda: fetch(url)`, which does not tell that it makes a coroutine.
            return await value if inspect.isawaitable(value) else value

        async def run(place: str) -> Noted:
            reset = STEP.set(place)
            try:
                return await outcome_of(call, write, options, self._rest)
            except Timeout:
                raise OutcomeUnknown(name, self._key_of(place)) from None
            finally:
                STEP.reset(reset)

        step = await self._noted(name, run)
        if step.state == DONE:
            return read(decode_value(step.value))
        raise StepFailed(name, step.error_kind, step.error_message)

    if TYPE_CHECKING:

        @overload
        async def receive(self, name: str, *, type: type[T], timeout: float | None = None) -> T: ...

        @overload
        async def receive(
            self, name: str, *, timeout: float | None = None, type: Any = None
        ) -> Any: ...

    async def receive(self, name: str, *, timeout: float | None = None, type: Any = None) -> Any:
        """The oldest message of a name that was sent to this task, and that no other step took.

        Args:
            name: as in `Client.send`.
            timeout: seconds to wait for one; None for as long as it takes.
            type: what its value is converted to.

        Raises:
            Unanswered: none came in time.
        """
        self._workflow("receive")
        body = encode_value(milliseconds(checked_seconds("timeout", timeout or 0)))
        label = typed("name", name, str)
        if not 0 < len(label) <= LABEL_LIMIT:
            raise ValueError(f"the name of a message has 1 to {LABEL_LIMIT} characters")
        return _value_of(await self._kept(RECEIVE, label, body), type)

    def go_on(self, state: Any = None) -> Any:
        """What to return to begin again without a history: ``return ctx.go_on(state)``.

        The handler runs from its top with the same inputs, and finds the state in `state`.
        """
        self._workflow("go_on")
        return GoOn(state)

    @property
    def state(self) -> Any:
        """What the workflow went on with; None at its first beginning."""
        return _gone_on(self._job)[1]

    # What plain skills have as well.

    if TYPE_CHECKING:

        @overload
        async def ask(
            self,
            text: str,
            *,
            type: type[T],
            options: Iterable[str] = (),
            about: Any = None,
            who: str = "",
            timeout: float | None = None,
            default: Any = NOTHING,
        ) -> T: ...

        @overload
        async def ask(
            self,
            text: str,
            *,
            options: Iterable[str] = (),
            type: Any = None,
            schema: Mapping[str, Any] | None = None,
            about: Any = None,
            who: str = "",
            timeout: float | None = None,
            default: Any = NOTHING,
        ) -> Any: ...

    async def ask(
        self,
        text: str,
        *,
        options: Iterable[str] = (),
        type: Any = None,
        schema: Mapping[str, Any] | None = None,
        about: Any = None,
        who: str = "",
        timeout: float | None = None,
        default: Any = NOTHING,
    ) -> Any:
        """Asks people, or whoever answers: `mesh questions` shows it at every peer.

        Args:
            text: the question.
            options: the answers to choose from.
            type: what the answer is: ``bool``, a dataclass, and so on.
            schema: the same as JSON Schema.
            about: a plain value that is shown with it.
            who: the role that a peer must have to answer.
            timeout: seconds to wait for an answer; None for as long as it takes.
            default: the answer where none came in time.

        Raises:
            Unanswered: none came in time, and there is no default.
        """
        question = question_of(text, options, schema, type, about, who, timeout, default)
        label = question.text.partition("\n")[0][:LABEL_LIMIT]
        return _value_of(await self._kept(ASK, label, body_of(question)), type)

    async def sleep(self, seconds: float) -> None:
        """Waits so long, under any loop; virtual time in a simulated mesh.

        In a workflow a long wait holds no slot and no memory; in a plain skill it holds its slot.
        """
        if self._journal is None or STEP.get():
            await self._pause(seconds)
            return
        wait_ms = milliseconds(checked_seconds("seconds", seconds))
        patience: Patience = "long" if seconds > SHORT_SLEEP_S else "soon"
        await self._kept(SLEEP, "sleep", encode_value(wait_ms), patience)

    async def now(self) -> float:
        """The time, in seconds since 1970; in a workflow the same in each replay."""
        if self._journal is None or STEP.get():
            return self._wall()

        async def look(place: str) -> Noted:
            return Noted(DONE, encode_value(self._wall()))

        return float(decode_value((await self._noted("now", look)).value))

    @property
    def random(self) -> Random:
        """Random numbers; in a workflow the same ones in each replay, for each branch its own.

        They follow from the task's id: no secrets.
        """
        if self._journal is None or STEP.get():
            if self._own_random is None:
                self._own_random = Random(f"{self.task}/{self._job.attempt}")
            return self._own_random
        branch = self._journal.branch
        if branch.random is None:
            branch.random = Random(f"{self.task}/{_gone_on(self._job)[0]}/{branch.place}")
        own: Random = branch.random
        return own

    _own_random: Random | None = None

    @property
    def idempotency_key(self) -> str:
        """The same for every attempt at this task: pass it to services that take one.

        In a function that is a step it names the step, in a framework's tool or node that call.
        """
        place = STEP.get()
        if not place and self._journal is not None and LANE.get() is not None:
            place = self._journal.branch.place.removesuffix(".")
        return self._key_of(place) if place else self.task

    def _key_of(self, place: str) -> str:
        times = _gone_on(self._job)[0]
        return f"{self.task}/{times}/{place}" if times else f"{self.task}/{place}"

    # The blackboard and blobs.

    @property
    def blobs(self) -> AsyncBlobs:
        """Blobs, for coroutine handlers: ``await ctx.blobs.get(ref)``."""
        return super().blobs if self._journal is None else KeptBlobs(super()._asked, self._noted)

    async def _asked(self, asked: BoardAsked) -> Any:
        if self._journal is None or STEP.get():
            return await super()._asked(asked)

        async def ask(place: str) -> Noted:
            began = self._wall()
            try:
                answer = await super(Steps, self)._asked(
                    msgspec.structs.replace(asked, read=_as_it_is)
                )
            except Refused as error:
                return refused(error)
            return Noted(DONE, encode_value([began, answer]))

        step = await self._noted(asked.verb, ask)
        if step.state != DONE:
            raise Refused(step.error_kind, step.error_message)
        began, answer = decode_value(step.value)
        value = asked.read(answer)
        if isinstance(value, Grant):
            # It counts its time from now, and was given then.
            value = msgspec.structs.replace(value, ends=value.ends - max(0, self._wall() - began))
        return value

    # Inside.

    async def follow(
        self,
        function: Callable[..., Coroutine[Any, Any, T]],
        inputs: Mapping[str, Any],
        *,
        leave: Leave | None = None,
        after: After | None = None,
        in_thread: InThread | None = None,
    ) -> T:
        """Runs the handler of a workflow: what is on record answers, and the rest is kept.

        Args:
            function: the handler.
            inputs: its inputs.
            leave: cancels the handler, to put it away; its attempt then ends as `end_away` says.
            after: calls a function after so many seconds.
            in_thread: runs plain functions that are steps; anyio does it otherwise.
        """
        self._in_thread = in_thread
        if not self._job.steps:
            raise Refused(
                "NoSteps",
                "the peer that keeps this task is of an older release: it keeps no steps",
            )
        parking = self._port.parking(self._job.job)
        self._journal = Journal(
            self._job,
            self._port.children,
            parking,
            make_event=parking.make_event,
            clock=self._clock,
            leave=leave,
            after=after,
        )
        await self._journal.recall()
        return await self._journal.follow(function(self, **inputs))

    @property
    def awaited(self) -> list[str]:
        """For whoever runs a workflow: the places that it waits for, once it is put away."""
        return [] if self._journal is None else self._journal.awaited

    def gone_on(self, state: Any) -> msgspec.Raw:
        """For the end of an attempt: what the next one begins with, and how often there was one.

        Raises:
            TypeError, Refused: the state cannot travel.
        """
        raw = encode_plain([_gone_on(self._job)[0] + 1, state])
        size = memoryview(raw).nbytes
        if size > INPUT_LIMIT:
            raise Refused("TooLarge", f"a state of {size} bytes is over the limit of {INPUT_LIMIT}")
        return raw

    def _workflow(self, member: str) -> Journal:
        if self._journal is None:
            raise TypeError(
                f"ctx.{member} is for workflows, whose steps are kept: write @agent.workflow in "
                "place of @agent.skill"
            )
        return self._journal

    async def _noted(self, label: str, make: Callable[[str], Awaitable[Noted]]) -> KeptStep:
        """What `make` came to at this place, now or in an earlier attempt."""
        journal = self._workflow("step")
        with journal.step(label, self._options.key) as place:
            step = journal.recorded(place, NOTE, label)
            if step is not None and step.state != OPEN:
                await journal.answered(place)
                return step
            if not self._options.repeatable:
                if step is not None:
                    raise OutcomeUnknown(label, self._key_of(place))
                await journal.keep(place, BEGIN, label)
            noted = await make(place)
            return await journal.keep(place, NOTE, label, noted.body())

    async def _kept(
        self, kind: str, label: str, body: msgspec.Raw, patience: Patience = "long"
    ) -> KeptStep:
        """How something ended that the custodian sees to."""
        journal = self._journal
        if journal is None:
            async with self._port.parking(self._job.job).waiting():
                return await self._port.children.keep(self._job, "", kind, label, body)
        with journal.step(label, self._options.key) as place:
            step = journal.recorded(place, kind, label)
            if step is None or step.state == OPEN:
                return await journal.keep(place, kind, label, body, patience)
            await journal.answered(place)
            return step

    async def _run_function(self, call: Callable[[], Any], function: Callable[..., Any]) -> Any:
        """Runs a function that is a step: on the loop, or in a thread."""
        if not inspect.iscoroutinefunction(function):
            call = partial(self._in_thread or _in_thread, call)
        seconds = self._options.timeout
        if not seconds:
            return await call()
        import anyio

        with anyio.move_on_after(seconds):
            return await call()
        raise Timeout(f"it did not end within {seconds:g} s")

    async def _rest(self, seconds: float) -> None:
        """Waits until a step is tried again, the slot given back meanwhile."""
        async with self._port.parking(self._job.job).waiting():
            await self._pause(seconds)

    async def _pause(self, seconds: float) -> None:
        import anyio

        await anyio.sleep(seconds)

    def _wall(self) -> float:
        return time.time()


def journal_of(context: Steps | None) -> Journal | None:
    """For integrations: the journal that takes steps here; None in plain skills and in steps."""
    return None if context is None or STEP.get() else context._journal  # noqa: SLF001


async def _in_thread(call: Callable[[], Any]) -> Any:
    from anyio.to_thread import run_sync

    return await run_sync(call, abandon_on_cancel=True)


def _as_it_is(answer: Any) -> Any:
    return answer


def _value_of(step: KeptStep, kind: Any) -> Any:
    """The value of a question or a message.

    Raises:
        StepFailed: there is none, or not of that type.
    """
    if step.state != DONE:
        failure = Unanswered if step.error_kind in UNANSWERED else StepFailed
        raise failure(step.label, step.error_kind, step.error_message)
    value = decode_value(step.value)
    if kind is None:
        return value
    try:
        return msgspec.convert(value, kind, str_keys=True, dec_hook=read_model)
    except msgspec.ValidationError as error:
        raise StepFailed(step.label, "InvalidAnswer", str(error)) from None


def _gone_on(job: LocalJob) -> tuple[int, Any]:
    found = decode_value(job.state)
    return (0, None) if found is None else (found[0], found[1])
