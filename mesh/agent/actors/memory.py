"""An actor's memory as its handlers use it: ``ctx.memory``.

Each call is one step, whose operations the leader applies atomically. Only a read that is too long
for one step takes several.
"""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from itertools import count as count_from
from typing import Any, NamedTuple

import msgspec

from mesh.agent.actors.memory_values import Value
from mesh.agent.actors.partial_answer import PartialAnswer
from mesh.agent.actors.turn import TurnSteps, split_list
from mesh.agent.masking.redaction import VALUE_LEAST
from mesh.agent.outcome import StepFailed
from mesh.agent.records.fingerprints import of_values
from mesh.agent.records.new_fields import Digested
from mesh.agent.records.step_records import LABEL_LIMIT, MEMORY, NOWHERE, PEEK
from mesh.agent.signatures.signature import is_sensitive_type, note_received
from mesh.agent.workflow.history import Request
from mesh.agent.workflow.unawaited import with_pending_calls
from mesh.definitions.limits import VALUE_LIMIT, NotAValue, check_value
from mesh.definitions.quantities import size_text
from mesh.definitions.sensitive_spans import bytes_of, is_packed, leaves_of, values_at
from mesh.local.errors import Refused
from mesh.local.ipc.value_encoding import decode_value
from mesh.local.options import Options, typed
from mesh.local.values.conversion import read_sent
from mesh.local.values.sensitive import Marks, holds_any, is_marked

NAME_BYTES = 256
OPERATIONS_LIMIT = 1024
PAGE_ITEMS = 10_000
"""The most items or names that one step reads."""
INDEX_LIMIT = 2**53
WRITES = ("set", "delete", "append", "pop", "clear")
PACKED_LEAST = 3
"""A record may contain a value with fewer bytes in MessagePack by chance."""


class _Operation(NamedTuple):
    """An operation for the leader, with the type and the default of what it reads."""

    verb: str
    name: str
    values: Sequence[Value] = ()
    start: int = 0
    most: int = 0
    type: Any = None
    default: Any = None


@with_pending_calls("ctx.memory")
class Memory:
    """An actor's durable state, which consists of named values and lists: ``ctx.memory``.

    Each method is a workflow step: a change is applied exactly once, and a replay reads what the
    first run read. A name holds either a value or a list. Values come back as plain data, unless
    ``type`` says what to convert them to. A method that raises `Refused` has changed nothing.

    A stored value that does not fit `type` raises `StepFailed` after its step has been applied. The
    memory and `Turn` raise `Refused` with these kinds:

    - `NoActor`: `ctx.memory` is used in a skill that has no actor.
    - `InvalidMemory`: a query or a turn that has released its key writes, a value is used as a list
      or a list as a value, a name is invalid, or a value holds a secret.
    - `InvalidInput`: `set` or `append` is given a value that cannot be encoded, such as an integer
      beyond 64 bits.
    - `TooLarge`: a value or a batch is over its limit.
    - `MemoryChanged`: a list was shortened or deleted while a long `read` was under way, or an undo
      step would overwrite a memory that other turns have changed.
    - `InvalidRelease`: a query uses `released()`.
    - `InRace`: a branch of `ctx.first` or `fail_fast` uses `released()` or `steering()`, or a turn
      goes on after a timeout has ended its wait for the key.
    - `InvalidOption`: a handler without `busy="steer"` uses `steering()`.
    """

    def __init__(self, steps: TurnSteps) -> None:
        self._steps = steps

    async def get(self, name: str, default: Any = None, *, type: Any = None) -> Any:
        """Returns the value with this name, converted to `type`, or `default` if there is none."""
        return (await self.batch().get(name, default, type=type).commit())[0]

    async def set(self, name: str, value: Any, *, sensitive: bool = False) -> None:
        """Stores a value under a name. With `sensitive` it is masked wherever it is shown."""
        await self.batch().set(name, value, sensitive=sensitive).commit()

    async def delete(self, name: str) -> None:
        """Deletes the value or the list with this name, if there is one."""
        await self.batch().delete(name).commit()

    async def append(self, name: str, *items: Any, sensitive: bool = False) -> int:
        """Appends items to a list, which is created if necessary, and returns its new length."""
        return int((await self.batch().append(name, *items, sensitive=sensitive).commit())[0])

    async def pop(self, name: str, default: Any = None, *, type: Any = None) -> Any:
        """Removes and returns the last item of a list, or returns `default` if there is none."""
        return (await self.batch().pop(name, default, type=type).commit())[0]

    async def length(self, name: str) -> int:
        """Returns the number of items in a list, which is 0 if there is no such list."""
        return int((await self.batch().length(name).commit())[0])

    async def tail(self, name: str, count: int, *, type: Any = None) -> list[Any]:
        """Returns the last `count` items of a list, oldest first, each converted to `type`."""
        return await self.read(name, -_count(count), count, type=type)

    async def read(
        self, name: str, start: int = 0, count: int | None = None, *, type: Any = None
    ) -> list[Any]:
        """Returns items of a list, oldest first.

        Args:
            name: The list's name.
            start: The index of the first item. A negative index counts from the end.
            count: The most items to return. By default, all up to the end are returned.
            type: The type to convert each item to.
        """
        start = max(-INDEX_LIMIT, min(typed("start", start, int), INDEX_LIMIT))
        wanted = INDEX_LIMIT if count is None else _count(count)
        page = partial(_Operation, "range", checked_name(name), (), type=type)
        if not wanted:
            return []
        first = [page(start, min(wanted, PAGE_ITEMS)), _Operation("length", name)]
        head, length = await _apply(self._steps, first, f"read {name}")
        items = list(head)
        start = max(0, length + start) if start < 0 else start
        wanted, pages = min(wanted, length - start), count_from(1)
        while len(items) < wanted:
            rest = [page(start + len(items), min(wanted - len(items), PAGE_ITEMS))]
            (more,) = await _apply(self._steps, rest, f"read {name}", next(pages))
            if not more:
                raise Refused(
                    "MemoryChanged", f"the list {name!r} was deleted while it was read: try again"
                )
            items += more
        return items

    async def names(
        self, prefix: str = "", *, after: str = "", limit: int | None = None
    ) -> list[str]:
        """Returns the sorted names of the values and lists that start with `prefix`.

        To read them in pages, give a `limit`, and the last name of the previous page as `after`.
        """
        prefix = prefix if prefix == "" else checked_name(prefix)
        last = [] if after == "" else [checked_name(after)]
        wanted, pages = INDEX_LIMIT if limit is None else _count(limit), count_from()
        names: list[str] = []
        while (most := min(wanted - len(names), PAGE_ITEMS)) > 0:
            start = [Value.of(each, is_sensitive=False) for each in names[-1:] or last]
            operation = _Operation("names", prefix, start, 0, most)
            (more,) = await _apply(self._steps, [operation], page=next(pages))
            names += more
            if len(more) < most:
                break
        return names

    async def clear(self) -> None:
        """Deletes all values and lists of this actor."""
        await self.batch().clear().commit()

    def batch(self) -> "MemoryBatch":
        """Returns an empty batch, whose operations are applied together in one atomic step."""
        return MemoryBatch(self._steps, [])


