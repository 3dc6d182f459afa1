"""How a skill is called, apart from its inputs; and which skill is meant."""

import re
import time
from collections.abc import Callable, Iterable, Mapping
from datetime import datetime, timedelta
from functools import partial
from typing import Any, TypedDict, TypeVar, cast

import msgspec

from mesh.limits import LATEST_MS
from mesh.local.amounts import budget_of
from mesh.local.messages import Terms

T = TypeVar("T")

LABEL_LIMIT = 64
EXCLUSIVE_LIMIT = 200
SECONDS_LIMIT = 1_000_000_000
"""The longest duration, about 31 years."""
NUMBER_LIMIT = 1_000_000_000
"""The most retries, and the highest priority."""
GROWTH_MOST = 1000
GROWN_MOST = 100
"""How often a wait grows."""


class Changes(TypedDict, total=False):
    """What may be given as an option, by keyword; None leaves it as it is. See `Options`."""

    timeout: float | None
    deadline: float | None
    to: str | None
    strategy: str | None
    key: str | None
    retries: int | None
    weight: float | None
    priority: int | None
    version: str | None
    traceparent: str | None
    tracestate: str | None
    requires: str | Iterable[str] | None
    exclusive: bool | str | None
    patience: float | None
    backoff: "Backoff | float | None"
    awaited: bool | None
    budget: Mapping[str, Any] | None
    principal: str | None
    delay: float | None
    at: datetime | str | float | None
    repeats: int | None
    depth: int | None


class HandlerChanges(Changes, total=False):
    """What only a handler may give besides."""

    fresh: bool | None
    repeatable: bool | None
    name: str | None


class Backoff(msgspec.Struct, frozen=True):
    """An exponential backoff policy: how long to wait before a retry, and which errors to retry.

    Attributes:
        first: The number of seconds before the first retry. The mesh adds jitter of up to half of
            each wait, in either direction.
        growth: The factor by which each wait is longer than the previous one.
        most: The maximum wait in seconds.
        errors: The exception types to retry. Any other error ends the task. If this is empty, all
            errors are retried. It applies to skills, workflows and `Context.step`, but not to
            calls, because a caller does not know a skill's exception types.
    """

    first: float = 1
    growth: float = 2
    most: float = 60
    errors: tuple[type[BaseException], ...] = ()

    def numbers(self) -> list[int]:
        """Returns the wire format: `first` in ms, `growth` in thousandths, and `most` in ms."""
        return [milliseconds(self.first), round(self.growth * 1000), milliseconds(self.most)]

    def pause(self, failures: int) -> float:
        """Returns the number of seconds to wait after this many failed attempts."""
        return min(self.most, self.first * self.growth ** min(failures - 1, GROWN_MOST))

    def is_worth(self, error: BaseException) -> bool:
        """Returns whether this policy retries the error."""
        return not self.errors or isinstance(error, self.errors)


