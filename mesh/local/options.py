"""The options of a call to a skill, and how a caller names the skill."""

import math
import re
import time
from collections.abc import Callable, Iterable, Mapping
from datetime import datetime
from functools import partial
from numbers import Integral
from typing import TYPE_CHECKING, Any, TypedDict, TypeVar, cast

import msgspec

from mesh.definitions.limits import AFTER_LIMIT, LATEST_MS, UNITS, Tags, fault_of_tags, merged_tags
from mesh.local.amounts import budget_of
from mesh.local.messages import Terms
from mesh.local.parsing.durations import (
    Duration,
    checked_seconds,
    not_a_flag,
    seconds_left,
    seconds_of,
)
from mesh.local.parsing.keywords import no_such_option

T = TypeVar("T")

LABEL_LIMIT = 64
EXCLUSIVE_LIMIT = 200
NUMBER_LIMIT = 1_000_000_000
"""The most retries, and the highest priority."""
MILLION = 1_000_000
GROWTH_MOST = 1000
GROWN_MOST = 100
"""The most times that a backoff's wait is multiplied by its growth."""


class Changes(TypedDict, total=False):
    """The keyword arguments of `Client.options`, which describes each."""

    timeout: Duration | None
    deadline: Duration | None
    to: str | None
    strategy: str | None
    key: str | None
    shared_key: bool | None
    retries: int | None
    weight: Duration | None
    priority: int | None
    version: str | None
    traceparent: str | None
    tracestate: str | None
    requires: str | Iterable[str] | None
    exclusive: bool | str | None
    patience: Duration | None
    backoff: "Backoff | Duration | None"
    awaited: bool | None
    budget: Mapping[str, Any] | None
    principal: str | None
    delay: Duration | None
    at: datetime | str | float | None
    repeats: int | None
    depth: int | None
    tags: Mapping[str, str | int] | None
    max_cost: float | None
    min_confidence: float | None
    usd_per_second: float | None
    usd_per_error: float | None
    after: Any


class HandlerChanges(Changes, total=False):
    """The keyword arguments of `Context.options`, including those that only handlers have."""

    fresh: bool | None
    repeatable: bool | None
    name: str | None
    undoes: str | None
    best: int | None
    one_per: str | None


def hold_seconds(struct: msgspec.Struct, *names: str) -> None:
    """Turns these fields of a new struct, which may have been given as any `Duration`, to seconds.

    The fields are declared as numbers, which is what readers get and what msgspec can convert. An
    ``__init__`` for type checkers says what they take.
    """
    for name in names:
        if (given := getattr(struct, name)) is not None:
            msgspec.structs.force_setattr(struct, name, seconds_of(given, name))


class Backoff(msgspec.Struct, frozen=True):
    """An exponential backoff policy: how long to wait before a retry, and which errors to retry.

    Attributes:
        first: The wait before the first retry. The mesh adds jitter of up to half of each wait, in
            either direction.
        growth: The factor by which each wait is longer than the previous one.
        most: The longest wait.
        errors: The exception types to retry. Any other error ends the task. If this is empty, all
            errors are retried. It applies to skills, workflows and `Context.step`, but not to
            calls, because a caller does not know a skill's exception types.
    """

    first: float = 1
    growth: float = 2
    most: float = 60
    errors: tuple[type[BaseException], ...] = ()

    if TYPE_CHECKING:

        def __init__(
            self,
            first: Duration = 1,
            growth: float = 2,
            most: Duration = 60,
            errors: tuple[type[BaseException], ...] = (),
        ) -> None: ...

    def __post_init__(self) -> None:
        hold_seconds(self, "first", "most")

    def numbers(self) -> list[int]:
        """Returns the policy as the three integers that are sent to peers. Internal.

        They are `first` in milliseconds, `growth` in thousandths, and `most` in milliseconds.
        """
        return [milliseconds(self.first), round(self.growth * 1000), milliseconds(self.most)]

    def pause(self, failures: int) -> float:
        """Returns the number of seconds to wait after this many failed attempts."""
        return min(self.most, self.first * self.growth ** min(failures - 1, GROWN_MOST))

    def is_worth(self, error: BaseException) -> bool:
        """Returns whether this policy retries the error."""
        return not self.errors or isinstance(error, self.errors)