@with_pending_calls("batch")
class MemoryBatch:
    """Operations on an actor's memory that `commit` applies in order, all or none.

    The methods take the arguments of those of `Memory`, and return the batch.
    """

    def __init__(self, steps: TurnSteps, operations: list[_Operation]) -> None:
        self._steps = steps
        self._operations = operations

    def get(self, name: str, default: Any = None, *, type: Any = None) -> "MemoryBatch":
        """Adds an operation that reads a value. `commit` returns the result."""
        return self._add(_Operation("get", checked_name(name), type=type, default=default))

    def set(self, name: str, value: Any, *, sensitive: bool = False) -> "MemoryBatch":
        """Adds an operation that stores a value. Later changes to the object are not stored."""
        return self._add(
            _Operation("set", checked_name(name), [Value.of(value, is_sensitive=sensitive)])
        )

    def delete(self, name: str) -> "MemoryBatch":
        """Adds an operation that deletes a value or a list."""
        return self._add(_Operation("delete", checked_name(name)))

    def append(self, name: str, *items: Any, sensitive: bool = False) -> "MemoryBatch":
        """Adds an operation that appends items to a list. Later changes to them are not stored."""
        values = [Value.of(item, is_sensitive=sensitive) for item in items]
        return self._add(_Operation("append" if items else "length", checked_name(name), values))

    def pop(self, name: str, default: Any = None, *, type: Any = None) -> "MemoryBatch":
        """Adds an operation that removes a list's last item. `commit` returns that item."""
        return self._add(_Operation("pop", checked_name(name), type=type, default=default))

    def length(self, name: str) -> "MemoryBatch":
        """Adds an operation that reads a list's length. `commit` returns the result."""
        return self._add(_Operation("length", checked_name(name)))

    def clear(self) -> "MemoryBatch":
        """Adds an operation that deletes all of the actor's values and lists."""
        return self._add(_Operation("clear", ""))

    async def commit(self) -> list[Any]:
        """Applies the operations as one step, empties the batch, and returns the result of each."""
        operations, self._operations = self._operations, []
        return await _apply(self._steps, operations) if operations else []

    def _add(self, operation: _Operation) -> "MemoryBatch":
        if self._steps.terms.query and operation.verb in WRITES:
            raise Refused(
                "InvalidMemory",
                f"a query can only read, so it cannot use ctx.memory.{operation.verb}: declare "
                "the function with `.handler` in place of `.query`",
            )
        if len(self._operations) == OPERATIONS_LIMIT:
            raise Refused(
                "TooLarge",
                f"a batch can have at most {OPERATIONS_LIMIT} operations: commit it, and go on "
                "with another one",
            )
        self._operations.append(operation)
        return self


