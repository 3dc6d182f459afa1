"""One value of every supported type, for generated workflows to pass around."""

import datetime
import decimal
import pathlib
import uuid
from typing import Literal
from zoneinfo import ZoneInfo

from pydantic import SecretStr

from tests.support.values.typed_values import Colour, Data, Keyed, Model, Named, Packed, Row, Strict

WORDS = frozenset(["ash", "birch", "cedar", "elm", "fir", "larch", "oak", "pine"])
MOMENT = datetime.datetime(2026, 3, 28, 9, tzinfo=ZoneInfo("Europe/Berlin"))

VALUES = [
    (int, 2**64 - 1),
    (bool, False),
    (float, -0.0),
    (str, "größe\n"),
    (bytes, b"\x00\xff"),
    (int | None, None),
    (Literal["a", "b"], "b"),
    (Colour, Colour.GREEN),
    (uuid.UUID, uuid.UUID(int=7)),
    (decimal.Decimal, decimal.Decimal("19.90")),
    (datetime.date, MOMENT.date()),
    (datetime.time, MOMENT.time()),
    (datetime.timedelta, datetime.timedelta(days=-1, microseconds=1)),
    (datetime.datetime, MOMENT),
    (pathlib.Path, pathlib.Path("a/b")),
    (SecretStr, SecretStr("correct horse battery")),
    (tuple[int, str], (1, "one")),
    (list[float], [1.0, float("inf")]),
    (set[str], set(WORDS)),
    (frozenset[tuple[str, int]], frozenset((word, len(word)) for word in WORDS)),
    (dict[int, Colour], {2: Colour.RED, 1: Colour.BLUE}),
    (Data[frozenset[str]], Data(WORDS)),
    (Packed[bytes], Packed(b"packed")),
    (Row[datetime.datetime], Row(MOMENT)),
    (Named[uuid.UUID], Named(uuid.UUID(int=8))),
    (Keyed[set[str]], {"item": set(WORDS)}),
    (Model[set[str]], Model[set[str]](item=set(WORDS))),
    (Strict[tuple[int, bool]], Strict[tuple[int, bool]](given=(1, True))),
    (list[Data[int] | Strict[int]], [Data(1), Strict[int](given=2)]),
]
"""Each with the type that is declared for it."""