class Options(msgspec.Struct, frozen=True, kw_only=True):
    """Options of calls. Durations in seconds; 0 means none.

    Attributes:
        timeout: the longest that one attempt may run.
        deadline: the longest that the whole task may take, from submission.
        to: a peer's name or id; implies the strategy ``direct``.
        strategy: ``auction``, ``board``, ``direct`` or ``least_loaded``; "" for the usual one.
        key: idempotency key; the same key is the same task.
        retries: attempts after the first; -1 takes the skill's own.
        weight: an estimate of the duration, so that the longest start first.
        priority: higher goes first.
        version: of the skill; "" for what the call names, or else the highest.
        traceparent: the W3C trace context that the work belongs to; "" for a new one, or, in a
            handler, for that of its own task.
        tracestate: what came with that `traceparent`; a new one begins without.
        requires: labels that the peer that runs it must have, such as ``("gpu", "region:eu")``.
        exclusive: a key under which no two attempts have a valid lease at any time; "" for the
            task's own, None for no such thing. As an option True stands for "", False for None.
        patience: the longest that peers may have no room for it, or its partition no leader; 0
            waits for ever, or until the deadline. For clients; a handler's call is a part of work
            that was taken already.
        backoff: how long to wait between attempts; None takes the skill's own.
        fresh: whether it is a new task whatever earlier attempts of the caller had made. For
            handlers.
        repeatable: whether a step of a workflow may run again where nobody knows how it ended.
        awaited: whether the caller awaits the ends, and submits again what its peer takes with it:
            no second disk is waited for. None where the verb and the key say so. For clients.
        budget: its limits, and whether people are asked at its end.
        principal: whose work it is; all of it shares the `budget`. For clients.
        delay: how long after its submission it may begin.
        at: when it may begin, since 1970.
        repeats: the most equal calls below it.
        depth: the most levels of calls below it.
        name: of a step, within its run. For workflows.
    """

    timeout: float = 0
    deadline: float = 0
    to: str = ""
    strategy: str = ""
    key: str = ""
    retries: int = -1
    weight: float = 0
    priority: int = 0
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

    def over(self, others: "Options") -> "Options":
        """These options, and those of `others` where these have their defaults."""
        defaults = msgspec.structs.asdict(Options())
        chosen = msgspec.structs.asdict(self).items()
        return msgspec.structs.replace(
            others, **{name: value for name, value in chosen if value != defaults[name]}
        )

    def changed(self, changes: Mapping[str, Any]) -> "Options":
        """These options with some of them changed; None leaves one as it is.

        Raises:
            TypeError: there is no such option, or its value is of another type.
            ValueError: a value that is out of range.
        """
        said = {name: value for name, value in changes.items() if value is not None}
        unknown = [name for name in said if name not in self.__struct_fields__]
        if unknown:
            raise TypeError(f"there is no option {unknown[0]!r}")
        given = {name: _option(name, value) for name, value in said.items()}
        if "requires" in given:
            given["requires"] = labels(given["requires"])
        if "exclusive" in given:
            given["exclusive"] = exclusive_key(given["exclusive"])
        if "traceparent" in given:
            given.setdefault("tracestate", "")
        for name in ("timeout", "deadline", "weight", "patience", "delay"):
            checked_seconds(name, given.get(name, 0.0))
        for name in ("retries", "priority"):
            if abs(given.get(name, 0)) > NUMBER_LIMIT:
                raise ValueError(f"{name} is beyond {NUMBER_LIMIT}")
        for name in ("repeats", "depth"):
            checked_count(name, given.get(name, 1))
        changed = msgspec.structs.replace(self, **given)
        if 0 < changed.deadline <= changed.delay:
            raise ValueError("a deadline counts from the submission: make it longer than the delay")
        return changed

    @property
    def terms(self) -> Terms | None:
        """What tasks are held to; None for nothing."""
        if not (self.budget or self.delay or self.at or self.repeats or self.depth):
            return None
        limits, asks = self.budget or (None, False)
        delay_ms, at_ms = milliseconds(self.delay), milliseconds(self.at)
        return Terms(delay_ms, at_ms, limits, asks, self.repeats, self.depth)

    def meant(self, skill: "SkillLike") -> tuple[str, str]:
        """The name and the version ("" for the highest) of the skill that is to be called.

        Raises:
            TypeError: as `skill_named`.
            ValueError: the call names one version, and these options another.
        """
        name, version = skill_named(skill)
        if version and self.version and version != self.version:
            raise ValueError(
                f"{name}@{version} is called with version={self.version!r}: name one of them"
            )
        return name, version or self.version

    def fields(self) -> dict[str, Any]:
        """The fields of `Submit` that follow from these options, `deadline_ms` and keys aside."""
        fields: dict[str, Any] = {
            "strategy": self.strategy or ("direct" if self.to else "auction"),
            "to": self.to,
            "timeout_ms": milliseconds(self.timeout),
            "retries": self.retries,
            "priority": self.priority,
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
        fields["terms"] = self.terms
        return fields


def _option(name: str, value: Any) -> Any:
    if name == "exclusive" and isinstance(value, bool):
        return value
    if name == "awaited":
        return typed(name, value, bool)
    if name == "requires":
        return value  # `labels` looks at each
    if name == "backoff":
        return backoff_of(value)
    if name == "budget":
        return budget_of(value)
    if name == "at":
        return _moment_of(value)
    return typed(name, value, _NUMBERS.get(name, str))


def _moment_of(given: datetime | str | float) -> float:
    """Seconds since 1970; a time without a zone is in that of this machine."""
    advice = "give a datetime, a text like 2027-01-31T08:00+01:00, or seconds since 1970"
    try:
        moment = datetime.fromisoformat(given) if isinstance(given, str) else given
        seconds = moment.timestamp() if isinstance(moment, datetime) else typed("at", moment, float)
    except (TypeError, ValueError) as error:
        raise type(error)(f"at={given!r} is not a valid time: {advice}") from None
    if not 0 < seconds * 1000 <= LATEST_MS:
        raise ValueError(f"at={given!r} is not between 1970 and 2100: {advice}")
    return seconds


def checked_count(name: str, count: int) -> int:
    """How many of something there may be.

    Raises:
        TypeError, ValueError: it is no whole number from 1 on.
    """
    if not 0 < typed(name, count, int) <= NUMBER_LIMIT:
        raise ValueError(f"{name}={count}: a number from 1 to {NUMBER_LIMIT} is wanted")
    return count


def typed(name: str, value: Any, kind: type[T]) -> T:
    """What was given under a name, as it travels: who sends other types is hung up on.

    Raises:
        TypeError, ValueError: it stands for nothing of that type.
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
                f"{name}={value!r}: {kind.__name__} is wanted, not {type(value).__name__}"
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
}
"""The options that are numbers, or true or false; the others are texts."""


def backoff_of(given: Backoff | float) -> Backoff:
    """A backoff that can travel; a number of seconds stands for waits that are all the same.

    Raises:
        TypeError: it is neither.
        ValueError: a number in it is out of range.
    """
    if not isinstance(given, Backoff):
        seconds = typed("backoff", given, float)
        given = Backoff(first=seconds, growth=1, most=seconds)
    for name in ("first", "most"):
        checked_seconds(f"backoff: {name}", typed(name, getattr(given, name), float))
    if not 1 <= typed("growth", given.growth, float) <= GROWTH_MOST:
        raise ValueError(f"backoff: growth is from 1 to {GROWTH_MOST}, not {given.growth:g}")
    errors: Any = given.errors
    errors = (errors,) if isinstance(errors, type) else tuple(errors)
    for error in errors:
        if not isinstance(error, type) or not issubclass(error, BaseException):
            raise TypeError(f"backoff: errors are classes of exceptions, not {error!r}")
    return msgspec.structs.replace(given, most=max(given.first, given.most), errors=errors)


def exclusive_key(given: bool | str) -> str | None:
    """The key of exclusive tasks as it travels.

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
    """Labels as they travel: sorted, each once. A text is one label.

    Raises:
        TypeError: one is no text.
        ValueError: one is empty, too long, or holds blanks or commas.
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


def checked_seconds(name: str, seconds: float) -> float:
    """A duration that can travel.

    Raises:
        ValueError: it is below zero, no number, or far too long.
    """
    if seconds < 0:
        raise ValueError(f"{name} must not be below zero")
    if not seconds <= SECONDS_LIMIT:  # no number is neither
        raise ValueError(f"{name}={seconds}: must be a number of seconds, {SECONDS_LIMIT} at most")
    return seconds


def seconds_left(name: str, duration: float | timedelta) -> float:
    """Seconds to wait. A time that has passed, as ``until - now`` may give it, is none.

    Raises:
        TypeError, ValueError: it is no duration, or far too long.
    """
    if isinstance(duration, timedelta):
        duration = duration.total_seconds()
    seconds = typed(name, duration, float)
    return checked_seconds(name, 0.0 if seconds < 0 else seconds)


def timeout_ms(timeout: float | timedelta | None) -> int:
    """A timeout as it travels, where 0 means none: one that is over already is the shortest."""
    return 0 if timeout is None else max(1, milliseconds(seconds_left("timeout", timeout)))


def milliseconds(seconds: float) -> int:
    """Whole milliseconds, rounded up so that a wish for a short time is not a wish for none."""
    return -int(-seconds * 1000 // 1)


def remaining_ms(deadline: float | None, clock: Callable[[], float] = time.monotonic) -> int:
    """Milliseconds until an instant of a clock; 0 for None, and at least 1 otherwise."""
    if deadline is None:
        return 0
    return max(1, milliseconds(deadline - clock()))


ReadValue = Callable[[Any], Any]
"""From a plain value to what a handler's return annotation says."""

SkillLike = str | Callable[..., Any]
"""A skill's name, perhaps as ``name@version``, or the decorated function itself."""


def skill_named(skill: SkillLike) -> tuple[str, str]:
    """The name and the version ("" for the highest) of what a caller gave as a skill.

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


def reader_of(skill: SkillLike) -> ReadValue | None:
    """What makes of a plain value what the function returns; None for a skill's name.

    It raises `msgspec.ValidationError` where the value does not fit.
    """
    if isinstance(skill, str):
        return None
    declared = getattr(skill, "__mesh_skill__", None)
    return None if declared is None else lambda plain: declared.signature.read_output(plain)
