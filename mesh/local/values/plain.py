"""Converts values to plain data, which consists only of JSON's types.

Dataclasses, structs, dates, enums and the like become plain values, as
`msgspec.to_builtins` has it, and so do pydantic's models; bytes become base64 text. Sets become
sorted lists, so that a value has the same encoding in every process. A style may have decimals,
dates, times, durations and integer keys marked, so that they keep their types (`kept_types`).

Values of other libraries are converted too. The scalars of numpy and pandas become numbers, texts
and dates, small arrays become lists, missing values become null, and paths become text. Such values
are recognised by their attributes, so no library is imported. Anything else is refused, and the
error gives its path and its type.
"""

import copy
import datetime
import decimal
import enum
import math
import os
from collections import Counter, deque
from collections.abc import Callable, Iterable, Mapping, MappingView, Sequence, Set
from itertools import repeat
from typing import Any, Literal

import msgspec

from mesh.definitions.typed_values import MalformedValue, TypedKey, TypedText
from mesh.local.errors import Refused
from mesh.local.record_fields import has_post_init, is_model, is_secret, keys_of, set_field
from mesh.local.stable_sets import in_order
from mesh.local.values.kept_types import CODES, KEEPS_TYPES, marked, marked_key
from mesh.local.values.time_zones import check_time, datetime_text, is_text_of, native_datetime

ARRAY_LIMIT = 100_000
"""The most items of an array that is converted to a list. Larger arrays belong in blobs."""
MOMENTS = {"M": "datetime64[us]", "m": "timedelta64[us]"}
"""For numpy's dates and durations, the dtypes that convert to Python's own types."""
SECRET_MASK = "*" * 10
"""What pydantic writes in place of a secret."""
_BINARY = (bytes, bytearray, memoryview, msgspec.Raw, msgspec.msgpack.Ext)
_MARKED = (TypedText, TypedKey)
_NATIVE = (bytes, bytearray, memoryview, datetime.datetime, *_MARKED)


class HoldsSecret(TypeError):
    """A value holds a secret, and goes to a place where it could not be masked."""


class Style(msgspec.Struct, frozen=True, kw_only=True):
    """How values are made plain for one kind of destination.

    Attributes:
        secrets: what becomes of a `SecretStr`.
        keeps_types: decimals, dates, times, durations and integer keys are marked.
        has_zones: the plain form of a datetime has the name of its zone.
        is_native: bytes, datetimes in UTC and keys that are no text stay as they are,
            because MessagePack can hold them.
        check_record: is given each outermost record whose class runs code when it is built, and
            its plain form. It raises ValueError to refuse it.
        check_scalar: is given each part that has no parts, and raises to refuse it.
    """

    secrets: Literal["mask", "reveal", "refuse"]
    keeps_types: bool = False
    has_zones: bool = False
    is_native: bool = False
    check_record: Callable[[Any, Any], None] | None = None
    check_scalar: Callable[[Any], object] | None = None


def plain_of(value: Any, style: Style) -> Any:
    """Convert a value to plain data, in the given style.

    Raises:
        TypeError: A part cannot be serialised. The message gives its path.
        Refused: The value contains itself, or `Style.check_scalar` refuses a part of it.
    """
    if style.check_scalar is None:
        if type(value) in _SCALARS:
            return value
        try:
            plain = msgspec.to_builtins(value, str_keys=True)
            # Sets, datetimes, records and keys that are no text differ from their plain form.
            if plain == value:
                return plain
        except RecursionError:
            return value  # which `encode_value` refuses, with the reason
        except Exception:  # noqa: BLE001, S110  # of any __eq__; the walk finds what matters
            pass
    # In Python, for that may run code of whoever made the value, and msgspec reads lists and
    # dicts that change under it beyond their ends.
    try:
        return _plain(value, style)
    except _Unfit as unfit:
        raise unfit.told() from None
    except RecursionError:
        raise Refused("InvalidInput", "the value is nested too deep, or contains itself") from None


