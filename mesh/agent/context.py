"""What a handler is given to know its task, and to call other skills.

Coroutine handlers use `call`, `submit`, `map`, `gather` and `sleep`; plain handlers run
in threads and use `call_sync`, `map_sync` and `sleep_sync`. `progress` and `log` are plain
calls in both. While a handler awaits children its slot is free for others. What workflows
have besides is in `steps`.
"""

import contextlib
import copy
import inspect
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterable, Mapping
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from typing import TYPE_CHECKING, Any, Protocol, TypeVar, Unpack

import msgspec

from mesh.agent.combining import ALL, How, combine
from mesh.agent.outcome import Missing, Partial
from mesh.agent.redaction import redactor, refuse_secrets
from mesh.agent.shared import Asking
from mesh.agent.spending import Meter, Spending
from mesh.agent.wording import text_of
from mesh.local.board_requests import BoardAsked
from mesh.local.deciding import Choices, Decision, decision_of, wanted
from mesh.local.errors import Refused, TaskFailed
from mesh.local.escalating import Escalate, escalation_of, put_after, settled
from mesh.local.messages import NIL, LocalJob, Log, Part, Progress, Submit
from mesh.local.options import (
    HandlerChanges,
    Options,
    SkillLike,
    milliseconds,
    reader_of,
    remaining_ms,
)
from mesh.local.streams import PARTS, StreamReader
from mesh.local.values import decode_value, encode_inputs, encode_plain

if TYPE_CHECKING:
    from mesh.agent.children import Child
    from mesh.agent.parking import Parking

T = TypeVar("T")

Branch = Callable[[], Coroutine[Any, Any, None]]
SAID_LIMIT = 4096
"""Characters of what a handler says, and bytes of the fields of a log line."""


class Port(Asking, Protocol):
    """What a context needs of the process that runs its handler.

    Attributes:
        peer: the name of the peer that it belongs to.
        labels: what that peer, and the agents of this process, say that it is fit for.
    """

    peer: str
    labels: tuple[str, ...]

    def parking(self, job: int) -> "Parking":
        """Where a job stands with its slot; the same object for the same job."""

    def secret(self, name: str) -> str:
        """The value of a secret."""


class ChildHandle:
    """A submitted child: await it, or its `result()`."""

    def __init__(self, context: "Context", child: "Child") -> None:
        self._context = context
        self._child = child

    @property
    def id(self) -> str:
        """The child's task id."""
        return self._child.id

    def __await__(self) -> Any:
        return self.result().__await__()

    async def result(self) -> Any:
        """Waits for the child's value.

        Raises:
            TaskFailed: it ended without one.
        """
        (value,) = await self._context.wait_for([self._child])
        if isinstance(value, Exception):
            raise value
        return value

    def cancel(self) -> None:
        """Asks for the child to be stopped."""
        self._context.cancel_child(self._child)


