"""Prepares a plain value so that msgspec and pydantic convert it without losing anything.

Left alone, they drop a field that a model wrote under another alias than it reads, drop the
fields of a subclass, refuse a datetime with the name of its zone, and let ``__post_init__``
change a value that it has changed before.
"""

import re
from collections.abc import Callable, Iterator
from datetime import datetime
from typing import Any

import msgspec

from mesh.local.record_fields import has_post_init, is_model, keys_of
from mesh.local.values.shapes import Option, Shape, is_typed_dict, renamed_keys
from mesh.local.values.time_zones import MARK, without_zone, zoned_datetime

Rebuild = Callable[[dict[str, Any], Option], Any]

holds_zones: Callable[[Any], object] = re.compile(re.escape(MARK)).search
"""Whether an encoded value may hold a datetime with the name of its zone."""


def may_hold_zones(plain: Any) -> bool:
    """Whether a plain value may hold a datetime with the name of its zone.

    This encodes the value, which is much quicker than walking through it.
    """
    try:
        return bool(holds_zones(msgspec.msgpack.encode(plain)))
    except (TypeError, ValueError, OverflowError):
        return True


def without_zones(plain: Any, hint: Any, *, parse: bool = False) -> Any:
    """Remove the names of zones wherever a hint does not expect a datetime.

    A reader without that type gets the ISO 8601 text that it can parse. With `parse` it gets a
    datetime in place of the text, unless it asks for text.
    """

    def walk(part: Any, shape: Shape) -> Any:
        if type(part) is str and datetime not in shape.kinds:
            return zoned_datetime(part) if parse and str not in shape.kinds else without_zone(part)
        if isinstance(part, list | tuple):
            return [walk(each, shape.item(index)) for index, each in enumerate(part)]
        if isinstance(part, dict):
            return {
                walk(key, shape.keys) if isinstance(key, str) else key: walk(each, shape.value(key))
                for key, each in part.items()
            }
        return part

    return walk(plain, Shape([hint]))


def needs_choice(shape: Shape) -> bool:
    """Whether a place holds a union whose members msgspec cannot tell apart."""
    others = [kind for kind in shape.kinds if kind is not type(None)]
    if len(others) < 2 or not shape.objects:
        return False
    if any(map(is_model, others)):
        return True
    tagged = [kind for kind in others if _tag_of(kind) is not None]
    objects = len(shape.objects) + sum(kind is dict for kind in others)
    return objects > max(1, len(tagged))


class Repair(msgspec.Struct, frozen=True, kw_only=True):
    """One pass over a plain value, before it is converted.

    Attributes:
        refuses_subclasses: the fields of a subclass are an error, and are not dropped.
        rebuild: builds a record that has a ``__post_init__``; None leaves that to msgspec.
    """

    refuses_subclasses: bool
    rebuild: Rebuild | None

    def of(self, plain: Any, shape: Shape, place: str = "$", *, is_in_model: bool = False) -> Any:
        """Return a plain value, repaired so that msgspec and pydantic can convert it to `shape`.

        Raises:
            msgspec.ValidationError: the value has the fields of a subclass.
        """
        if isinstance(plain, str):
            return zoned_datetime(plain) if datetime in shape.kinds else plain
        if not isinstance(plain, list | tuple | dict) or not shape.kinds:
            return plain
        if not is_in_model and needs_choice(shape):
            return plain  # each member is tried later, with a pass of its own
        is_in_model = is_in_model or any(map(is_model, shape.kinds))
        if not isinstance(plain, dict):
            return [
                self.of(each, shape.item(index), f"{place}[{index}]", is_in_model=is_in_model)
                for index, each in enumerate(plain)
            ]
        repaired = {
            self.of(key, shape.keys) if isinstance(key, str) else key: self.of(
                each, shape.value(key), f"{place}.{key}", is_in_model=is_in_model
            )
            for key, each in plain.items()
        }
        for option in shape.objects:
            if self.refuses_subclasses and plain.keys() - shape.fields.keys():
                _refuse_subclass(plain.keys() - shape.fields.keys(), option.kind, place)
            for written, read in renamed_keys(option.kind).items():
                if written in repaired and read not in repaired:
                    repaired[read] = repaired.pop(written)
            is_ours = not is_in_model and has_post_init(option.kind)
            if self.rebuild is not None and is_ours and _has_tag(plain, option.kind):
                return self.rebuild(repaired, option)
        return repaired


def _tag_of(kind: type) -> Any:
    return getattr(getattr(kind, "__struct_config__", None), "tag", None)


def _has_tag(plain: dict[str, Any], kind: Any) -> bool:
    tag = _tag_of(kind)
    return tag is None or plain.get(kind.__struct_config__.tag_field, tag) == tag


def _refuse_subclass(unknown: set[str], kind: type, place: str) -> None:
    declared = keys_of(kind)
    if declared is None or getattr(kind, "model_config", {}).get("extra") == "allow":
        return
    for subclass in _subclasses(kind):
        if unknown == set((keys_of(subclass) or {}).values()) - set(declared.values()):
            raise msgspec.ValidationError(
                f"a {subclass.__name__} would arrive as a {kind.__name__} and lose "
                f"{', '.join(sorted(unknown))}: name its own class in the annotation, as in "
                f"{kind.__name__} | {subclass.__name__} - at `{place}`"
            )


def _subclasses(kind: type) -> Iterator[type]:
    direct: list[type] = type.__subclasses__(kind)
    for subclass in direct:
        yield subclass
        yield from _subclasses(subclass)


def keep_undeclared_keys(value: Any, plain: Any, shape: Shape) -> None:
    """Put the keys that a TypedDict does not declare back into a converted value."""
    kind: type = type(value)
    parts: Any = ()
    if isinstance(value, list | tuple) and isinstance(plain, list | tuple):
        parts = zip(value, plain, map(shape.item, range(len(plain))), strict=False)
    elif not isinstance(plain, dict) or value is plain or is_model(kind):
        return
    elif not isinstance(value, dict):
        keys = [(name, key) for name, key in (keys_of(kind) or {}).items() if key in plain]
        parts = [(getattr(value, name), plain[key], shape.value(key)) for name, key in keys]
    elif any(map(is_typed_dict, shape.kinds)):
        parts = [(each, plain.get(key), shape.value(key)) for key, each in value.items()]
        value.update({key: each for key, each in plain.items() if key not in value})
    else:
        parts = [
            (*pair, shape.values) for pair in zip(value.values(), plain.values(), strict=False)
        ]
    for part in parts:
        keep_undeclared_keys(*part)
