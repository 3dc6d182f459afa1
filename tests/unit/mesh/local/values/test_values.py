"""What people's libraries make arrives as what it stands for, or is refused by place and type."""

import collections
import dataclasses
import datetime
import enum
import pathlib
import types
from decimal import Decimal
from math import inf, isnan, nan
from typing import Any

import msgspec
import numpy as np
import pytest
from pydantic import BaseModel

from mesh.local.errors import Refused
from mesh.local.ipc.value_encoding import canonical, decode_value, encode_inputs, encode_plain
from mesh.local.values.plain import ARRAY_LIMIT

MOMENT = datetime.datetime(2026, 12, 24, 18, tzinfo=datetime.UTC)


class Timestamp(datetime.datetime):
    """As pandas' own: a datetime with more to it."""


class NaTType(datetime.datetime):
    """As pandas' word for a date that is missing."""


class NAType:
    """As pandas' word for any value that is missing."""

    def __repr__(self) -> str:
        return "<NA>"


class Series:
    """As pandas' columns: an array with labels, of values that numpy need not know."""

    dtype = "object"

    def __init__(self, *values: Any) -> None:
        self.values = values
        self.shape = (len(values),)

    def __repr__(self) -> str:
        return f"Series{self.values}"

    def tolist(self) -> list[Any]:
        return list(self.values)


class DataFrame:
    """As pandas' tables."""

    dtypes = ()

    def to_dict(self, orient: str) -> Any:
        raise AssertionError


class Score(float):
    pass


class Home(enum.Enum):
    HERE = pathlib.Path("here")


@dataclasses.dataclass
class Row:
    at: Any
    of: Any = None


class Reading(msgspec.Struct, rename="camel", tag="reading"):
    last_value: Any


class Model(BaseModel):
    name: str


def sent(value: Any) -> Any:
    return decode_value(encode_plain(value))


VALUES: list[tuple[Any, Any]] = [
    (np.float64(1.5), 1.5),
    (np.float32(0.5), 0.5),
    (np.longdouble(0.5), 0.5),
    (np.int64(-3), -3),
    (np.uint64(2**64 - 1), 2**64 - 1),
    (np.bool_(True), True),
    (np.str_("é"), "é"),
    (np.datetime64("2026-12-24"), "2026-12-24T00:00:00"),
    (np.datetime64("2026-12-24T18:00", "ns"), "2026-12-24T18:00:00"),
    (np.datetime64("NaT"), None),
    (np.timedelta64(90, "s"), "PT90S"),
    (np.array([[1, 2], [3, 4]]), [[1, 2], [3, 4]]),
    (np.array(5), 5),
    (np.array(["a", np.int64(4), None], dtype=object), ["a", 4, None]),
    (np.array(["2026-12-24"], dtype="datetime64[ns]"), ["2026-12-24T00:00:00"]),
    (Timestamp(2026, 12, 24, 18, tzinfo=datetime.UTC), "2026-12-24T18:00:00Z"),
    (NaTType(1, 1, 1), None),
    (Series(NAType(), np.float64(1), MOMENT), [None, 1.0, "2026-12-24T18:00:00Z"]),
    (pathlib.Path("a") / "b", "a/b"),
    (Home.HERE, "here"),
    ({"where": Home.HERE}, {"where": "here"}),
    (Score(0.5), 0.5),
    (Decimal("1.10"), "1.10"),
    (datetime.timedelta(seconds=90), "PT90S"),
    (collections.deque([1, 2]), [1, 2]),
    (range(3), [0, 1, 2]),
    ({"a": 1}.keys(), ["a"]),
    (types.MappingProxyType({"a": np.int8(1)}), {"a": 1}),
    ({np.int64(1): 2, pathlib.Path("a"): 3}, {"1": 2, "a": 3}),
    (Row(np.float64(1), Row(pathlib.Path("a"))), {"at": 1.0, "of": {"at": "a", "of": None}}),
    (Reading(np.int8(1)), {"type": "reading", "lastValue": 1}),
    ([Model(name="x"), np.int8(1)], [{"name": "x"}, 1]),
    (2**64 - 1, 2**64 - 1),
    (-(2**63), -(2**63)),
    ("Ωmega שלום 网 🦊 a\x00b", "Ωmega שלום 网 🦊 a\x00b"),
]