class Options(msgspec.Struct, frozen=True, kw_only=True):
    """The options of calls to skills. Durations are in seconds, and 0 means that none is set.

    Attributes:
        timeout: The longest time that one attempt may run.
        deadline: The longest time that the whole task may take, counted from its submission.
        to: The name or id of the peer that must run the task. It implies the strategy ``direct``.
        strategy: How a peer is chosen: ``auction``, ``board``, ``direct`` or ``least_loaded``. ""
            selects the default.
        key: The idempotency key. Calls with the same key refer to the same task.
        retries: How often a failed attempt is retried. -1 uses the skill's own setting.
        weight: The estimated duration. Long tasks start first.
        priority: Tasks with a higher priority start first. The default is 0, or the parent's.
        version: The skill's version. "" uses the one that the call names, or else the highest.
        traceparent: The W3C trace context that the work belongs to. With "", a client starts a new
            trace, and a handler continues the trace of its own task.
        tracestate: The W3C ``tracestate`` that came with `traceparent`. A new trace has none.
        requires: Labels that a peer must have to run the task, such as ``("gpu", "region:eu")``.
        exclusive: A mutual exclusion key, under which at most one attempt has a valid lease at any
            time. "" gives the task its own key, and None means that it is not exclusive. In
            ``options(…)``, True stands for "" and False for None.
        patience: The timeout for getting the task accepted while the peers are full or its
            partition has no leader. 0 waits until the deadline, or indefinitely. Only clients have
            it, because a handler's call is part of work that was already accepted.
        backoff: How long to wait before a retry. None uses the skill's own policy.
        fresh: Whether to start a new child task instead of reusing the one that an earlier attempt
            of the caller started. Only handlers have it.
        shared_key: Whether a call with `key` may join the task of another principal.
        repeatable: Whether a workflow step may run again if its earlier outcome is unknown.
        awaited: Whether the caller waits for the results and resubmits tasks that are lost with its
            peer, so that it need not wait for a second disk. With None, that depends on the method
            that is called and on `key`. Only clients have it.
        budget: The spending limits, and whether people are asked when the budget runs out.
        principal: The name that the work is charged to. All work of a principal shares the
            `budget`. Only clients have it.
        delay: How long after its submission the task may start.
        at: The earliest start time, in seconds since 1970.
        repeats: The maximum number of calls of one skill with equal inputs below the task.
        depth: The maximum depth of nested calls below the task.
        name: The name that identifies a step within its run. Only workflows have it.
        tags: Names and values by which tasks can be found later. Children inherit them. In
            ``options(…)`` they are a dict, which is merged over the tags that are already set.
        max_cost: The most that a host may bid for an attempt, as the sum of `Bid.cost` and
            `Bid.usd`. Children do not inherit it.
        min_confidence: The lowest confidence that a host may bid, from 0 to 1, after the
            correction by its agent's record.
        usd_per_second: What a second is worth when bids are compared. None uses the skill's.
        usd_per_error: What a wrong answer costs when bids are compared. None uses the skill's.
        after: The ids of the tasks that have to be done before a taker gets a queue's task.
        undoes: The step that `Context.compensate` registers an undo step for: its `name`, or that
            of its function or skill. Forks use it to tell shared work from their own.
        best: How many agents `Context.consult_all` asks, chosen by their bids, or 0 for all.
        one_per: A kind of label, such as ``"model"``, for each value of which it asks one agent.
    """

    timeout: float = 0
    deadline: float = 0
    to: str = ""
    strategy: str = ""
    key: str = ""
    retries: int = -1
    weight: float = 0
    priority: int | None = None
    version: str = ""
    traceparent: str = ""
    requires: tuple[str, ...] = ()
    exclusive: str | None = None
    patience: float = 0
    tracestate: str = ""
    backoff: Backoff | None = None
    fresh: bool = False
    repeatable: bool = True
    awaited: bool | None = None
    budget: tuple[tuple[int, ...], bool] | None = None
    principal: str = ""
    delay: float = 0
    at: float = 0
    repeats: int = 0
    depth: int = 0
    name: str = ""
    tags: Tags = ()
    undoes: str = ""
    max_cost: float = math.inf
    min_confidence: float = 0
    usd_per_second: float | None = None
    usd_per_error: float | None = None
    after: tuple[str, ...] = ()
    shared_key: bool = False
    best: int = 0
    one_per: str = ""

    def over(self, others: "Options") -> "Options":
        """Returns these options, with the values of `others` wherever these have their defaults."""
        defaults = msgspec.structs.asdict(Options())
        tags = merged_tags(others.tags, self.tags)
        chosen = (msgspec.structs.asdict(self) | {"tags": tags}).items()
        return msgspec.structs.replace(
            others, **{name: value for name, value in chosen if value != defaults[name]}
        )

    def changed(self, changes: Mapping[str, Any]) -> "Options":
        """Returns a copy with some options changed. A value of None leaves an option unchanged.

        Raises:
            TypeError: There is no such option, or its value has the wrong type.
            ValueError: A value is out of range.
        """
        said = {name: value for name, value in changes.items() if value is not None}
        unknown = [name for name in said if name not in self.__struct_fields__]
        if unknown:
            raise TypeError(no_such_option(unknown[0], self.__struct_fields__))
        given = {name: _option(name, value) for name, value in said.items()}
        if "requires" in given:
            given["requires"] = labels(given["requires"])
        if "exclusive" in given:
            given["exclusive"] = exclusive_key(given["exclusive"])
        if "tags" in given:
            given["tags"] = tags_of(dict(merged_tags(self.tags, given["tags"])))
        if "traceparent" in given:
            given.setdefault("tracestate", "")
        for name in ("retries", "priority"):
            if abs(given.get(name, 0)) > NUMBER_LIMIT:
                raise ValueError(
                    f"{name} is out of range: its absolute value must be at most {NUMBER_LIMIT}"
                )
        for name in ("repeats", "depth"):
            checked_count(name, given.get(name, 1))
        if given.get("best", 2) < 2:
            raise ValueError(
                f"best={given['best']}: expected at least 2, because ctx.consult asks the best one"
            )
        if "one_per" in given and (":" in given["one_per"] or not labels(given["one_per"])):
            raise ValueError(
                f"one_per={given['one_per']!r}: expected the part of a label before its colon, "
                "such as 'model'"
            )
        changed = msgspec.structs.replace(self, **given)
        if not (0 <= changed.max_cost <= NUMBER_LIMIT or changed.max_cost == math.inf):
            raise ValueError(
                f"max_cost={changed.max_cost}: expected a number from 0 to {NUMBER_LIMIT}"
            )
        if not 0 <= changed.min_confidence <= 1:
            raise ValueError(
                f"min_confidence={changed.min_confidence}: expected a number from 0 to 1"
            )
        worth_of(given.get("usd_per_second"), given.get("usd_per_error"))
        if 0 < changed.deadline <= changed.delay:
            raise ValueError("a deadline counts from the submission: make it longer than the delay")
        return changed

    @property
    def terms(self) -> Terms | None:
        """The budget, start time and call limits to send with a task, or None if none is set."""
        named: dict[str, Any] = {"after": self.after} if self.after else {}
        if self.max_cost < math.inf:
            named["max_cost"] = round(self.max_cost * MILLION)
        if self.min_confidence:
            named["min_confidence"] = round(self.min_confidence * MILLION)
        if self.usd_per_second is not None or self.usd_per_error is not None:
            named |= worth_of(self.usd_per_second, self.usd_per_error)
        if not (self.budget or self.delay or self.at or self.repeats or self.depth or named):
            return None
        limits, asks = self.budget or (None, False)
        delay_ms, at_ms = milliseconds(self.delay), milliseconds(self.at)
        return Terms(delay_ms, at_ms, limits, asks, self.repeats, self.depth, **named)

    def payer(self, what: str) -> dict[str, Any]:
        """Returns the arguments that charge a client's write or event to its principal, if any.

        Raises:
            TypeError: There is a budget without a principal, which only a task can have.
        """
        if self.principal:
            return {"payer": (self.principal, *(self.budget or (None, False)))}
        if self.budget:
            raise TypeError(
                f"options(budget=) without principal= would not limit the work that {what} "
                "starts: add principal=, use board.post(…, budget=), or use a client without "
                "that budget"
            )
        return {}

    def meant(self, skill: "SkillLike") -> tuple[str, str]:
        """Returns the name and the version of the skill to call. "" means the highest version.

        Raises:
            TypeError: `skill` is neither a name nor a decorated function.
            ValueError: The call names one version, and these options name another.
        """
        name, version = skill_named(skill)
        if version and self.version and version != self.version:
            raise ValueError(
                f"{name}@{version} is called with version={self.version!r}: give the version only "
                "once"
            )
        return name, version or self.version

    def implies_version(self, skill: "SkillLike") -> bool:
        """Returns whether a call has a version only because it passes a decorated function."""
        return not (isinstance(skill, str) or self.version)

    def fields(self) -> dict[str, Any]:
        """Returns these options as fields of a `Submit` message, except the deadline and keys."""
        fields: dict[str, Any] = {
            "strategy": self.strategy or ("direct" if self.to else "auction"),
            "to": self.to,
            "timeout_ms": milliseconds(self.timeout),
            "retries": self.retries,
            "priority": self.priority or 0,
            "requires": list(self.requires),
        }
        if self.exclusive is not None:
            fields["exclusive"] = self.exclusive
        if self.backoff is not None:
            if self.backoff.errors:
                raise ValueError(
                    "backoff: errors= can only be set on the skill, with @agent.skill(backoff=…), "
                    "because a caller sees the skill's errors only after the last attempt"
                )
            fields["backoff"] = self.backoff.numbers()
        if self.principal:
            fields["principal"] = self.principal
        if self.tags:
            fields["tags"] = dict(self.tags)
        fields["terms"] = self.terms
        return fields