class _Unfit(Exception):
    """A part of a value cannot be serialised. The error collects its path as it propagates."""

    def __init__(self, error: Exception) -> None:
        super().__init__(error)
        self.error = error
        self.steps: list[str] = list(reversed(getattr(error, "steps", ())))

    def told(self) -> Exception:
        """The error, with the place."""
        place = f" - at `${''.join(reversed(self.steps))}`" if self.steps else ""
        if isinstance(self.error, Refused):
            return Refused(self.error.kind, f"{self.error.message}{place}")
        kind = HoldsSecret if isinstance(self.error, HoldsSecret) else TypeError
        return kind(f"{self.error}{place}")


def _at(step: str | int, walk: Callable[..., Any], *arguments: Any) -> Any:
    """Walk into a part of a value, and add its key or index to the place of a refusal."""
    try:
        return walk(*arguments)
    except _Unfit as error:
        unfit = error
    except (Refused, TypeError, ValueError, ArithmeticError) as error:
        unfit = _Unfit(error)
    unfit.steps.append(f"[{step}]" if isinstance(step, int) else f".{step}")
    raise unfit from None


def _plain(value: Any, style: Style) -> Any:
    kind: type = type(value)
    if kind in _SCALARS and style.check_scalar is None:
        return value
    try:
        if hasattr(kind, "model_dump"):
            return _of_record(value, style)
        if not hasattr(kind, "dtype"):
            if isinstance(value, Mapping):
                return _of_mapping(value, style)
            if isinstance(value, _LISTS):
                return _of_collection(value, style)
            if keys_of(kind) is not None:
                return _of_record(value, style)
        return _of_single(value, style)
    except (Refused, TypeError, ValueError, ArithmeticError) as error:
        raise _Unfit(error) from None


def _of_single(value: Any, style: Style) -> Any:
    if style.is_native and isinstance(value, _BINARY):
        return value
    if type(value) is TypedText and style.keeps_types:
        return value
    if is_secret(type(value)):
        return _of_secret(value, style)
    simpler = _simplified(value)
    if simpler is not value:
        return _plain(simpler, style)
    return _marked(value, _of_exact(value, style), style)


def _marked(value: Any, plain: Any, style: Style) -> Any:
    is_kept = style.keeps_types and type(value) in CODES and isinstance(plain, str)
    return marked(value, plain) if is_kept else plain


def _of_exact(value: Any, style: Style) -> Any:
    if isinstance(value, datetime.datetime):
        if style.is_native:
            return native_datetime(value)
        return datetime_text(value, with_zone=style.has_zones)
    if isinstance(value, datetime.time):
        check_time(value)
    try:
        plain = msgspec.to_builtins(value)
    except TypeError:
        raise TypeError(f"a value of type {type(value).__name__} cannot be serialised") from None
    if style.check_scalar is not None:
        style.check_scalar(plain)
    return plain


def _of_secret(secret: Any, style: Style) -> Any:
    if style.secrets == "mask":
        return SECRET_MASK
    if style.secrets == "refuse":
        raise HoldsSecret(
            f"a {type(secret).__name__} cannot be sent where people could read it: declare its "
            "type in the annotation of a skill's input or result, or pass .get_secret_value()"
        )
    revealed = secret.get_secret_value()
    if not isinstance(revealed, bytes):
        return _plain(revealed, style)
    try:
        return revealed.decode()  # pydantic reads bytes from text, not from base64
    except UnicodeDecodeError:
        raise TypeError(
            "secret bytes that are not UTF-8 cannot be serialised: encode them"
        ) from None


def _of_collection(values: Iterable[Any], style: Style) -> list[Any]:
    if isinstance(values, range):
        _refuse_long(values, len(values))
    items = list(values)
    if style.check_scalar is None and _are_flat(items):
        items = msgspec.to_builtins(items)
    else:
        items = [_at(index, _plain, each, style) for index, each in enumerate(items)]
    return in_order(items) if isinstance(values, set | frozenset) else items


def _are_flat(items: list[Any]) -> bool:
    """Whether items are scalars, or records of one class that hold only scalars.

    Most long lists are, and msgspec makes them plain ten times as fast as the walk does.
    """
    kinds: set[type] = set(map(type, items))
    if kinds <= _SCALARS:
        return True
    kind = kinds.pop()
    names = keys_of(kind)
    if kinds or names is None or hasattr(kind, "model_dump") or has_post_init(kind):
        return False
    columns = (map(getattr, items, repeat(name), repeat(None)) for name in names)
    return all(_SCALARS.issuperset(map(type, column)) for column in columns)