@pytest.mark.parametrize(("value", "arrives"), VALUES, ids=repr)
def test_a_value_of_another_library_arrives_as_its_built_in_equivalent(
    value: Any, arrives: Any
) -> None:
    came = sent(value)
    assert came == arrives
    assert type(came) is type(arrives)


def test_nan_and_infinity_arrive_unchanged() -> None:
    first, *others = sent([nan, inf, np.float32(-inf)])
    assert isnan(first)
    assert others == [inf, -inf]


@pytest.mark.parametrize(
    ("value", "said"),
    [
        (
            {"rows": [1, {"at": 1j}]},
            r"a value of type complex cannot be serialised - at `\$.rows\[1\].at`",
        ),
        (
            [Row(np.int8(1), object())],
            r"a value of type object cannot be serialised - at `\$\[0\].of`",
        ),
        (
            {"a": {None: 1}},
            r"a key of type NoneType cannot be serialised: keys must be strings - at `\$.a`",
        ),
        ((n for n in "ab"), "a value of type generator cannot be serialised"),
        (DataFrame(), r'DataFrame cannot be serialised: pass its rows, .* .to_dict\("records"\)'),
        (np.zeros(ARRAY_LIMIT + 1), "ndarray of 100,001 items is too large .* blob"),
        (range(10**15), "too large"),
    ],
)
def test_an_unserialisable_value_is_refused_with_its_path_and_type(value: Any, said: str) -> None:
    with pytest.raises(TypeError, match=said):
        encode_plain(value)


@pytest.mark.parametrize(
    ("value", "said"),
    [
        ({"n": [0, 2**64]}, r"beyond 64 bits: give it as text - at `\$.n\[1\]`"),
        ({"n": -(2**63) - 1}, r"beyond 64 bits: give it as text - at `\$.n`"),
        ({"text": ["ok", "cut \ud83d"]}, r"cannot be written as UTF-8 - at `\$.text\[1\]`"),
        ({"\ud83d": 1}, "cannot be written as UTF-8"),
    ],
)
def test_a_value_that_cannot_be_encoded_is_refused_with_its_path(value: Any, said: str) -> None:
    with pytest.raises(Refused, match=said):
        encode_inputs(value)


def test_a_value_that_contains_itself_is_refused() -> None:
    endless: list[Any] = [np.int8(1)]
    endless.append(endless)
    with pytest.raises(Refused, match="contains itself"):
        encode_plain(endless)


def test_a_value_that_changes_while_it_is_encoded_does_not_crash_the_process() -> None:
    class Changing:
        def model_dump(self, **options: Any) -> int:
            values.clear()
            table.clear()
            return 1

    values: list[Any] = [Changing(), *([n] for n in range(1000))]
    table: dict[str, Any] = {"a": Changing(), **{str(n): [n] for n in range(1000)}}
    assert sent(values)[:2] == [1, [0]]
    assert sent(table) == {}
    table["a"] = Changing()
    assert sent(table) == {"a": 1}


def test_the_canonical_encoding_ignores_the_order_of_keys_but_not_of_items() -> None:
    assert canonical({"a": [{"x": 1, "y": 2}], "b": 2}) == canonical(
        {"b": 2, "a": [{"y": 2, "x": 1}]}
    )
    assert canonical({1: 1, "b": 2}) == canonical({"b": 2, 1: 1})
    assert canonical([1, 2]) != canonical([2, 1])
    with pytest.raises(Refused, match=r"beyond 64 bits: give it as text - at `\$.n`"):
        canonical({"n": 2**64})