def _option(name: str, value: Any) -> Any:
    if name in ("timeout", "deadline", "weight", "patience", "delay"):
        return float(checked_seconds(name, not_a_flag(name, value)))
    if name == "exclusive" and isinstance(value, bool):
        return value
    if name in ("awaited", "shared_key"):
        return typed(name, value, bool)
    if name == "requires":
        return value  # `labels` looks at each
    if name == "backoff":
        return backoff_of(value)
    if name == "budget":
        return budget_of(value)
    if name == "tags":
        return tags_of(value)
    if name == "after":
        return predecessors_of(value)
    if name == "at":
        return moment_of(name, value)
    return typed(name, value, _NUMBERS.get(name, str))


def predecessors_of(given: Any) -> tuple[str, ...]:
    """Returns the ids of a task or of several, which are given as ids or as handles.

    Raises:
        TypeError, ValueError: One is neither, or there are too many.
    """
    several = given if isinstance(given, Iterable) and not isinstance(given, str) else [given]
    ids = tuple(dict.fromkeys(typed("after", getattr(it, "id", it), str) for it in several))
    for task in ids:
        if not re.fullmatch(r"[a-z2-7]{16,64}", task):
            raise ValueError(f"after={task!r}: expected the whole id of a task, or its handle")
    if len(ids) > AFTER_LIMIT:
        raise ValueError(f"after= can name at most {AFTER_LIMIT} tasks, and not {len(ids)}")
    return ids


