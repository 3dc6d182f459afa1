"""Converts plain values to the types that hints name, and describes those types as JSON Schema.

msgspec and pydantic convert. Around them, a `Converter` adds what a hint needs and no more:
the repairs of `repairs`, a choice among the members of a union, and sets with a stable order.
A hint of plain types costs one call of msgspec.
"""

import operator
import typing
from collections import abc
from contextlib import suppress
from datetime import datetime
from functools import lru_cache, reduce
from typing import Any

import msgspec

from mesh.definitions.typed_values import encode_marked
from mesh.local.record_fields import has_post_init, is_model, keys_of, set_field
from mesh.local.stable_sets import with_stable_sets
from mesh.local.values.differences import Comparison
from mesh.local.values.kept_types import KEEPS_TYPES, as_declared, decode_given, given
from mesh.local.values.plain import Style, plain_of
from mesh.local.values.pydantic_types import lifted, read_model, travel_schema
from mesh.local.values.repairs import (
    Repair,
    holds_zones,
    keep_undeclared_keys,
    may_hold_zones,
    needs_choice,
    without_zones,
)
from mesh.local.values.shapes import (
    UNIONS,
    Choice,
    Option,
    Shape,
    field_hints,
    is_typed_dict,
    renamed_keys,
)

HINTS_REMEMBERED = 1024
TYPED = Style(secrets="reveal", keeps_types=True, has_zones=True)
"""The style for values whose reader knows their type."""


class Converter:
    """Converts plain values to one type.

    Attributes:
        classes: every class that can occur in a value of the type.
    """

    def __init__(
        self, hint: Any, *, is_output: bool = False, refuses_subclasses: bool = True
    ) -> None:
        """Prepare the conversion.

        Args:
            hint: the type.
            is_output: the values were returned by a function, and are not given by a caller.
                They are restored as they were: ``__post_init__`` cannot change their fields
                again, and a TypedDict keeps the keys that it does not declare.
            refuses_subclasses: refuse an object that has the fields of a subclass of its type.
        """
        self._modes = {"is_output": is_output, "refuses_subclasses": refuses_subclasses}
        self._hint = with_choices(hint)
        self._shape = Shape([hint])
        self._members: dict[type, list[tuple[Any, Converter]]] = {}
        self.classes = classes = self._shape.classes()
        records = [kind for kind in classes if keys_of(kind) is not None]
        rebuilds = is_output and any(map(has_post_init, records))
        self._repair = Repair(
            refuses_subclasses=refuses_subclasses, rebuild=self._rebuilt if rebuilds else None
        )
        self._always_repairs = rebuilds or any(map(renamed_keys, records))
        self._bases = records if refuses_subclasses else []
        self._has_datetimes = datetime in classes
        self._has_sets = any(issubclass(kind, abc.Set) or is_model(kind) for kind in classes)
        # A library would convert a decimal to the other member of such a union.
        self._prefers_text = any(
            str in each.kinds and not {float, int, bool}.isdisjoint(each.kinds)
            for each in self._shape.within()
        )
        self._keeps_keys = is_output and any(map(is_typed_dict, classes))

    def __call__(self, plain: Any) -> Any:
        """Convert a plain value. As in JSON, 3.0 counts as a whole number.

        Raises:
            msgspec.ValidationError: the value does not fit; the message gives the place.
            TypeError: values of the type cannot be serialised.
        """
        try:
            return self.exactly(plain)
        except msgspec.ValidationError as error:
            with suppress(msgspec.ValidationError):
                return self.exactly(_whole(plain))
            raise error from None

    def exactly(self, plain: Any) -> Any:
        """Convert a plain value in which a whole number must be written as one.

        A decimal, a date or an integer key becomes its text where the type wants text.
        """
        if not KEEPS_TYPES.get():
            return self._converted(plain)
        if not self._prefers_text:
            # Most values need no walk. A validator may raise anything if it expects text.
            try:
                return self._converted(plain)
            except Exception:
                if (texts := as_declared(plain, self._shape)) == plain:
                    raise
            return self._converted(texts)
        return self._converted(as_declared(plain, self._shape))

    def _converted(self, plain: Any) -> Any:
        prepared = plain
        if (
            self._always_repairs
            or (self._bases and any(map(type.__subclasses__, self._bases)))
            or (self._has_datetimes and may_hold_zones(plain))
        ):
            prepared = self._repair.of(plain, self._shape)
        value = msgspec.convert(prepared, self._hint, str_keys=True, dec_hook=self._read_custom)
        if self._keeps_keys:
            keep_undeclared_keys(value, plain, self._shape)
        return with_stable_sets(value) if self._has_sets else value

    def distance(self, plain: Any, value: Any) -> tuple[float, int]:
        """How many keys of an object a converted value has dropped, and how many it has added."""
        objects = self._shape.objects
        if not objects or not isinstance(plain, dict):
            return 0.5, 0  # it drops none, but a record that has them all fits better
        kind: Any = type(value)
        known = plain.keys() & self._shape.fields.keys()
        is_tagged = getattr(kind, "__struct_config__", None) and kind.__struct_config__.tag_field
        dropped: float = len(plain) - len(known) - bool(is_tagged)
        if getattr(value, "__pydantic_extra__", None):
            dropped = 0.25
        return dropped, len(keys_of(kind) or self._shape.fields) - len(known)

    def _read_custom(self, kind: type, plain: Any) -> Any:
        if not issubclass(kind, Choice):
            return read_model(kind, plain)
        if kind not in self._members:
            self._members[kind] = [(each, Converter(each, **self._modes)) for each in kind.members]
        return _chosen(plain, self._members[kind])

    def _rebuilt(self, fields: dict[str, Any], option: Option) -> Any:
        """Build a record, and undo what its ``__post_init__`` does to the fields that were given.

        It has to run, because it may set attributes that are not fields.
        """
        kind: Any = option.kind
        hint = kind[option.arguments] if option.arguments else kind
        before = {key: plain_of(each, TYPED) for key, each in fields.items()}
        try:
            record = msgspec.convert(fields, hint, str_keys=True, dec_hook=read_model)
        except msgspec.ValidationError:
            return fields  # converting the whole value fails again, and then tells the place
        for name, key in (keys_of(option.kind) or {}).items():
            if key in before and not _is_written_as(getattr(record, name), before[key]):
                field = field_hints(option)[name]
                set_field(record, name, converter_of(field, **self._modes)(given(before[key])))
        return record


