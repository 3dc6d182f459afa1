"""Before `mesh map` runs anything, it finds the texts that a worker would refuse."""

import dataclasses
import datetime
import decimal
import json
import uuid

import pytest
from pydantic import BaseModel

from mesh.agent.signatures.signature import InvalidInput
from mesh.runtime.input_formats import check_with_formats
from tests.support.values.signatures import read, signature_of


@dataclasses.dataclass
class Stay:
    until: datetime.datetime | None
    format: str = ""


class Guest(BaseModel):
    born: datetime.date


def book(
    day: datetime.date | None = None,
    at: datetime.datetime | None = None,
    hours: tuple[datetime.time, datetime.timedelta] | None = None,
    id: uuid.UUID | None = None,
    price: decimal.Decimal | None = None,
    photo: bytes = b"",
    stays: list[Stay] | None = None,
    guest: Guest | None = None,
) -> None: ...


check = check_with_formats(json.loads(signature_of(book).input_schema))


@pytest.mark.parametrize(
    "inputs",
    [
        {"day": "04.03.2026"},
        {"day": "2026-02-30"},
        {"at": "2026-03-04"},
        {"hours": ["9 o'clock", "PT1H"]},
        {"hours": ["09:00:00", "an hour"]},
        {"id": "12"},
        {"price": "1,50"},
        {"photo": "?"},
        {"stays": [{"until": "tomorrow"}]},
        {"guest": {"born": "04.03.1990"}},
    ],
    ids=str,
)
def test_what_the_worker_refuses_is_found(inputs):
    with pytest.raises(InvalidInput):
        read(book, **inputs)
    assert check(inputs).startswith(next(iter(inputs)))


@pytest.mark.parametrize(
    "inputs",
    [
        {"day": "2026-03-04", "at": "2026-03-04 09:00:00", "hours": ["09:00:00", "PT0.5S"]},
        {"at": "2026-03-04T09:00:00+01:00[!Europe/Berlin]"},
        {"id": "0" * 32, "price": "1.50", "photo": "cmF3"},
        {"stays": [{"until": None, "format": "any"}]},
        {"guest": {"born": "1990-03-04T00:00:00"}},
        {"guest": {"born": "86400"}},
    ],
    ids=str,
)
def test_what_the_worker_accepts_passes(inputs):
    read(book, **inputs)
    assert check(inputs) is None


def test_a_format_that_no_worker_checks_does_not_count():
    assert check_with_formats({"type": "string", "format": "email"})("nobody") is None