def as_undo_step(method: Any) -> Callable[..., Any] | None:
    """Returns a method of a memory or a batch as an undo step, or None for any other function."""
    owner = getattr(method, "__self__", None)
    if not isinstance(owner, Memory | MemoryBatch):
        return None
    steps = owner._steps  # noqa: SLF001  # It is of this module.
    steps = steps._replace(options=Options(), overtaken=steps.step_runner.overtaken)
    if isinstance(owner, Memory) and method.__name__ in WRITES:
        return partial(method.__func__, Memory(steps))
    if isinstance(owner, MemoryBatch) and method.__name__ == "commit":
        return MemoryBatch(steps, list(owner._operations)).commit  # noqa: SLF001
    raise TypeError(
        f"{method.__qualname__} changes nothing by itself, so it cannot be an undo step: write "
        '`ctx.compensate(ctx.memory.set, "name", value)` or `ctx.compensate(batch.commit)`'
    )


def _digest_of(given: list[list[Any]]) -> str:
    """Returns the digest that a step's fingerprint has for the values of its operations."""
    encoded = [[Value.of(each, is_sensitive=False).encoded for each in values] for values in given]
    return of_values(None, encoded).function


async def _apply(
    steps: TurnSteps, operations: list[_Operation], label: str = "", page: int = 0
) -> list[Any]:
    """Takes one step, and returns the result of each operation."""
    if steps.is_unrecorded:
        runner, body = steps.step_runner, _body_of(steps, operations)
        results = (await runner.children.keep(runner.job, NOWHERE, PEEK, PEEK, body)).value
        return list(map(partial(_result_of, steps), operations, split_list(results)))
    said = ", ".join(f"{each.verb} {each.name}".rstrip() for each in operations)
    label = (label or said)[:LABEL_LIMIT]
    is_read = not any(each.verb in WRITES for each in operations)
    # In a replay, other operations are an error. Other values are a warning, as for `ctx.step`.
    fingerprint = of_values(
        [(each.verb, each.name, each.start, each.most) for each in operations],
        [[value.encoded for value in each.values] for each in operations],
    )
    given = Digested([[value.given for value in each.values] for each in operations], _digest_of)
    fingerprint = fingerprint._replace(
        is_sensitive=any(is_sensitive_type(each.type) for each in operations),
        digested=(("function", given),),
    )
    body = _body_of(steps, operations)
    with steps.place(f"ctx.memory ({label})", is_harmless=is_read, page=page) as place:
        taking = steps.take(Request(place, MEMORY, label, fingerprint, is_exact=True), body)
        if steps.partial is not None:
            taking = _followed(steps.partial, place, operations, taking)
        results = await taking
    return list(map(partial(_result_of, steps), operations, split_list(results)))


async def _followed(
    answer: PartialAnswer, place: str, operations: list[_Operation], step: Awaitable[msgspec.Raw]
) -> msgspec.Raw:
    """Awaits a step, and tells a partial answer what the step does to its list."""
    writes = [each for each in operations if each.verb in WRITES and each.name in (answer.name, "")]
    if not writes:
        return await step
    answer.unconfirmed.append(place)
    results = await step
    answer.unconfirmed.remove(place)
    answer.message = None
    if all(each.verb == "append" for each in writes):  # Otherwise it rewrites earlier messages.
        items = [msgspec.Raw(value.encoded) for each in writes for value in each.values]
        answer.note_appended(answer.name, map(decode_value, items))
    return results


def unrecorded(memory: Memory) -> Memory:
    """Returns a query's memory for use inside one of its steps, where reads are not recorded."""
    return Memory(memory._steps._replace(is_unrecorded=True))  # noqa: SLF001  # It is of this module.


def partial_answer_of(memory: Memory) -> PartialAnswer | None:
    """Returns the partial answer, for integrations that store one without `Memory.append`."""
    return memory._steps.partial  # noqa: SLF001  # It is of this module.