def _is_written_as(value: Any, plain: Any) -> bool:
    try:
        return encode_marked(plain_of(value, TYPED)) == encode_marked(plain)
    except (TypeError, ValueError, OverflowError):
        return False


def _whole(plain: Any) -> Any:
    """A plain value with 3 in place of 3.0."""
    if isinstance(plain, dict):
        return {key: _whole(each) for key, each in plain.items()}
    if isinstance(plain, list):
        return [_whole(each) for each in plain]
    return int(plain) if isinstance(plain, float) and plain.is_integer() else plain


_remembered = lru_cache(HINTS_REMEMBERED)(Converter)


def converter_of(hint: Any, **modes: bool) -> Converter:
    """A `Converter`, which is prepared only once for a hint that can be hashed."""
    try:
        hash(hint)
    except TypeError:
        return Converter(hint, **modes)
    return _remembered(hint, **modes)


def convert(plain: Any, kind: Any) -> Any:
    """Convert a plain value to a type, as the inputs of a skill are converted.

    Raises:
        msgspec.ValidationError: the value does not fit the type; the message gives the place.
        TypeError: values of that type cannot be serialised.
    """
    return converter_of(kind)(plain)


def read_sent(raw: msgspec.Raw, kind: Any = None) -> Any:
    """Decode an answer or a message, and convert it where a type is given.

    Raises:
        msgspec.ValidationError, TypeError: as for `convert`.
    """
    value = decode_given(raw)
    if holds_zones(raw):
        value = without_zones(value, Any if kind is None else kind, parse=True)
    return value if kind is None else convert(value, kind)


def _check_record(record: Any, plain: Any) -> None:
    """Refuse a record that its own class would build differently from its plain form."""
    plain = given(plain)
    try:
        came = converter_of(type(record), refuses_subclasses=False)(
            without_zones(plain, type(record)) if may_hold_zones(plain) else plain
        )
    except (msgspec.ValidationError, TypeError, NameError):
        return  # a reader of this type refuses it too, and other readers get it whole
    Comparison().check(record, came)


GIVEN = msgspec.structs.replace(TYPED, check_record=_check_record)
"""The style for inputs, whose sender does not know the type that they will be converted to."""
SENT = msgspec.structs.replace(GIVEN, is_native=True)
"""The style for answers and messages; see `read_sent`."""


# Unions that msgspec does not take.


def with_choices(hint: Any) -> Any:
    """A hint that msgspec accepts: each union of records is replaced by a class of its own."""
    origin: Any = typing.get_origin(hint)
    arguments = typing.get_args(hint)
    if origin is typing.Annotated:
        inner = with_choices(arguments[0])
        return hint if inner is arguments[0] else typing.Annotated[inner, *arguments[1:]]
    if origin in UNIONS and needs_choice(Shape([hint])):
        members = [each for each in arguments if Shape([each]).objects]
        if others := [each for each in arguments if each not in members]:
            members.append(reduce(operator.or_, others))  # msgspec tells these apart, or refuses
        return type("Union", (Choice,), {"members": tuple(members)})
    if origin is None or origin is typing.Literal:
        return hint
    replaced = tuple(map(with_choices, arguments))
    if all(map(operator.is_, replaced, arguments)):
        return hint
    return reduce(operator.or_, replaced) if origin in UNIONS else origin[replaced]


def _chosen(plain: Any, members: list[tuple[Any, Converter]]) -> Any:
    """Convert to the member of a union that drops the fewest keys, and then lacks the fewest.

    Raises:
        ValueError: no member fits, or two fit equally well.
    """
    fitting: list[tuple[tuple[float, int], str, Any]] = []
    faults = []
    for member, converter in members:
        name = getattr(member, "__name__", str(member))
        try:
            value = converter(plain)
        except msgspec.ValidationError as error:
            faults.append(f"as {name}: {error}")
        else:
            fitting.append((converter.distance(plain, value), name, value))
    if not fitting:
        raise ValueError(f"it fits no member of the union ({'; '.join(faults)})")
    (distance, name, value), *others = sorted(fitting, key=operator.itemgetter(0))
    if others and others[0][0] == distance and isinstance(plain, dict):
        raise ValueError(
            f"it fits {name} and {others[0][1]} equally well: give each a Literal field that "
            "tells them apart"
        )
    return value


def schema_hook(kind: Any) -> dict[str, Any]:
    """Describe a type that msgspec does not know, in a hint from `with_choices`."""
    if isinstance(kind, type) and issubclass(kind, Choice):
        return {"anyOf": [schema_of(member) for member in kind.members]}
    return travel_schema(kind)


def schema_of(kind: Any) -> dict[str, Any]:
    """The JSON Schema of the plain values that `convert` accepts for a type.

    Raises:
        TypeError: values of that type cannot be serialised.
    """
    return lifted(msgspec.json.schema(with_choices(kind), schema_hook=schema_hook))
