"""Tells which types a hint expects at each place of a plain value.

msgspec and pydantic do the converting. A shape serves the few repairs that are needed before
they run, and follows hints through both libraries' classes.
"""

import types
import typing
from collections import abc
from collections.abc import Iterable, Iterator
from functools import cached_property
from typing import Any, ClassVar, NamedTuple

from mesh.local.record_fields import is_model, keys_of

UNIONS = (types.UnionType, typing.Union)
_WRAPPERS = ("Annotated", "Final", "Required", "NotRequired", "ReadOnly")
_NOT_COLLECTIONS = (str, bytes, bytearray, memoryview)


class Option(NamedTuple):
    """One type that a place may hold: a class, and the arguments of a generic one."""

    kind: type
    arguments: tuple[Any, ...]


class _AnyInstance(type):
    def __instancecheck__(cls, instance: Any) -> bool:
        return True  # msgspec checks that its hook returns an instance of the class it asked about


class Choice(metaclass=_AnyInstance):
    """The base of stand-ins for unions that msgspec rejects. It converts them through a hook."""

    members: ClassVar[tuple[Any, ...]]


def options_of(hint: Any) -> Iterator[Option]:
    """The alternatives of a hint, without annotations and aliases. Any is `object`."""
    origin, arguments = typing.get_origin(hint), typing.get_args(hint)
    if origin in UNIONS or type(hint) is _AnyInstance:
        for member in arguments or hint.members:
            yield from options_of(member)
    elif getattr(origin, "__name__", "") in _WRAPPERS:
        yield from options_of(arguments[0])
    elif type(origin or hint).__name__ == "TypeAliasType":
        alias = origin or hint
        yield from options_of(_filled(alias.__value__, alias.__type_params__, arguments))
    elif isinstance(hint, typing.TypeVar):
        yield from options_of(hint.__bound__ or Any)
    elif isinstance(hint, typing.NewType):
        yield from options_of(hint.__supertype__)
    elif origin is typing.Literal:
        yield from (Option(type(each), ()) for each in arguments)
    elif is_model(hint) and hint.__pydantic_root_model__:
        yield from options_of(hint.model_fields["root"].annotation)
    elif hint is not Any and isinstance(origin or hint, type):
        yield Option(origin or hint, arguments)
    else:
        yield Option(type(None) if hint is None else object, ())


def is_typed_dict(kind: type) -> bool:
    """Whether a class is a TypedDict, from `typing` or from `typing_extensions`."""
    return issubclass(kind, dict) and hasattr(kind, "__total__")


def accepted_keys(model: Any, name: str) -> list[str]:
    """The keys from which a pydantic model reads a field. Paths into nested values are left out."""
    alias, config = model.model_fields[name].validation_alias, model.model_config
    if alias is None or config.get("validate_by_alias") is False:
        return [name]
    keys = [each for each in getattr(alias, "choices", [alias]) if isinstance(each, str)]
    is_named = config.get("populate_by_name") or config.get("validate_by_name")
    return [*keys, name] if is_named else keys


def renamed_keys(kind: type) -> dict[str, str]:
    """Map the key under which a model writes a field to the key it reads, where those differ."""
    renamed = {}
    if is_model(kind):
        accepted = {name: accepted_keys(kind, name) for name in keys_of(kind) or ()}
        taken = {key for keys in accepted.values() for key in keys}
        for name, written in (keys_of(kind) or {}).items():
            if accepted[name] and written not in taken:
                renamed[written] = accepted[name][0]
    return renamed


def field_hints(option: Option) -> dict[str, Any]:
    """The hints of the fields of a record, a TypedDict or a named tuple, by name."""
    kind: Any = option.kind
    if is_model(kind):
        return {name: field.annotation for name, field in kind.model_fields.items()}
    try:
        hints = typing.get_type_hints(kind, include_extras=True)
    except NameError:  # pydantic finds names that are local to a function, and typing does not
        hints = {}
    names = keys_of(option.kind) or getattr(kind, "_fields", hints)
    parameters = getattr(kind, "__parameters__", ())
    return {name: _filled(hints.get(name, Any), parameters, option.arguments) for name in names}


def _filled(hint: Any, parameters: Iterable[Any], arguments: Iterable[Any]) -> Any:
    """A hint with arguments in place of its type variables."""
    given = dict(zip(parameters, arguments, strict=False))
    if isinstance(hint, typing.TypeVar):
        return given.get(hint, hint)
    if given and typing.get_origin(hint) and getattr(hint, "__parameters__", ()):
        return hint[tuple(given.get(each, each) for each in hint.__parameters__)]
    return hint