def partial_report(steps: TurnSteps, parts: list[msgspec.Raw]) -> tuple[str, bytes, list[str]]:
    """Returns the `WorkflowReport.partial` of an attempt that has yielded these parts."""
    answer, item = steps.partial, b""
    assert answer is not None, "its handler has keep_partial"
    if (text := answer.text_in(map(decode_value, parts))) or answer.message:
        with suppress(Refused):  # The parts may spell a secret that none of them holds.
            value = Value.of(
                answer.message or {"role": "assistant", "content": text},
                is_sensitive=is_marked(steps.signature.output_schema),
            )
            item = bytes(_storing(steps)("append", value))
    return answer.name, item, answer.unconfirmed


def _storing(steps: TurnSteps) -> Callable[[str, Value], msgspec.Raw]:
    """Returns a function that gives the value of an operation its mark, if it needs one."""
    schema, step_runner = steps.signature.input_schema, steps.step_runner
    parts = [value for _, value in values_at(step_runner.job.sensitive, step_runner.job.input)]
    marked = [str(each) for each in leaves_of(parts) if bytes_of(each)]
    if is_marked(schema):
        marks, inputs = Marks(schema), decode_value(step_runner.job.input)
        marked += marks.texts(inputs)
        parts += [part for _, part, _ in marks.places(inputs)]

    def stored(verb: str, value: Value) -> msgspec.Raw:
        is_sensitive = (
            step_runner.has_sensitive_values
            or (bool(marked) and holds_any(decode_value(msgspec.Raw(value.encoded)), marked))
            or (isinstance(value.given, bytes) and _packs_any(value.given, parts))
        )
        return value.stored(is_sensitive=is_sensitive and verb in WRITES)

    return stored


def _packs_any(data: bytes, parts: list[Any]) -> bool:
    """Returns whether bytes are MessagePack, as a graph's thread is, and hold a part of a value."""
    if not parts or not is_packed(data):
        return False
    return any(
        (len(text := bytes_of(leaf)) >= VALUE_LEAST and text in data)
        or (len(packed := msgspec.msgpack.encode(leaf)) >= PACKED_LEAST and packed in data)
        for leaf in leaves_of(parts)
    )


def _body_of(steps: TurnSteps, operations: list[_Operation]) -> msgspec.Raw:
    stored = _storing(steps)
    if sum(len(each.values) for each in operations if each.verb == "append") > PAGE_ITEMS:
        raise Refused("TooLarge", f"one step can append {PAGE_ITEMS} items: append fewer at a time")
    body = msgspec.msgpack.encode(
        [
            (
                verb,
                name,
                [stored(verb, value) for value in values],
                start,
                steps.overtaken if verb in WRITES else most,
            )
            for verb, name, values, start, most, *_ in operations
        ]
    )
    if len(body) > VALUE_LIMIT:
        raise Refused(
            "TooLarge",
            f"a change of {size_text(len(body), VALUE_LIMIT)} is over the limit of "
            f"{size_text(VALUE_LIMIT)} for one step: store large values as blobs, and keep their "
            "references in the memory",
        )
    try:
        check_value(body)  # The peer would refuse a deferred step only after the handler went on.
    except NotAValue as error:
        raise Refused("InvalidMemory", f"a memory step cannot hold {error}") from None
    return msgspec.Raw(body)


def _result_of(steps: TurnSteps, operation: _Operation, result: msgspec.Raw) -> Any:
    if operation.verb not in ("get", "pop", "range"):
        return decode_value(result)
    values = [Value.of_stored(each) for each in split_list(result)]
    steps.step_runner.has_sensitive_values |= any(each.is_sensitive for each in values)
    for each in values if is_sensitive_type(operation.type) else ():
        note_received(msgspec.Raw(each.encoded), operation.type)
    try:
        items = [read_sent(msgspec.Raw(each.encoded), operation.type) for each in values]
    except msgspec.ValidationError as error:
        # The step is not blamed, because a redrive would then repeat the writes of its batch.
        raise StepFailed(
            f"read {operation.name}",
            "InvalidMemory",
            f"the stored value does not fit the type that was asked for: {error}. If an earlier "
            "version wrote it, give new fields a default, or read it without type=",
        ) from None
    if operation.verb == "range":
        return items
    return items[0] if items else operation.default


def checked_name(name: str) -> str:
    """Returns a valid name for a value or a list, and raises `Refused` for any other text."""
    name = typed("name", name, str)
    if not 0 < len(name.encode()) <= NAME_BYTES or "\0" in name:
        raise Refused(
            "InvalidMemory",
            f"a name in an actor's memory must have 1 to {NAME_BYTES} bytes and no NUL character, "
            f"unlike {name[:LABEL_LIMIT]!r}",
        )
    return name


def _count(count: int) -> int:
    if (count := typed("count", count, int)) < 0:
        raise ValueError(f"count must not be negative, and is {count}")
    return count
