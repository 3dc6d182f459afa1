"""Reads the fields of dataclasses, attrs classes, msgspec structs and pydantic models alike.

Together they are called records here. Pydantic and attrs are recognised by the attributes of
their classes, so neither is imported.
"""

import dataclasses
from collections.abc import Mapping
from functools import lru_cache
from types import MappingProxyType
from typing import Any

import msgspec

CLASSES_REMEMBERED = 4096


def is_model(kind: Any) -> bool:
    """Whether this is the class of a pydantic model."""
    return isinstance(kind, type) and hasattr(kind, "model_validate_json")


def is_secret(kind: Any) -> bool:
    """Whether this is `SecretStr`, or another class that hides its value in the same way."""
    return isinstance(kind, type) and hasattr(kind, "get_secret_value")


@lru_cache(CLASSES_REMEMBERED)
def keys_of(kind: type) -> Mapping[str, str] | None:
    """The key under which each field of a record is written, by name. None for other classes."""
    if issubclass(kind, msgspec.Struct):
        keys = dict(zip(kind.__struct_fields__, kind.__struct_encode_fields__, strict=True))
    elif is_model(kind):
        fields = getattr(kind, "model_fields")  # noqa: B009  # the class is not known to mypy
        keys = {name: field.serialization_alias or name for name, field in fields.items()}
    elif hasattr(kind, "__attrs_attrs__"):
        keys = {field.name: field.name for field in kind.__attrs_attrs__}
    elif dataclasses.is_dataclass(kind):
        keys = {field.name: field.name for field in dataclasses.fields(kind)}
    else:
        return None
    return MappingProxyType(keys)


def has_post_init(kind: type) -> bool:
    """Whether a record class, other than a pydantic model, has a post-init hook."""
    return hasattr(kind, "__post_init__") or hasattr(kind, "__attrs_post_init__")


def set_field(record: Any, name: str, value: Any) -> None:
    """Set a field without validation, also on a frozen record."""
    if isinstance(record, msgspec.Struct):
        msgspec.structs.force_setattr(record, name, value)
    else:
        object.__setattr__(record, name, value)