class Shape:
    """The types that a hint allows at one place in a value, merged across a union's members.

    Attributes:
        options: the types that the place may hold.
        kinds: their classes.
    """

    def __init__(self, hints: Iterable[Any], known: "dict[Any, Shape] | None" = None) -> None:
        """`hints` are those of this place. `known` caches the shapes of one outermost hint."""
        self._hints = tuple(hints)
        self._known = {} if known is None else known
        self.options = [option for hint in self._hints for option in options_of(hint)]
        self.kinds = [option.kind for option in self.options]

    def of(self, hints: Iterable[Any]) -> "Shape":
        """The shape of some hints, made once so that a recursive type has finitely many."""
        listed = tuple(hints)
        try:
            key: Any = frozenset(listed)
        except TypeError:  # an annotation holds a list or a dict
            key = repr(listed)
        if key not in self._known:
            self._known[key] = Shape(listed, self._known)
        return self._known[key]

    @cached_property
    def objects(self) -> list[Option]:
        """The options that have named fields: records and TypedDicts."""
        return [
            each
            for each in self.options
            if keys_of(each.kind) is not None or is_typed_dict(each.kind)
        ]

    @cached_property
    def fields(self) -> dict[str, "Shape"]:
        """The shapes of the named fields, under every key by which they are written or read."""
        found: dict[str, list[Any]] = {}
        for option in self.objects:
            written = keys_of(option.kind) or {}
            for name, hint in field_hints(option).items():
                read = accepted_keys(option.kind, name) if is_model(option.kind) else []
                for key in dict.fromkeys((written.get(name, name), *read)):
                    found.setdefault(key, []).append(hint)
        return {key: self.of(hints) for key, hints in found.items()}

    @cached_property
    def keys(self) -> "Shape":
        """The shape of a mapping's keys."""
        return self.of(each.arguments[0] for each in self._generic(abc.Mapping))

    @cached_property
    def values(self) -> "Shape":
        """The shape of a mapping's values."""
        return self.of(each.arguments[-1] for each in self._generic(abc.Mapping))

    @cached_property
    def items(self) -> "Shape":
        """The shape of the items of a list, a set or a tuple of any length."""
        return self.of(
            each.arguments[0]
            for each in self._generic(abc.Iterable)
            if not issubclass(each.kind, abc.Mapping) and not _positions(each)
        )

    @cached_property
    def positions(self) -> list["Shape"]:
        """The shapes of the items of a tuple of fixed length, or of what is written as one."""
        rows = [row for row in map(_positions, self.options) if row]
        longest = max(map(len, rows), default=0)
        return [self.of(row[at] for row in rows if at < len(row)) for at in range(longest)]

    def item(self, index: int) -> "Shape":
        """The shape of one item of a list."""
        return self.positions[index] if index < len(self.positions) else self.items

    def value(self, key: Any) -> "Shape":
        """The shape of one value of an object."""
        return self.fields.get(key, self.values)

    def classes(self) -> list[type]:
        """Every class that can occur at this place or within it."""
        return list(dict.fromkeys(kind for shape in self.within() for kind in shape.kinds))

    def within(self) -> list["Shape"]:
        """This shape, and those of all places within it."""
        shapes, seen = [self], {id(self)}
        for shape in shapes:
            for inner in (
                *shape.fields.values(), *shape.positions, shape.keys, shape.values, shape.items,
            ):  # fmt: skip
                if id(inner) not in seen:
                    seen.add(id(inner))
                    shapes.append(inner)
        return shapes

    def _generic(self, base: type) -> Iterator[Option]:
        for option in self.options:
            is_collection = issubclass(option.kind, base) and option.kind not in _NOT_COLLECTIONS
            if is_collection and option.arguments and option not in self.objects:
                yield option


def _positions(option: Option) -> list[Any]:
    kind = option.kind
    config = getattr(kind, "__struct_config__", None)
    if config is not None and config.array_like:
        return [*([Any] if config.tag is not None else []), *field_hints(option).values()]
    if issubclass(kind, tuple) and hasattr(kind, "_fields"):
        return list(field_hints(option).values())
    return list(option.arguments) if kind is tuple and ... not in option.arguments else []