def worth_of(usd_per_second: float | None, usd_per_error: float | None) -> dict[str, int]:
    """Returns those of the two values that are stated, by name, in billionths of a dollar.

    Raises:
        TypeError, ValueError: One is not a number from 0 to a million.
    """
    worth = {}
    for name, usd in (("usd_per_second", usd_per_second), ("usd_per_error", usd_per_error)):
        if usd is not None:
            if not 0 <= typed(name, usd, float) <= MILLION:
                raise ValueError(f"{name}={usd}: expected a number from 0 to {MILLION}")
            worth[name] = round(usd * UNITS["usd"])
    return worth


def moment_of(name: str, given: datetime | str | float) -> float:
    """Returns a time in seconds since 1970. A time without a zone is in that of this machine.

    Raises:
        TypeError, ValueError: It is not a time from 1970 to 2100.
    """
    advice = "give a datetime, a text like 2027-01-31T08:00+01:00, or seconds since 1970"
    try:
        moment = datetime.fromisoformat(given) if isinstance(given, str) else given
        seconds = moment.timestamp() if isinstance(moment, datetime) else typed(name, moment, float)
    except (TypeError, ValueError) as error:
        raise type(error)(f"{name}={given!r} is not a valid time: {advice}") from None
    if not 0 < seconds * 1000 <= LATEST_MS:
        raise ValueError(f"{name}={given!r} is not between 1970 and 2100: {advice}")
    return seconds