class Context(Spending):
    """One attempt at one task, as its handler sees it.

    Attributes:
        task: the task's id.
        attempt: the number of this attempt, from 1.
        skill: the skill's name.
        traceparent: the W3C trace context to pass downstream: what is below it is below this run.
        tracestate: the other header of that context, as its caller gave it, or "".
        parent: the id of the task whose handler submitted this one, or "".
    """

    _port: Port

    def __init__(
        self,
        job: LocalJob,
        port: Port,
        *,
        options: Options | None = None,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._job = job
        self._port = port
        self._options = options or Options()
        self._clock = clock
        now = clock()
        self._deadline = now + job.deadline_ms / 1000 if job.deadline_ms else None
        self._ends_at = _earliest(
            self._deadline, now + job.timeout_ms / 1000 if job.timeout_ms else None
        )
        self._stops: list[str] = []
        self._fraction = 0.0
        self.meter = Meter()
        self.missing: list[str] = []
        self.task = job.task
        self.attempt = job.attempt
        self.skill = job.skill
        self.traceparent = job.traceparent
        self.tracestate = job.tracestate
        self.parent = job.parent

    # What it knows.

    @property
    def peer(self) -> str:
        """The name of the peer that runs this attempt."""
        return self._port.peer

    @property
    def labels(self) -> tuple[str, ...]:
        """What that peer is fit for, by its own word and that of the agents beside this one."""
        return self._port.labels

    @property
    def fencing_token(self) -> int:
        """Of the lease that an exclusive task runs under, greater for each attempt; else 0.

        Pass it to what the handler changes outside, which remembers the greatest that it has seen
        and turns away whoever comes with a lower one.
        """
        return self._job.fencing_token

    @property
    def deadline(self) -> float | None:
        """The `time.monotonic()` at which this attempt's time is up; None for no limit."""
        return self._ends_at

    @property
    def time_left(self) -> float | None:
        """Seconds until the deadline, not below 0; None for no limit."""
        return None if self._ends_at is None else max(0.0, self._ends_at - self._clock())

    @property
    def cancelled(self) -> bool:
        """Whether the job is to stop; plain handlers look at it and return."""
        return bool(self._stops)

    def stop(self, reason: str) -> None:
        """For the worker: the job is to stop."""
        self._stops.append(reason)

    def secret(self, name: str) -> str:
        """The value of a secret, from the environment, a file or a command of this machine.

        It is kept out of logs, errors, progress and results. A command may take a while.

        Raises:
            NoSecret: it cannot be had here.
        """
        return self._port.secret(name)

    # What it tells.

    def progress(self, fraction: float, text: str = "") -> None:
        """Says how far the handler is: a fraction from 0 to 1, and a text for people.

        It never fails; what is no number leaves the fraction as it is. A workflow that goes
        through what it has done already says nothing.
        """
        with contextlib.suppress(Exception):
            # NaN is neither more nor less than what stands beside it.
            self._fraction = min(1.0, max(0.0, float(fraction)))
        if self._is_catching_up:
            return
        said = redactor.clean(text_of(text))[:SAID_LIMIT]
        self._port.send(Progress(job=self._job.job, fraction=self._fraction, text=said))

    def log(self, text: str, level: str = "info", **fields: Any) -> None:
        """Writes a structured log line, which is shown with the task.

        It never fails: fields that cannot travel are written as text. A workflow that goes
        through what it has done already writes nothing.
        """
        if self._is_catching_up:
            return
        encoded = _fields_of(fields) if fields else NIL
        said = redactor.clean(text_of(text))[:SAID_LIMIT]
        level = text_of(level)[:SAID_LIMIT]
        self._port.send(Log(job=self._job.job, level=level, text=said, fields=encoded))

    # Other skills.

    def options(self, **changes: Unpack[HandlerChanges]) -> "Context":
        """A view of this context whose calls have these options.

        Args:
            changes: ``timeout``, ``deadline``, ``to``, ``strategy``, ``key``, ``retries``,
                ``weight``, ``priority``, ``version``, ``requires``, ``exclusive``, ``backoff``,
                ``budget``, ``delay``, ``at``, ``repeats``, ``depth``,
                ``traceparent`` and ``tracestate``, as `Client.options` has them; ``fresh``, for a
                child that no earlier attempt made; and in a workflow ``repeatable``, see `step`.
        """
        if changes.get("principal"):
            raise TypeError("a handler names no principal: its calls are those of its own")
        view = copy.copy(self)
        vars(view)["_options"] = self._options.changed(changes)
        return view

    async def call(self, skill: SkillLike, /, **inputs: Any) -> Any:
        """Calls a skill anywhere in the mesh and returns its value.

        Raises:
            TaskFailed: the child ended without a value.
            Refused: it was not accepted.
        """
        with self._place(skill) as place:
            (value,) = await self.wait_for(await self._submit(skill, [inputs], [place]))
        if isinstance(value, Exception):
            raise value
        return value

    async def decide(
        self,
        skill: SkillLike,
        input: Mapping[str, Any] | None = None,
        *,
        escalate: bool | Escalate = False,
        **choices: Unpack[Choices],
    ) -> Decision:
        """Has the electors run a skill and settle what they answer: as `Client.decide`.

        Args:
            skill: what each voter runs.
            input: its keyword inputs.
            escalate: True asks people where the electors are undecided, and their answer is the
                outcome; an `Escalate` says when else, and whom.
            choices: as for `Client.decide`.

        Raises:
            Refused: it cannot be held, or came to no end.
            Unanswered: people were asked, and nobody answered in time.
        """
        when = escalation_of(escalate)
        ballot, _ = wanted(skill, input, **choices)
        held: Decision | Refused
        try:
            held = await self._asked(BoardAsked("decide", ballot, decision_of))
        except Refused as refused:
            held = refused
        put = put_after(ballot, held, when)
        if put is None or when is None:
            assert isinstance(held, Decision), "a refusal is raised"
            return held
        answer = await self.ask(
            put.text, options=put.options, schema=put.schema, about=put.about, who=when.who,
            timeout=when.timeout,
        )  # fmt: skip
        return settled(held, answer)

    async def combine(self, answers: Iterable[Any], how: How = ALL) -> Any:
        """Makes one answer of several.

        Args:
            answers: plain values, or `Answer`s, which say who gave them, how sure they are and
                why. None is left out.
            how: ``"all"`` for a list of them in order; `Best`, `Vote` or `Deliberate`.
        """
        return await combine(self, answers, how)

    async def submit(self, skill: SkillLike, /, **inputs: Any) -> ChildHandle:
        """Submits a child and goes on; await the handle for its value."""
        with self._place(skill) as place:
            (child,) = await self._submit(skill, [inputs], [place])
        return ChildHandle(self, child)

    async def stream(self, skill: SkillLike, /, **inputs: Any) -> AsyncIterator[Any]:
        """Calls a skill whose handler yields, and yields its parts as they come.

        A `Restart` among them says that those so far are void. A handler that yields it on begins
        all its own parts again. Leaving the loop early leaves the child running.

        Raises:
            TaskFailed: the child ended without a value.
        """
        with self._place(skill) as place:
            (child,) = await self._submit(skill, [inputs], [place])
        reader, child.read = StreamReader(child.id, child.read), None
        # No slot until the end: the child may have the very one, and parts would wait for it.
        async with self._port.parking(self._job.job).waiting():
            while not child.is_settled:
                asked = BoardAsked(PARTS, reader.wanted, reader.take)
                for part in await self._port.children.ask(asked, child) or ():
                    yield part
        for part in reader.end(await ChildHandle(self, child)):
            yield part

    async def map(
        self,
        skill: SkillLike,
        inputs: Iterable[Mapping[str, Any]],
        *,
        return_exceptions: bool = False,
    ) -> list[Any]:
        """Calls a skill once per object of inputs; values in the order of the inputs.

        Raises:
            TaskFailed: one of them ended without a value, unless `return_exceptions`.
        """
        each = list(inputs)
        with self._place(skill) as place:
            places = [f"{place}.{number + 1}.1" if place else "" for number in range(len(each))]
            values = await self.wait_for(await self._submit(skill, each, places))
        if not return_exceptions:
            for value in values:
                if isinstance(value, Exception):
                    raise value
        return values

    async def gather(self, *awaitables: Awaitable[Any], allow_partial: bool = False) -> Partial:
        """Awaits several calls at once; values in order.

        With `allow_partial`, a call that fails leaves None and an entry in
        `Partial.missing`, and this task's result is marked incomplete.

        Raises:
            Exception: the first error in order, unless `allow_partial`.
        """
        values: list[Any] = [None] * len(awaitables)
        missing: list[Missing] = []

        async def run(index: int, awaitable: Awaitable[Any]) -> None:
            try:
                values[index] = await awaitable
            except Exception as error:  # noqa: BLE001  # reported to the caller below, never lost
                missing.append(Missing(index, error))

        branches: list[Branch] = [partial(run, i, each) for i, each in enumerate(awaitables)]
        try:
            if self._journal is None:
                await self._run_all(branches)
            else:
                with self._journal.step("ctx.gather") as place:
                    await self._journal.split(place, branches, self._run_all)
        except BaseException:
            for each in awaitables:
                if inspect.iscoroutine(each):
                    each.close()  # one that was stopped before it began would be complained of
            raise
        missing.sort(key=lambda gap: gap.index)
        if missing and not allow_partial:
            raise missing[0].error
        self.missing.extend(f"{gap.index}: {text_of(gap.error)}" for gap in missing)
        return Partial(values, missing)

    def call_sync(self, skill: SkillLike, /, **inputs: Any) -> Any:
        """`call`, for plain handlers.

        Raises:
            TaskFailed: the child ended without a value.
            Cancelled: this job was stopped meanwhile.
        """
        return self._port.run_on_loop(self._job.job, lambda: self.call(skill, **inputs))

    def map_sync(
        self,
        skill: SkillLike,
        inputs: Iterable[Mapping[str, Any]],
        *,
        return_exceptions: bool = False,
    ) -> list[Any]:
        """`map`, for plain handlers."""
        return self._port.run_on_loop(
            self._job.job, lambda: self.map(skill, inputs, return_exceptions=return_exceptions)
        )

    def ask_sync(self, text: str, **how: Any) -> Any:
        """`ask`, for plain handlers."""
        return self._port.run_on_loop(self._job.job, lambda: self.ask(text, **how))

    def sleep_sync(self, seconds: float) -> None:
        """`sleep`, for plain handlers.

        Raises:
            Cancelled: this job was stopped meanwhile.
        """
        self._port.run_on_loop(self._job.job, lambda: self.sleep(seconds))

    # Inside.

    def send_part(self, number: int, value: msgspec.Raw) -> None:
        """For a handler that yields: passes a part on to whoever reads."""
        is_replay = self._journal is not None
        self._port.send(
            Part(task=self.task, attempt=self.attempt, number=number, value=value, replay=is_replay)
        )

    def _place(self, skill: SkillLike) -> AbstractContextManager[str]:
        """Where a step of a workflow stands; "" in a plain skill, whose calls the peer counts."""
        if self._journal is None:
            return nullcontext("")
        name = skill if isinstance(skill, str) else getattr(skill, "__name__", "a skill")
        return self._journal.step(f"the call of {name}", self._options.key)

    async def _submit(
        self, skill: SkillLike, inputs: list[Mapping[str, Any]], places: list[str]
    ) -> list["Child"]:
        """Submits children; those that ended in an earlier attempt at a workflow are found."""
        name, version = self._options.meant(skill)
        key = self._options.key
        keys = (
            [f"{key}/{i}" if len(inputs) != 1 else key for i in range(len(inputs))] if key else []
        )
        journal = self._journal
        if journal is None:
            children = await self._submit_new(name, version, inputs, keys, [])
        else:
            is_fresh = self._options.fresh
            found = [None if is_fresh else journal.child(place, name) for place in places]
            new = [index for index, child in enumerate(found) if child is None]
            if new:
                submission = self._submit_new(
                    name,
                    version,
                    [inputs[index] for index in new],
                    [keys[index] for index in new] if keys else [],
                    [places[index] for index in new],
                )
                submitted = iter(await journal.submitted(name, places[new[0]], submission))
                found = [next(submitted) if child is None else child for child in found]
            children = [child for child in found if child is not None]
            journal.know(children, places, is_fresh)
        read = reader_of(skill)
        for child in children:
            child.read = read
        return children

    async def _submit_new(
        self,
        name: str,
        version: str,
        inputs: list[Mapping[str, Any]],
        keys: list[str],
        places: list[str],
    ) -> list["Child"]:
        options = self._options
        asked = self._clock() + options.deadline if options.deadline else None
        trace = options if options.traceparent else self
        template = Submit(
            request=0,
            skill=name,
            version=version,
            inputs=[],
            keys=keys,
            deadline_ms=remaining_ms(_earliest(asked, self._deadline), self._clock),
            traceparent=trace.traceparent,
            tracestate=trace.tracestate,
            parent=self.task,
            attempt=self.attempt,
            places=places,
            fresh=options.fresh,
            depth=self._job.depth + 1,
            space=self._job.space,
            principal=self._job.principal,
            **options.fields(),
        )
        if options.weight:
            weight_us = milliseconds(options.weight) * 1000
            template = msgspec.structs.replace(template, weights_us=[weight_us] * len(inputs))
        raw = [encode_inputs(each) for each in inputs]
        refuse_secrets(name, options.key, raw)
        return await self._port.children.submit(template, raw)

    async def wait_for(self, children: list["Child"]) -> list[Any]:
        """The ends of children, values or exceptions, the slot given back meanwhile."""
        if self._journal is not None:
            await self._journal.ends(children, partial(self._wait_for_all, children))
        elif not all(child.is_settled for child in children):
            async with self._port.parking(self._job.job).waiting():
                await self._wait_for_all(children)
        return [_value_or_error(child) for child in children]

    async def _wait_for_all(self, children: list["Child"]) -> None:
        try:
            for child in children:
                if not child.is_settled:
                    await child.wait()
        except BaseException:
            # Where the whole attempt is stopped, whoever keeps the task sees to them, and the next
            # attempt may want them.
            if not (self._job.steps and (self._stops or self.awaited)):
                for child in children:
                    self.cancel_child(child)
            raise

    def cancel_child(self, child: "Child") -> None:
        """Asks for a child to be stopped."""
        self._port.children.cancel(child, "the task that called it was stopped")


def _fields_of(fields: dict[str, Any]) -> msgspec.Raw:
    """The fields of a log line, encoded, without secrets."""
    told = {}
    for name, value in fields.items():
        try:
            told[text_of(name)] = decode_value(encode_plain(value))
        except BaseException:  # noqa: BLE001  # whatever code of the value's author does
            told[text_of(name)] = text_of(value)
    encoded = encode_plain(redactor.plain(told))
    size = memoryview(encoded).nbytes
    return encoded if size <= SAID_LIMIT else encode_plain({"bytes": size})


def _value_or_error(child: "Child") -> Any:
    try:
        return child.value()
    except TaskFailed as error:
        return error


def _earliest(one: float | None, other: float | None) -> float | None:
    if one is None or other is None:
        return other if one is None else one
    return min(one, other)