def _of_mapping(mapping: Mapping[Any, Any], style: Style) -> dict[Any, Any]:
    plain: dict[Any, Any] = {}
    is_unchecked = style.check_scalar is None
    for key, each in list(mapping.items()):
        text = key if is_unchecked and type(key) is str else _key(key, style)
        if text in plain:
            raise TypeError(_collision(text))
        is_plain = is_unchecked and type(each) in _SCALARS
        plain[text] = each if is_plain else _at(str(key), _plain, each, style)
    return plain


def _collision(key: object) -> str:
    return f"two keys both become the text {key!r}, so one would be lost: use keys of one type"


def _key(key: Any, style: Style) -> Any:
    """A key as text, as msgspec writes those that it knows."""
    if style.is_native and isinstance(key, int | float | bytes | tuple | None):
        return key
    if type(key) is TypedKey:
        return key if style.keeps_types else str(key)
    try:
        written = simpler = _simplified(key)
        if isinstance(simpler, datetime.datetime | datetime.time):
            written = _of_exact(simpler, style)
        (text,) = msgspec.to_builtins({written: None}, str_keys=True)
    except (TypeError, ValueError):
        unfit = f"a key of type {type(key).__name__} cannot be serialised: keys must be strings"
        raise TypeError(unfit) from None
    if style.check_scalar is not None:
        style.check_scalar(text)
    return marked_key(simpler, text) if style.keeps_types else text


def _of_record(record: Any, style: Style) -> Any:
    kind: type = type(record)
    check = style.check_record
    if check is not None and (is_model(kind) or has_post_init(kind)):
        plain = _of_record(record, msgspec.structs.replace(style, check_record=None))
        check(record, plain)
        return plain
    if hasattr(kind, "model_dump"):
        dumped = record.model_dump(mode="json", by_alias=True, round_trip=True)
        return _plain(_repaired(record, dumped, style), style)
    changed = {}
    for name in keys_of(kind) or ():
        field = getattr(record, name, msgspec.UNSET)
        is_plain = style.check_scalar is None and type(field) in _SCALARS
        if not is_plain and field is not msgspec.UNSET:
            plain = _at(name, _plain, field, style)
            # An empty collection stays, so that a struct can omit it as its default.
            if plain or type(field) not in (set, frozenset, tuple, bytearray):
                changed[name] = plain
    if changed:
        # By a copy with plain fields: msgspec knows under which names they travel.
        record = copy.copy(record)
        for name, plain in changed.items():
            set_field(record, name, plain)
    return msgspec.to_builtins(record, builtin_types=_NATIVE if style.is_native else _MARKED)


def _repaired(value: Any, dumped: Any, style: Style) -> Any:
    """Put back what pydantic's dump of a value has lost, and sort its sets.

    What a serialiser of the model's author has written in another form is left as it is.
    """
    kind: type = type(value)
    if kind in _SCALARS:
        return value if dumped is None and kind is float and not math.isfinite(value) else dumped
    if getattr(kind, "__pydantic_root_model__", False):
        return _repaired(value.root, dumped, style)
    if is_secret(kind):
        return _of_secret(value, style) if dumped == SECRET_MASK else dumped
    if isinstance(dumped, dict):
        return _repaired_object(value, dumped, style)
    if isinstance(dumped, list) and isinstance(value, _LISTS) and len(value) == len(dumped):
        pairs = enumerate(zip(value, dumped, strict=True))
        items = [_at(index, _repaired, each, part, style) for index, (each, part) in pairs]
        return in_order(items) if isinstance(value, set | frozenset) else items
    if isinstance(value, datetime.time):
        check_time(value)
    if kind is datetime.datetime and is_text_of(value, dumped):
        return _marked(value, datetime_text(value, with_zone=style.has_zones), style)
    return _marked(value, dumped, style) if _is_text_of(value, dumped) else dumped


def _is_text_of(value: Any, dumped: Any) -> bool:
    """Whether pydantic has written a value of a kept type as a text from which it comes back."""
    if type(value) not in CODES or not isinstance(dumped, str):
        return False
    try:  # Pydantic has its own way to write a duration.
        return dumped == msgspec.to_builtins(value) or (
            type(value) is datetime.timedelta
            and TypedText(CODES[type(value)], dumped).value == value
        )
    except MalformedValue:
        return False