def checked_count(name: str, count: int) -> int:
    """Checks an option that counts something, and returns it.

    Raises:
        TypeError, ValueError: It is not a positive integer.
    """
    if not 0 < typed(name, count, int) <= NUMBER_LIMIT:
        raise ValueError(f"{name}={count}: expected a number from 1 to {NUMBER_LIMIT}")
    return count


def typed(name: str, value: Any, kind: type[T]) -> T:
    """Converts an option to the type that is sent, because a peer hangs up on other types.

    Raises:
        TypeError, ValueError: The value cannot be converted to that type.
    """
    plain: Any = value
    if name == "version" and type(value) is int:
        return kind(f"{value}")  # type: ignore[call-arg]  # versions are texts
    if type(value) is not kind:
        try:
            plain = value.item() if hasattr(type(value), "dtype") else _plain(value)
            plain = msgspec.convert(plain, kind)
        except (msgspec.ValidationError, TypeError):
            raise TypeError(
                f"{name}={value!r}: expected {kind.__name__}, not {type(value).__name__}"
            ) from None
    if isinstance(plain, str):
        try:
            plain.encode()
        except UnicodeEncodeError:
            raise ValueError(f"{name}={value!r} cannot be written as UTF-8") from None
    return cast(T, plain)


_plain = partial(msgspec.to_builtins, builtin_types=(bytes,))
_NUMBERS: dict[str, type] = {
    field.name: field.type
    for field in msgspec.structs.fields(Options)
    if field.type in (int, float, bool)
} | {"priority": int, "usd_per_second": float, "usd_per_error": float}
"""The options that are numbers, or true or false; the others are texts."""


def backoff_of(given: Backoff | Duration) -> Backoff:
    """Returns a backoff that can be sent. A duration stands for waits of equal length.

    Raises:
        TypeError: The value is neither a `Backoff` nor a duration.
        ValueError: a number in it is out of range.
    """
    if not isinstance(given, Backoff):
        seconds = seconds_of(not_a_flag("backoff", given), "backoff")
        given = Backoff(first=seconds, growth=1, most=seconds)
    for name in ("first", "most"):
        checked_seconds(f"backoff: {name}", getattr(given, name))
    if not 1 <= typed("growth", given.growth, float) <= GROWTH_MOST:
        raise ValueError(f"backoff: growth must be from 1 to {GROWTH_MOST}, not {given.growth:g}")
    errors: Any = given.errors
    errors = (errors,) if isinstance(errors, type) else tuple(errors)
    for error in errors:
        if not isinstance(error, type) or not issubclass(error, BaseException):
            raise TypeError(f"backoff: errors must be exception classes, not {error!r}")
    return msgspec.structs.replace(given, most=max(given.first, given.most), errors=errors)


def exclusive_key(given: bool | str) -> str | None:
    """Returns the key of exclusive tasks in the form that is sent.

    Raises:
        ValueError: an empty text, or one that is too long.
    """
    if isinstance(given, bool):
        return "" if given else None
    if not 0 < len(given.encode()) <= EXCLUSIVE_LIMIT:
        raise ValueError(
            f"exclusive={given!r}: pass a key of 1 to {EXCLUSIVE_LIMIT} bytes, or True to use the "
            "task's own key"
        )
    return given


