"""A class of each kind that values may have, and an independent way to compare values."""

import dataclasses
import datetime
import enum
from typing import Any, Generic, NamedTuple, TypeVar

import msgspec
from pydantic import BaseModel, ConfigDict, Field, SecretStr
from typing_extensions import TypedDict

T = TypeVar("T")


class Colour(enum.Enum):
    RED = "red"
    GREEN = "green"
    BLUE = "blue"


@dataclasses.dataclass(frozen=True)
class Data(Generic[T]):
    item: T


class Packed(msgspec.Struct, Generic[T], frozen=True, rename="camel", tag=True):
    the_item: T


class Row(msgspec.Struct, Generic[T], frozen=True, array_like=True):
    item: T


class Named(NamedTuple, Generic[T]):
    item: T


class Keyed(TypedDict, Generic[T]):
    item: T


class Model(BaseModel, Generic[T]):
    item: T = Field(serialization_alias="Item")


class Strict(BaseModel, Generic[T]):
    model_config = ConfigDict(strict=True)
    content: T = Field(validation_alias="given")


def spelt(value: Any, order=sorted) -> Any:
    """Everything that a handler can observe of a value, written without the mesh's help."""
    if isinstance(value, set | frozenset):
        return isinstance(value, set), order(repr(spelt(each, order)) for each in value)
    if isinstance(value, datetime.datetime):
        return value.isoformat(), getattr(value.tzinfo, "key", None)
    if isinstance(value, SecretStr):
        return "secret", value.get_secret_value()
    if isinstance(value, dict):
        parts = list(value.items())
    elif isinstance(value, list | tuple):
        parts = list(value)
    elif isinstance(value, msgspec.Struct):
        parts = msgspec.structs.astuple(value)
    elif isinstance(value, BaseModel | Data):
        parts = [each for name, each in vars(value).items() if not name.startswith("__")]
    else:
        return repr(value)
    return type(value).__name__, [spelt(each, order) for each in parts]