def _repaired_object(value: Any, dumped: dict[str, Any], style: Style) -> dict[str, Any]:
    keys: dict[str, Any] = {}
    if isinstance(value, Mapping):
        if len(value) != len(dumped):
            texts = [str(key) for key in value]
            if len(set(texts)) < len(texts):
                raise TypeError(_collision(Counter(texts).most_common(1)[0][0]))
        is_named = all(key in dumped for key in value) or len(value) != len(dumped)
        parts = dict(value) if is_named else dict(zip(dumped, value.values(), strict=True))
        if style.keeps_types and not is_named:
            keys = {text: _repaired_key(key, text) for text, key in zip(dumped, value, strict=True)}
    else:
        kind: type = type(value)
        parts = {key: getattr(value, name, None) for name, key in (keys_of(kind) or {}).items()}
        parts |= getattr(value, "__pydantic_extra__", None) or {}
    return {
        keys.get(key, key): _at(key, _repaired, parts[key], part, style) if key in parts else part
        for key, part in dumped.items()
    }


def _repaired_key(key: Any, dumped: str) -> Any:
    if type(key) is datetime.datetime and is_text_of(key, dumped) and KEEPS_TYPES.get():
        return marked_key(key, datetime_text(key, with_zone=False))
    is_usual = dumped == str(key) if type(key) is int else _is_text_of(key, dumped)
    return marked_key(key, dumped) if is_usual else dumped


def _simplified(value: Any) -> Any:
    """Return the built-in equivalent of another library's value, or else the value itself.

    Raises:
        TypeError: The value cannot be serialised. The message says what to pass instead.
    """
    kind = type(value)
    if hasattr(kind, "dtype"):
        return _of_array(value)
    if isinstance(value, enum.Enum):
        return value.value
    if kind.__name__ in ("NaTType", "NAType"):
        return None  # pandas' words for what is missing
    for known, exact in _EXACT:
        if isinstance(value, known):
            return value if kind is known else exact(value)
    if isinstance(value, os.PathLike):
        return os.fspath(value)
    if hasattr(kind, "typecode"):
        _refuse_long(value, len(value))
        return value.tolist()
    if isinstance(value, Sequence) and not isinstance(value, _BINARY):
        _refuse_long(value, len(value))
        return list(value)
    if hasattr(kind, "dtypes") and hasattr(kind, "to_dict"):
        raise TypeError(
            f"a {kind.__name__} cannot be serialised: pass its rows, for example with "
            '.to_dict("records")'
        )
    return value


_LISTS: Any = (list, tuple, deque, range, Set, MappingView)
_SCALARS = frozenset((str, int, float, bool, type(None)))
_EXACT: tuple[tuple[type, Callable[[Any], Any]], ...] = (
    (str, str.__str__),
    (bool, bool),
    (int, int.__int__),
    (float, float.__float__),
    (bytes, bytes),
    (decimal.Decimal, decimal.Decimal),
    (datetime.datetime, lambda at: datetime.datetime.combine(at.date(), at.timetz())),
    (datetime.date, lambda at: datetime.date(at.year, at.month, at.day)),
    (
        datetime.timedelta,
        lambda span: datetime.timedelta(span.days, span.seconds, span.microseconds),
    ),
)
"""The types whose subclasses are treated like them, each with a function that converts to exactly
that type."""


def _of_array(value: Any) -> Any:
    """Convert an array, a series or one of their scalars to Python's own types."""
    shape = getattr(value, "shape", ())
    if shape:
        _refuse_long(value, math.prod(shape))
    if type(value).__module__ == "numpy" and value.dtype.kind in MOMENTS:
        # Else those in nanoseconds are whole numbers.
        value = value.astype(MOMENTS[value.dtype.kind])
    plain = value.tolist()
    # Some of numpy's numbers are longer than Python's, and stay what they are.
    return float(value) if type(plain).__name__ == "longdouble" else plain


def _refuse_long(value: Any, length: int) -> None:
    if length > ARRAY_LIMIT:
        raise TypeError(
            f"a {type(value).__name__} of {length:,} items is too large for a value: put it into a "
            "blob, and pass its reference"
        )