def labels(given: str | Iterable[str]) -> tuple[str, ...]:
    """Returns labels sorted and without duplicates. A text is one label.

    Raises:
        TypeError: A label is not a string.
        ValueError: A label is empty, too long, or holds blanks or commas.
    """
    each_once = {given} if isinstance(given, str) else {*given}
    found = sorted(typed("label", label, str) for label in each_once)
    for label in found:
        if not 0 < len(label) <= LABEL_LIMIT or re.search(r"[\s,]", label):
            raise ValueError(
                f"{label!r} is not a valid label: use 1 to {LABEL_LIMIT} characters, without "
                "spaces or commas"
            )
    return tuple(found)


def tags_of(given: object) -> Tags:
    """Returns tags as they are sent to peers. A whole number is converted to text.

    Raises:
        TypeError: They are not a dict of texts.
        ValueError: There are too many, or a name or a value is not valid.
    """
    if not isinstance(given, Mapping):
        raise TypeError(f"tags={given!r}: expected a dict, such as {{'ticket': 'T-7'}}")
    pairs = [
        (typed("tag", name, str), typed(f"tags[{name!r}]", _digits(value), str))
        for name, value in given.items()
    ]
    tags = tuple(sorted(pairs))
    if fault := fault_of_tags(tags):
        raise ValueError(fault)
    return tags


def _digits(value: object) -> object:
    return value if isinstance(value, bool) or not isinstance(value, Integral) else f"{value}"


def timeout_ms(timeout: Duration | None) -> int:
    """Converts a timeout to milliseconds. 0 means none, so an elapsed one becomes the shortest."""
    return 0 if timeout is None else max(1, milliseconds(seconds_left("timeout", timeout)))


def milliseconds(seconds: float) -> int:
    """Converts seconds to whole milliseconds, rounding up so that a short time is not 0."""
    return -int(-seconds * 1000 // 1)


def remaining_ms(deadline: float | None, clock: Callable[[], float] = time.monotonic) -> int:
    """Returns the milliseconds until a deadline: 0 for None, and otherwise at least 1."""
    if deadline is None:
        return 0
    return max(1, milliseconds(deadline - clock()))


ReadValue = Callable[[Any], Any]
"""A function that converts a plain value to the type in a handler's return annotation."""

SkillLike = str | Callable[..., Any]
"""A skill's name, perhaps as ``name@version``, or the decorated function itself."""


def skill_named(skill: SkillLike) -> tuple[str, str]:
    """Returns the name and the version ("" for the highest) of the skill that a caller gave.

    Raises:
        TypeError: neither text nor a function decorated with ``@agent.skill``.
    """
    if isinstance(skill, str):
        name, _, version = skill.partition("@")
        return name, version
    declared = getattr(skill, "__mesh_skill__", None)
    if declared is None:
        raise TypeError(f"{skill!r} is not a skill: give its name, or a function with @agent.skill")
    return declared.name, declared.version


embedded_scripts: dict[str, list[int]] = {}
"""The `Register.script` numbers of each skill that this process has embedded, by the skill's
name."""


def script_of(skill: SkillLike) -> list[int]:
    """Returns the numbers that identify the script that defines a skill, or [] if unknown."""
    if isinstance(skill, str):
        return embedded_scripts.get(skill.partition("@")[0], [])
    return getattr(getattr(skill, "__mesh_skill__", None), "script", [])


def refuse_unnamed(args: tuple[Any, ...]) -> None:
    """Refuses positional inputs, which type checkers let through.

    Raises:
        TypeError: `args` is not empty.
    """
    if args:
        raise TypeError(
            f"inputs must be passed as keyword arguments, but {args[0]!r} is positional"
        )


def reader_of(skill: SkillLike) -> ReadValue | None:
    """Returns a converter to the function's return type, or None for a skill's name.

    It raises `msgspec.ValidationError` where the value does not fit.
    """
    if isinstance(skill, str):
        return None
    declared = getattr(skill, "__mesh_skill__", None)
    return None if declared is None else lambda plain: declared.signature.read_output(plain)
